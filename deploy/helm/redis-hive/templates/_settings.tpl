{{/* What `redis-hive run` would refuse in `hive.settings`, said before a pod starts. The schema knows the form. */}}
{{- define "redis-hive.checks.settings" -}}
{{- $settings := .Values.hive.settings -}}
{{- $hour := 3600000 -}}
{{- $ms := dict "heartbeat" 200 "peer-timeout" 1000 "election-timeout" 250 "bootstrap-timeout" 10000 -}}
{{- $ranges := dict
    "heartbeat" (list 10 $hour) "peer-timeout" (list 20 $hour) "redis-timeout" (list 100 $hour)
    "election-timeout" (list 10 $hour) "bootstrap-timeout" (list 20 $hour) "hold-timeout" (list 0 $hour)
    "drain-timeout" (list 0 $hour) "last-copy-timeout" (list 0 (mul 24 $hour))
    "stop-grace-period" (list 0 (mul 24 $hour)) -}}
{{- range $flag, $range := $ranges -}}
{{- with get $settings $flag -}}
{{- $span := include "redis-hive.ms" . | int64 -}}
{{- if or (lt $span (index $range 0 | int64)) (gt $span (index $range 1 | int64)) -}}
{{- fail (printf "hive.settings.%s: %s is out of range: give %dms to %dh" $flag . (index $range 0) (div (index $range 1) $hour)) -}}
{{- end -}}
{{- $_ := set $ms $flag $span -}}
{{- end -}}
{{- end -}}
{{- $peer := get $ms "peer-timeout" | int64 -}}
{{- if gt (mul 2 (get $ms "heartbeat") | int64) $peer -}}
{{- fail (printf "hive.settings.heartbeat: %vms is more than half of peer-timeout (%dms): one late heartbeat would look like a death" (get $ms "heartbeat") $peer) -}}
{{- else if ge (get $ms "election-timeout" | int64) $peer -}}
{{- fail (printf "hive.settings.election-timeout: %vms is not below peer-timeout (%dms)" (get $ms "election-timeout") $peer) -}}
{{- else if lt (get $ms "bootstrap-timeout" | int64) $peer -}}
{{- fail (printf "hive.settings.bootstrap-timeout: %vms is below peer-timeout (%dms)" (get $ms "bootstrap-timeout") $peer) -}}
{{- end -}}
{{- range $flag, $range := dict "priority" (list 0 1000000) "proxy-threads" (list 1 1024) "max-clients" (list 1 1000000) "max-clients-per-user" (list 0 1000000) -}}
{{- $value := get $settings $flag -}}
{{- if not (has (toString $value) (list "" "<nil>")) -}}
{{- $number := include "redis-hive.setting" $value | int64 -}}
{{- if or (lt $number (index $range 0 | int64)) (gt $number (index $range 1 | int64)) -}}
{{- fail (printf "hive.settings.%s: %d is not a number from %d to %d" $flag $number (index $range 0) (index $range 1)) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- with get $settings "rescue-max-bytes" -}}
{{- $size := include "redis-hive.size" . -}}
{{- if ne (floor $size) (float64 $size) -}}
{{- fail (printf "hive.settings.rescue-max-bytes: %v is no whole number of bytes" .) -}}
{{- else if lt (float64 $size) 1048576.0 -}}
{{- fail (printf "hive.settings.rescue-max-bytes: %v is too little: give at least 1Mi" .) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* Milliseconds. Takes a time such as 1.5s. */}}
{{- define "redis-hive.ms" -}}
{{- $units := dict "ms" 1 "s" 1000 "m" 60000 "h" 3600000 -}}
{{- round (mulf (regexFind `[0-9.]+` . | float64) (get $units (regexFind `[a-z]+` .))) 0 | int64 -}}
{{- end -}}

{{/* Bytes. Takes a size such as 2GiB or 2G. */}}
{{- define "redis-hive.size" -}}
{{- $text := include "redis-hive.setting" . -}}
{{- $power := index (dict "" 0 "k" 1 "m" 2 "g" 3 "t" 4) (regexFind `[kmgt]` (lower $text)) -}}
{{- $bytes := regexFind `[0-9.]+` $text | float64 -}}
{{- $base := ternary 1024 1000 (contains "i" (lower $text)) -}}
{{- range until $power -}}
{{- $bytes = mulf $bytes $base -}}
{{- end -}}
{{- printf "%f" $bytes -}}
{{- end -}}
