{{/* A Service for clients. Takes a dict: root, name (its suffix), service (its values), target (the pods' port, by name or number). */}}
{{- define "redis-hive.clientService" -}}
{{- $service := .service -}}
{{- $annotations := mergeOverwrite (dict "config.linkerd.io/opaque-ports" (int $service.port | toString)) $service.annotations -}}
apiVersion: v1
kind: Service
metadata:
  {{- include "redis-hive.metadata" (dict "root" .root "suffix" (printf "-%s" .name) "annotations" $annotations) | nindent 2 }}
spec:
  {{- include "redis-hive.serviceType" . | nindent 2 }}
  selector:
    {{- include "redis-hive.selectorLabels" .root | nindent 4 }}
    app.kubernetes.io/component: data
  ports:
    - name: tcp-{{ .name }}
      port: {{ int $service.port }}
      targetPort: {{ .target }}
      protocol: TCP
      {{- with $service.nodePort }}
      nodePort: {{ int . }}
      {{- end }}
{{- end -}}

{{/* The lines that say how clients reach a Service. Takes a dict: root, service (its values). */}}
{{- define "redis-hive.serviceType" -}}
{{- $service := .service -}}
type: {{ $service.type }}
{{- with include "redis-hive.ipFamilies" .root }}
{{ . }}
{{- end }}
{{- with $service.externalTrafficPolicy }}
externalTrafficPolicy: {{ . }}
{{- end }}
{{- with $service.loadBalancerClass }}
loadBalancerClass: {{ . | quote }}
{{- end }}
{{- with $service.loadBalancerSourceRanges }}
loadBalancerSourceRanges:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- /* It is only a preference, so clusters that do not know the field do without it. */}}
{{- if and $service.trafficDistribution (semverCompare ">=1.30.0-0" .root.Capabilities.KubeVersion.Version) }}
trafficDistribution: {{ $service.trafficDistribution }}
{{- end }}
{{- end -}}

{{- define "redis-hive.ipFamilies" -}}
{{- $given := dict -}}
{{- range $key := list "ipFamilyPolicy" "ipFamilies" -}}
{{- with get $.Values.services $key }}{{ $_ := set $given $key . }}{{ end -}}
{{- end -}}
{{- with $given }}{{ toYaml . }}{{ end -}}
{{- end -}}

{{/* What the API server would refuse. Takes a dict: place, for the refusal, and service, its values. */}}
{{- define "redis-hive.checks.service" -}}
{{- $type := .service.type -}}
{{- $only := dict
    "nodePort" (list "NodePort" "LoadBalancer")
    "externalTrafficPolicy" (list "NodePort" "LoadBalancer")
    "loadBalancerClass" (list "LoadBalancer")
    "loadBalancerSourceRanges" (list "LoadBalancer") -}}
{{- range $key, $types := $only -}}
{{- if and (get $.service $key) (not (has $type $types)) -}}
{{- fail (printf "%s.%s: only for the type %s, and it is %s" $.place $key (join " or " $types) $type) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* Why the NetworkPolicy may refuse clients from outside, one reason a line. Takes a dict: root, service (its values), place
(of these values), and purpose (of the Service). */}}
{{- define "redis-hive.warnings.service" -}}
{{- $policy := .root.Values.networkPolicy -}}
{{- $type := .service.type -}}
{{- if and $policy.enabled (ne $type "ClusterIP") (ne .service.enabled false) -}}
{{- if not (or .service.loadBalancerSourceRanges (contains "\"ipBlock\"" (toJson $policy.clients))) -}}
{{- $ranges := ternary (print .place ".loadBalancerSourceRanges or ") "" (eq $type "LoadBalancer") -}}
{{- printf "the Service for %s is a %s, and the NetworkPolicy admits no client from outside the cluster. Name them in %snetworkPolicy.clients.\n" .purpose $type $ranges -}}
{{- end -}}
{{- if ne .service.externalTrafficPolicy "Local" -}}
{{- printf "most networks show the NetworkPolicy the address of a node instead of the client's, for the %s for %s, and does not admit it. %s.externalTrafficPolicy: Local keeps clients' addresses.\n" $type .purpose .place -}}
{{- end -}}
{{- end -}}
{{- end -}}
