{{/*
The configuration of each role, without passwords and host names, which the scripts add. A later line
overrides an earlier one, so the user's lines follow the defaults and precede what the chart relies on.
*/}}

{{/* Takes `root` and `port`. */}}
{{- define "ringfort.common.conf" -}}
{{- $values := .root.Values -}}
{{- if $values.tls.enabled -}}
port 0
tls-port {{ .port }}
tls-cert-file /tls/tls.crt
tls-key-file /tls/tls.key
tls-ca-cert-file /tls/ca.crt
tls-auth-clients {{ ternary "yes" "no" $values.tls.authClients }}
tls-replication yes
tls-cluster yes
{{- else -}}
port {{ .port }}
{{- end }}
{{- if not $values.auth.enabled }}
protected-mode no
{{- end }}
http-enabled yes
{{- end }}

{{- define "ringfort.node.conf" -}}
save ""
repl-diskless-sync-delay 0
{{- with .Values.config }}
{{ trim . }}
{{- end }}
{{ include "ringfort.node.fixed" . }}
{{- end }}

{{/* The lines that override `config`. */}}
{{- define "ringfort.node.fixed" -}}
{{ include "ringfort.common.conf" (dict "root" . "port" 6379) }}
dir /data
{{- with int .Values.maxmemoryPercent }}
maxmemory {{ . }}%
{{- end }}
{{- with (.Values.tier).size }}
tier-dir /tier
tier-size {{ . }}
{{- end }}
{{- if .Values.persistence.enabled }}
appendonly yes
{{- /* YAML reads an unquoted `no` as false. */}}
appendfsync {{ toString .Values.persistence.appendfsync | replace "false" "no" | default (ternary "always" "everysec" .Values.synchronous) }}
{{- else }}
appendonly no
{{- end }}
min-sync-replicas {{ ternary 1 0 .Values.synchronous }}
{{- if eq .Values.mode "cluster" }}
cluster-enabled yes
cluster-node-timeout {{ int .Values.failureTimeoutMs }}
cluster-preferred-endpoint-type hostname
# Each shard is a StatefulSet, so a replica must stay in it.
cluster-allow-replica-migration no
shutdown-on-sigterm failover
{{- end }}
{{- end }}

{{- define "ringfort.sentinel.conf" -}}
{{ include "ringfort.common.conf" (dict "root" . "port" 26379) }}
sentinel resolve-hostnames yes
sentinel announce-hostnames yes
sentinel down-after-milliseconds main {{ int .Values.failureTimeoutMs }}
sentinel failover-timeout main 15000
sentinel parallel-syncs main 9
{{- end }}

{{- define "ringfort.proxy.conf" -}}
# Commands wait for a failover instead of failing.
backend timeout {{ add (int .Values.failureTimeoutMs) 10000 }}
{{- with .Values.proxy.config }}
{{ trim . }}
{{- end }}
{{ include "ringfort.proxy.fixed" . }}
{{- end }}

{{/* The lines that override `proxy.config`. */}}
{{- define "ringfort.proxy.fixed" -}}
{{ include "ringfort.common.conf" (dict "root" . "port" 6379) }}
{{- if eq .Values.mode "cluster" }}
backend cluster {{ include "ringfort.seeds" . }}
{{- else }}
backend sentinels {{ include "ringfort.sentinels" . }}
backend group 0 main
{{- end }}
{{- end }}

{{/* The names of the directives in a text, as a JSON list. A proxy's `backend` names have two words. */}}
{{- define "ringfort.directives" -}}
{{- $names := list }}
{{- range splitList "\n" (lower .) }}
{{- with regexFind "^(backend\\s+)?[a-z][-a-z0-9]*" (trim .) }}
{{- $names = append $names (regexReplaceAll "\\s+" . " ") }}
{{- end }}
{{- end }}
{{- uniq $names | toJson }}
{{- end }}

{{/*
A warning for each directive that the chart overrides. Takes the user's `lines`, the name of their
`value`, and the chart's lines as `fixed`. It omits the arguments, which can be passwords.
*/}}
{{- define "ringfort.overridden" -}}
{{- $fixed := include "ringfort.directives" .fixed | fromJsonArray }}
{{- range include "ringfort.directives" .lines | fromJsonArray }}
{{- $accumulates := has . (list "backend cluster" "backend group" "backend sentinels") }}
{{- if and (has . $fixed) (not $accumulates) }}

WARNING: the chart overrides {{ . }} in {{ $.value }}.
{{- if eq . "maxmemory" }} To use yours, set maxmemoryPercent=0.{{ end }}
{{- end }}
{{- end }}
{{- end }}
