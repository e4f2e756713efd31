{{/*
The parts that pods share. Each template takes a dictionary with `root`, `component` (node, sentinel,
proxy or job) and, for one shard of a cluster, `shard`. With `mayPrecedeRelease`, the pod starts even if
its Secrets do not exist.
*/}}

{{- define "ringfort.podMetadata" -}}
{{- $root := .root -}}
{{- $labels := include "ringfort.componentSelector" . | fromYaml }}
{{- if and (hasKey . "shard") (lt (int .shard) 3) }}
{{- $_ := set $labels "ringfort/seed" "true" }}
{{- end }}
{{- range $key, $value := $root.Values.podLabels }}
{{- if and (hasKey $labels $key) (ne $value (get $labels $key)) }}
{{- fail (printf "podLabels cannot change %s, because the chart selects pods by that label" $key) }}
{{- end }}
{{- $_ := set $labels $key $value }}
{{- end -}}
labels: {{- toYaml $labels | nindent 2 }}
annotations:
  {{- if ne .component "job" }}
  {{- /* Line endings must not affect the checksum, because they do not reach the pod. */}}
  {{- $inputs := list (include (printf "ringfort.%s.conf" .component) $root | replace "\r" "") }}
  {{- range list "common.sh" (printf "start-%s.sh" .component) }}
  {{- $inputs = append $inputs ($root.Files.Get (print "scripts/" .) | replace "\r" "") }}
  {{- end }}
  {{- if eq .component "sentinel" }}
  {{- $inputs = append $inputs (int $root.Values.members) }}
  {{- end }}
  # Replaces the pod when a file that it reads at startup changes.
  checksum/configuration: {{ toJson $inputs | sha256sum | quote }}
  {{- end }}
  {{- with $root.Values.podAnnotations }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
{{- end }}

{{/* Optionally takes `isPreHook`, for a Job that runs before the release's resources are applied. */}}
{{- define "ringfort.podSettings" -}}
{{- $values := .root.Values -}}
automountServiceAccountToken: false
{{- /* A pre-hook cannot use an account that the same upgrade may have yet to create. */}}
{{- if not (and .isPreHook ($values.serviceAccount).create) }}
{{- with include "ringfort.serviceAccount" .root }}
serviceAccountName: {{ quote . }}
{{- end }}
{{- end }}
enableServiceLinks: false
securityContext: {{- toYaml $values.podSecurityContext | nindent 2 }}
{{- with $values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- with $values.nodeSelector }}
nodeSelector: {{- toYaml . | nindent 2 }}
{{- end }}
{{- /* Rules about other pods could leave a Job pending once every host has a server. */}}
{{- if and (eq .component "job") ($values.affinity).nodeAffinity }}
affinity: {{- pick $values.affinity "nodeAffinity" | toYaml | nindent 2 }}
{{- end }}
{{- with $values.tolerations }}
tolerations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with $values.priorityClassName }}
priorityClassName: {{ quote . }}
{{- end }}
{{- end }}

{{/* Keeps apart the members of a shard, the sentinels, or the proxies, in addition to `affinity`. */}}
{{- define "ringfort.spread" -}}
{{- $spread := .root.Values.spread }}
{{- $selector := dict "matchLabels" (include "ringfort.componentSelector" . | fromYaml) }}
{{- $term := dict "topologyKey" $spread.topologyKey "labelSelector" $selector }}
{{- $rule := "requiredDuringSchedulingIgnoredDuringExecution" }}
{{- /* A rolling update of the proxies needs room for an extra one. */}}
{{- if or (not $spread.required) (eq .component "proxy") }}
{{- $rule = "preferredDuringSchedulingIgnoredDuringExecution" }}
{{- $term = dict "weight" 100 "podAffinityTerm" $term }}
{{- end }}
{{- $affinity := .root.Values.affinity | default dict | deepCopy }}
{{- $antiAffinity := $affinity.podAntiAffinity | default dict }}
{{- $_ := set $antiAffinity $rule (append (get $antiAffinity $rule | default list) $term) -}}
affinity: {{- set $affinity "podAntiAffinity" $antiAffinity | toYaml | nindent 2 }}
{{- if hasKey . "shard" }}
topologySpreadConstraints:
  - topologyKey: {{ quote $spread.topologyKey }}
    maxSkew: 1
    whenUnsatisfiable: ScheduleAnyway
    labelSelector:
      matchLabels: {{- include "ringfort.componentSelector" (omit . "shard") | nindent 8 }}
{{- end }}
{{- end }}

{{/* Also takes `resources`, and optionally `mounts` and further variables as `env`. */}}
{{- define "ringfort.container" -}}
{{- $values := .root.Values -}}
image: {{ include "ringfort.image" .root | quote }}
imagePullPolicy: {{ $values.image.pullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- with .resources }}
resources: {{- toYaml . | nindent 2 }}
{{- end }}
env:
  - name: POD
    valueFrom: {fieldRef: {fieldPath: metadata.name}}
  - {name: RELEASE, value: {{ include "ringfort.name" .root | quote }}}
  - {name: DOMAIN, value: {{ include "ringfort.domain" .root | quote }}}
  - {name: MODE, value: {{ $values.mode }}}
  {{- range $name, $value := .env }}
  - {name: {{ $name }}, value: {{ quote $value }}}
  {{- end }}
  {{- if $values.auth.enabled }}
  - name: REDISCLI_AUTH
    valueFrom:
      secretKeyRef:
        name: {{ include "ringfort.secret" .root | quote }}
        key: {{ include "ringfort.secretKey" .root | quote }}
        {{- if .mayPrecedeRelease }}
        optional: true
        {{- end }}
  {{- if ne .component "job" }}
  - name: OTHER_PASSWORD
    valueFrom:
      secretKeyRef: {name: {{ include "ringfort.secret" .root | quote }}, key: other-password, optional: true}
  {{- end }}
  {{- end }}
volumeMounts:
  - {name: configuration, mountPath: /etc/ringfort, readOnly: true}
  {{- if $values.tls.enabled }}
  - {name: tls, mountPath: /tls, readOnly: true}
  {{- end }}
  {{- range $name, $path := .mounts }}
  - {name: {{ $name }}, mountPath: {{ $path }}}
  {{- end }}
{{- end }}

{{/* The container of a node, sentinel or proxy. Also takes `port`, and the arguments of the template above. */}}
{{- define "ringfort.server" -}}
{{- $handover := div (int .root.Values.terminationGracePeriodSeconds) 2 -}}
name: {{ .component }}
command: [bash, /etc/ringfort/start-{{ .component }}.sh]
{{ include "ringfort.container" (set . "env" (set (.env | default dict) "HANDOVER_SECONDS" $handover)) }}
ports:
  - {name: redis, containerPort: {{ .port }}}
  {{- if hasKey . "shard" }}
  - {name: bus, containerPort: 16379}
  {{- end }}
readinessProbe:
  exec:
    command: [bash, /etc/ringfort/ready.sh, {{ .component }}]
  periodSeconds: 2
  timeoutSeconds: 5
  # Lets the other pods learn about this one before the next one stops.
  successThreshold: 2
{{- if ne .root.Values.mode "standalone" }}
lifecycle:
  preStop:
    exec:
      command: [bash, /etc/ringfort/stop.sh, {{ .component }}]
{{- end }}
{{- end }}

{{- define "ringfort.volumes" -}}
{{- $optional := empty .mayPrecedeRelease | ternary "" ", optional: true" -}}
- name: configuration
  {{- /* The upgrade that follows a pre-hook may have yet to create it. */}}
  configMap: {name: {{ include "ringfort.name" .root }}-files{{ if .isPreHook }}, optional: true{{ end }}}
{{- if .root.Values.tls.enabled }}
- name: tls
  secret: {secretName: {{ quote .root.Values.tls.existingSecret }}, defaultMode: 288{{ $optional }}} # 0440
{{- end }}
{{- end }}

{{/* Also takes `suffix`, `replicas`, `size`, and the arguments of "ringfort.server". */}}
{{- define "ringfort.statefulSet" -}}
{{- $values := .root.Values -}}
{{- $mounts := dict "data" "/data" -}}
{{- if and ($values.tier).size (ne .component "sentinel") -}}
{{- $mounts = set $mounts "tier" "/tier" -}}
{{- end -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "ringfort.metadata" . | nindent 2 }}
  {{- if hasKey . "shard" }}
  annotations:
    # Argo CD can prune without running the drain, as in a selective sync.
    argocd.argoproj.io/sync-options: Prune=false
  {{- end }}
spec:
  serviceName: {{ include "ringfort.name" .root }}-pods
  replicas: {{ .replicas }}
  # A pod is not ready without its primary or quorum, which may have higher ordinals.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "ringfort.componentSelector" . | nindent 6 }}
  template:
    metadata: {{- include "ringfort.podMetadata" . | nindent 6 }}
    spec:
      {{- include "ringfort.podSettings" . | nindent 6 }}
      {{- include "ringfort.spread" . | nindent 6 }}
      terminationGracePeriodSeconds: {{ int $values.terminationGracePeriodSeconds }}
      containers:
        - {{ include "ringfort.server" (set . "mounts" $mounts) | indent 10 | trim }}
      volumes:
        {{- include "ringfort.volumes" . | nindent 8 }}
  {{- if $mounts.tier }}
        - name: tier
          {{- include "ringfort.tierVolume" .root | nindent 10 }}
  {{- end }}
  {{- if not $values.persistence.enabled }}
        - {name: data, emptyDir: {}}
  {{- else }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $values.persistence.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ quote .size }}}
  {{- end }}
{{- end }}
