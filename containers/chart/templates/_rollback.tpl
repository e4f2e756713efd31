{{/*
A rollback applies a stored revision, including its Secret. After a change of the password, pods that
restart would get the old one, and could not work with the others. Helm runs the hooks of the revision
that it returns to, so these compare that revision's `password` with the current one. Also takes `root`.
*/}}
{{- define "ringfort.rollbackCheck" -}}
{{- $job := dict "root" .root "component" "job" "resources" .root.Values.jobs.resources "mounts" (dict "revision" "/revision") }}
{{- /* The revision that is being left may have another Secret. */}}
{{- $job = merge $job (dict "isPreHook" true "mayPrecedeRelease" true) }}
{{- /* The Job needs no network, and a service mesh's sidecar could keep it from ending. */}}
{{- $pod := include "ringfort.podMetadata" $job | fromYaml }}
{{- $_ := set $pod.labels "sidecar.istio.io/inject" "false" }}
{{- $_ = set $pod "annotations" (set ($pod.annotations | default dict) "linkerd.io/inject" "disabled") -}}
---
apiVersion: v1
kind: Secret
metadata:
  {{- include "ringfort.metadata" (dict "root" .root "suffix" "rollback") | nindent 2 }}
  annotations:
    helm.sh/hook: pre-rollback
    helm.sh/hook-weight: "-2"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
data:
  password: {{ quote .password }}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "ringfort.metadata" (dict "root" .root "suffix" "rollback") | nindent 2 }}
  annotations:
    helm.sh/hook: pre-rollback
    helm.sh/hook-weight: "-1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 0
  template:
    metadata: {{- toYaml $pod | nindent 6 }}
    spec:
      {{- include "ringfort.podSettings" $job | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: check
          command:
            - bash
            - -c
            - |
              IFS= read -r -d '' old </revision/password
              [ "${REDISCLI_AUTH-$old}" != "$old" ] || exit 0
              echo "The password has changed since that revision, and a rollback would restore the old one." >&2
              echo "Run helm upgrade with the chart and the values of that revision instead." >&2
              exit 1
          {{- include "ringfort.container" $job | nindent 10 }}
      volumes:
        {{- include "ringfort.volumes" $job | nindent 8 }}
        - name: revision
          secret: {secretName: {{ include "ringfort.name" .root }}-rollback, defaultMode: 288} # 0440
{{- end }}
