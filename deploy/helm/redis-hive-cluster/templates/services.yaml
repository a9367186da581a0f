{{- include "redis-hive.defaults" . }}
# Clients learn the addresses of the masters from any ready pod.
apiVersion: v1
kind: Service
metadata:
  {{- include "redis-hive.metadata" (dict "root" .) | nindent 2 }}
spec:
  {{- with include "redis-hive.ipFamilies" . }}
  {{- . | nindent 2 }}
  {{- end }}
  selector:
    {{- include "redis-hive.selectorLabels" . | nindent 4 }}
  ports:
    - {name: tcp-redis, port: 6379, targetPort: 6379, protocol: TCP}
    - {name: http, port: 6391, targetPort: http, protocol: TCP}
---
# Sidecars find each other here, before any of them is ready. A node has one address, that of the first IP family of
# Kubernetes, so this Service has no other family.
apiVersion: v1
kind: Service
metadata:
  {{- include "redis-hive.metadata" (dict "root" . "suffix" "-peers" "annotations" .Values.services.peers.annotations) | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "redis-hive.selectorLabels" . | nindent 4 }}
  ports:
    - {name: http, port: 6391, targetPort: http, protocol: TCP}
