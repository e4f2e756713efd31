{{- if .Values.backup.enabled }}
{{- $name := include "ringfort.name" . }}
{{- $job := dict "root" . "component" "job" "resources" .Values.jobs.resources "mounts" (dict "backups" "/backups") "env" (dict "KEEP" (int .Values.backup.keep)) }}
{{- $target := printf "%s-0.%s:6379" $name (include "ringfort.domain" .) }}
{{- $source := list $target }}
{{- if eq .Values.mode "replicated" }}
{{- $source = list (include "ringfort.sentinels" . | replace " " ",") "--primary-name" "main" }}
{{- $target = printf "%s.%s.svc:%d" $name .Release.Namespace (int .Values.service.port) }}
{{- else if eq .Values.mode "cluster" }}
{{- $source = list (include "ringfort.seeds" . | replace " " ",") }}
{{- $target = include "ringfort.seeds" . | splitList " " | first }}
{{- end }}
{{- range $action, $arguments := dict "backup" $source "restore" (list $target) }}
---
apiVersion: batch/v1
kind: CronJob
metadata: {{- include "ringfort.metadata" (dict "root" $ "suffix" $action) | nindent 2 }}
spec:
  {{- if eq $action "backup" }}
  schedule: {{ quote $.Values.backup.schedule }}
  {{- else }}
  # Only a template for `kubectl create job --from`. The date does not exist, in case it is resumed.
  schedule: "0 0 31 2 *"
  suspend: true
  {{- end }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      # A backup fails if slots move meanwhile. A failed restore needs an operator.
      backoffLimit: {{ ternary 4 0 (eq $action "backup") }}
      template:
        metadata: {{- include "ringfort.podMetadata" $job | nindent 10 }}
        spec:
          {{- include "ringfort.podSettings" $job | nindent 10 }}
          restartPolicy: Never
          containers:
            - name: {{ $action }}
              command: {{- concat (list "bash" (printf "/etc/ringfort/%s.sh" $action)) $arguments | toYaml | nindent 16 }}
              {{- include "ringfort.container" $job | nindent 14 }}
          volumes:
            {{- include "ringfort.volumes" $job | nindent 12 }}
            - name: backups
              persistentVolumeClaim: {claimName: {{ quote $.Values.backup.existingClaim }}}
{{- end }}
{{- end }}
