{{- if eq .Values.mode "replicated" }}
{{ include "ringfort.statefulSet" (dict "root" . "component" "sentinel" "suffix" "sentinel" "port" 26379 "replicas" 3 "size" .Values.sentinel.size "resources" .Values.sentinel.resources) }}
{{- end }}
