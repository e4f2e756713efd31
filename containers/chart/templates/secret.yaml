{{- if and .Values.auth.enabled (not .Values.auth.existingSecret) }}
{{- $name := include "ringfort.name" . }}
{{- $stored := dig "data" "password" "" (lookup "v1" "Secret" .Release.Namespace $name) }}
{{- $given := b64enc .Values.auth.password }}
{{- if and $stored $given (ne $stored $given) }}
{{- fail (printf "auth.password differs from the password in the Secret %s; see \"Changing the password\" in docs/helm.md" $name) }}
{{- end }}
{{- $password := $given | default $stored | default (randAlphaNum 32 | b64enc) }}
apiVersion: v1
kind: Secret
metadata: {{- include "ringfort.metadata" (dict "root" .) | nindent 2 }}
data:
  password: {{ quote $password }}
{{- /* Only an API server lists kinds. Whoever applies the output of `helm template` has no rollbacks. */}}
{{- if .Capabilities.APIVersions.Has "batch/v1/Job" }}
{{ include "ringfort.rollbackCheck" (dict "root" . "password" $password) }}
{{- end }}
{{- end }}
