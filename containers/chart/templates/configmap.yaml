apiVersion: v1
kind: ConfigMap
metadata: {{- include "ringfort.metadata" (dict "root" .) | nindent 2 }}
data:
  installed: | {{- include "ringfort.installed" . | nindent 4 }}
  node.conf: | {{- include "ringfort.node.conf" . | nindent 4 }}
  {{- if eq .Values.mode "replicated" }}
  members: {{ int .Values.members | quote }}
  sentinel.conf: | {{- include "ringfort.sentinel.conf" . | nindent 4 }}
  {{- end }}
  {{- if include "ringfort.hasProxy" . }}
  proxy.conf: | {{- include "ringfort.proxy.conf" . | nindent 4 }}
  {{- end }}
  {{- (.Files.Glob "scripts/*").AsConfig | nindent 2 }}
