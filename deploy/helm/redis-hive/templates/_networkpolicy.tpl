{{/* Parts of NetworkPolicy rules. */}}

{{/* The ports of clients. Takes the root. */}}
{{- define "redis-hive.clientPorts" -}}
{{- $ports := list 6379 6380 6381 -}}
{{- if .Values.sentinel.enabled }}{{ $ports = append $ports (int .Values.sentinel.port) }}{{ end -}}
{{- include "redis-hive.tcp" $ports -}}
{{- end -}}

{{/* TCP ports. Takes a list of numbers. */}}
{{- define "redis-hive.tcp" -}}
{{- range $index, $port := . -}}
{{- if $index }}{{ "\n" }}{{ end -}}
- {protocol: TCP, port: {{ $port }}}
{{- end -}}
{{- end -}}

{{/* Senders or receivers by address. Takes a list of CIDR ranges. */}}
{{- define "redis-hive.blocks" -}}
{{- range $index, $range := . -}}
{{- if $index }}{{ "\n" }}{{ end -}}
- ipBlock: {cidr: {{ $range | quote }}}
{{- end -}}
{{- end -}}

{{/* Single hosts. Takes a list of addresses. */}}
{{- define "redis-hive.hosts" -}}
{{- $ranges := list -}}
{{- range . -}}
{{- $ranges = append $ranges (printf "%s/%d" . (ternary 128 32 (contains ":" .))) -}}
{{- end -}}
{{- include "redis-hive.blocks" $ranges -}}
{{- end -}}

{{- define "redis-hive.dnsEgress" -}}
# DNS, wherever it is: NodeLocal DNSCache listens on an address of the node, OpenShift on 5353.
- ports:
    {{- range list 53 5353 }}
    - {protocol: UDP, port: {{ . }}}
    - {protocol: TCP, port: {{ . }}}
    {{- end }}
{{- end -}}

{{/* Lets the pod of a hook or a job reach the release in a namespace that denies all traffic by default. Takes a dict: root,
suffix, pods (their labels, as text), ports, and perhaps component, annotations and egress (further rules, as text). */}}
{{- define "redis-hive.jobPolicy" -}}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "redis-hive.metadata" . | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- .pods | nindent 6 }}
  policyTypes: [Ingress, Egress]
  ingress: []
  egress:
    - to:
        - podSelector:
            matchLabels:
              {{- include "redis-hive.selectorLabels" .root | nindent 14 }}
      ports:
        {{- include "redis-hive.tcp" .ports | nindent 8 }}
    {{- include "redis-hive.dnsEgress" . | nindent 4 }}
    {{- with .egress }}
    {{- . | nindent 4 }}
    {{- end }}
    {{- with .root.Values.networkPolicy.extraEgress }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
{{- end -}}

{{/* The policy of the checks. Helm runs a hook before it applies the ordinary objects, so each check brings a copy as a hook. The
ordinary one serves a rollback to a revision whose check brings none. Takes a dict: root, and for a copy its action. */}}
{{- define "redis-hive.checkPolicy" -}}
{{- $policy := dict "root" .root "suffix" "-check-egress" "pods" (include "redis-hive.upgradeCheckLabels" .root) "ports" (list 6391) -}}
{{- with .action -}}
{{- $_ := set $policy "suffix" (printf "-%s-check" .) -}}
{{- $_ := set $policy "annotations" (dict "helm.sh/hook" (print "pre-" .) "helm.sh/hook-weight" "-1" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded") -}}
{{- end -}}
{{- include "redis-hive.jobPolicy" $policy -}}
{{- end -}}
