apiVersion: v1
kind: ConfigMap
{{- /*
Earlier releases of the chart had no suffix here. While such a release is upgraded, its pods must keep
their own scripts, because their image lacks `ringfort pod`. A pod keeps the files of a deleted ConfigMap.
*/}}
metadata: {{- include "ringfort.metadata" (dict "root" . "suffix" "files") | nindent 2 }}
data:
  installed: | {{- include "ringfort.installed" . | nindent 4 }}
  node.conf: | {{- include "ringfort.node.conf" . | nindent 4 }}
  members: {{ int .Values.members | quote }}
  {{- if eq .Values.mode "replicated" }}
  sentinel.conf: | {{- include "ringfort.sentinel.conf" . | nindent 4 }}
  {{- end }}
  {{- if include "ringfort.hasProxy" . }}
  proxy.conf: | {{- include "ringfort.proxy.conf" . | nindent 4 }}
  {{- end }}
  {{- /* A copy of the chart that was made on Windows can have CRLF endings, which bash rejects. */}}
  {{- range $path, $_ := .Files.Glob "scripts/*" }}
  {{- dict (base $path) ($.Files.Get $path | replace "\r" "") | toYaml | nindent 2 }}
  {{- end }}
