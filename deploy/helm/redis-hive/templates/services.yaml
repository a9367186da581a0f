{{- include "redis-hive.defaults" . }}
{{- include "redis-hive.checks" . }}
# The nodes find each other here, ready or not.
apiVersion: v1
kind: Service
metadata:
  {{- $annotations := mergeOverwrite (dict "config.linkerd.io/opaque-ports" "6379,6380,6381,6390") .Values.services.peers.annotations }}
  {{- include "redis-hive.metadata" (dict "root" . "suffix" "-peers" "annotations" $annotations) | nindent 2 }}
spec:
  type: ClusterIP
  clusterIP: None
  publishNotReadyAddresses: true
  {{- with include "redis-hive.ipFamilies" . }}
  {{- . | nindent 2 }}
  {{- end }}
  selector:
    {{- include "redis-hive.selectorLabels" . | nindent 4 }}
  ports:
    - name: tcp-peer
      port: 6390
      targetPort: tcp-peer
      protocol: TCP
    - name: tcp-redis
      port: 6379
      targetPort: 6379
      protocol: TCP
    # A service mesh with strict mTLS only passes connections to a pod's address on the ports that are listed here.
    - name: tcp-write
      port: 6380
      targetPort: tcp-write
      protocol: TCP
    - name: tcp-read
      port: 6381
      targetPort: tcp-read
      protocol: TCP
    # As `http`, a mesh would route by the name of the host, and nodes are asked by address.
    - name: tcp-http
      port: 6391
      targetPort: http
      protocol: TCP
    {{- if .Values.sentinel.enabled }}
    - name: tcp-sentinel
      port: {{ int .Values.sentinel.port }}
      targetPort: tcp-sentinel
      protocol: TCP
    {{- end }}
---
# Always the master.
{{ include "redis-hive.clientService" (dict "root" . "name" "write" "service" .Values.services.write "target" "tcp-write") }}
{{- if .Values.services.read.enabled }}
---
# Any Redis with a copy.
{{- /* Its Redis by number: names of ports of init containers are found since Kubernetes 1.32. */}}
{{ include "redis-hive.clientService" (dict "root" . "name" "read" "service" .Values.services.read "target" (ternary "tcp-read" 6379 .Values.services.read.throughHive)) }}
{{- end }}
{{- with .Values.sentinel }}
{{- if .enabled }}
---
# Any hive, a witness too: all of them tell clients of Sentinel the same.
apiVersion: v1
kind: Service
metadata:
  {{- $annotations := mergeOverwrite (dict "config.linkerd.io/opaque-ports" (int .port | toString)) .annotations }}
  {{- include "redis-hive.metadata" (dict "root" $ "suffix" "-sentinel" "annotations" $annotations) | nindent 2 }}
spec:
  type: ClusterIP
  {{- with include "redis-hive.ipFamilies" $ }}
  {{- . | nindent 2 }}
  {{- end }}
  selector:
    {{- include "redis-hive.selectorLabels" $ | nindent 4 }}
  ports:
    - name: tcp-sentinel
      port: {{ int .port }}
      targetPort: tcp-sentinel
      protocol: TCP
{{- end }}
{{- end }}
