{{- $env := dict "PERSISTENT" .Values.persistence.enabled "SYNCHRONOUS" .Values.synchronous "FAILURE_TIMEOUT_MS" (int .Values.failureTimeoutMs) }}
{{- $replicas := ternary 1 (int .Values.members) (eq .Values.mode "standalone") }}
{{- $resources := include "ringfort.node.resources" . | fromJson }}
{{- $node := dict "root" . "component" "node" "port" 6379 "replicas" $replicas "size" .Values.persistence.size "resources" $resources "env" $env }}
{{- if eq .Values.mode "cluster" }}
{{- range $shard := until (int .Values.shards) }}
---
{{ include "ringfort.statefulSet" (set (set $node "shard" $shard) "suffix" (printf "shard-%d" $shard)) }}
{{- end }}
{{- else }}
{{ include "ringfort.statefulSet" $node }}
{{- end }}
