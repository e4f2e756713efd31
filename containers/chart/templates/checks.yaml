{{- /* Rejects combinations of values that cannot work. values.schema.json checks each value alone. */}}
{{- $name := include "ringfort.name" . }}
{{- $members := int .Values.members }}

{{- /* A small number may be a version that has lost its ".0", and would select another image. */}}
{{- if and (not (kindIs "string" .Values.image.tag)) (lt (int64 .Values.image.tag) 100) }}
{{- fail "YAML reads both 1 and 1.0 as the same number; quote image.tag, or use --set-string" }}
{{- end }}
{{- if and (eq .Values.mode "replicated") (lt $members 2) }}
{{- fail "mode=replicated needs at least 2 members; for a single node, set mode=standalone" }}
{{- end }}
{{- if eq .Values.mode "cluster" }}
{{- if lt (int .Values.shards) 3 }}
{{- fail "mode=cluster needs at least 3 shards, because a majority of the primaries votes in a failover" }}
{{- end }}
{{- if not .Values.persistence.enabled }}
{{- fail "mode=cluster needs persistence.enabled, because a node stores its identity on its volume" }}
{{- end }}
{{- if and (ne .Values.service.type "ClusterIP") (not .Values.proxy.enabled) }}
{{- fail "clients outside Kubernetes cannot follow a cluster's redirections; set proxy.enabled, or service.type=ClusterIP" }}
{{- end }}
{{- end }}
{{- if and (eq .Values.mode "standalone") .Values.proxy.enabled }}
{{- fail "proxy.enabled needs mode=cluster" }}
{{- end }}
{{- if .Values.synchronous }}
{{- if or (eq .Values.mode "standalone") (ne $members 3) }}
{{- fail "synchronous needs members=3, and mode=replicated or mode=cluster" }}
{{- end }}
{{- if not .Values.persistence.enabled }}
{{- fail "synchronous needs persistence.enabled, because a member stores its votes on its volume" }}
{{- end }}
{{- end }}
{{- if and .Values.auth.password .Values.auth.existingSecret }}
{{- fail "set either auth.password or auth.existingSecret" }}
{{- end }}
{{- if and (not .Values.auth.enabled) (or .Values.auth.password .Values.auth.existingSecret) }}
{{- fail "auth.password and auth.existingSecret need auth.enabled" }}
{{- end }}
{{- if and .Values.tls.enabled (not .Values.tls.existingSecret) }}
{{- fail "tls.enabled needs tls.existingSecret, a Secret with tls.crt, tls.key and ca.crt" }}
{{- end }}
{{- if and (not .Values.tls.enabled) (or .Values.tls.existingSecret .Values.tls.authClients) }}
{{- fail "tls.existingSecret and tls.authClients need tls.enabled" }}
{{- end }}
{{- if and (int .Values.maxmemoryPercent) (not (dig "limits" "memory" "" (.Values.resources | default dict))) }}
{{- fail "maxmemoryPercent needs resources.limits.memory; set that, or maxmemoryPercent=0" }}
{{- end }}
{{- $tier := .Values.tier | default dict }}
{{- if and ($tier.volume).enabled (not $tier.size) }}
{{- fail "tier.volume.enabled needs tier.size" }}
{{- end }}
{{- if and ($tier.volume).storageClass (not ($tier.volume).enabled) }}
{{- fail "tier.volume.storageClass needs tier.volume.enabled" }}
{{- end }}
{{- if and $tier.size .Values.persistence.enabled (not .Values.persistence.skipSizeCheck) }}
{{- $size := include "ringfort.quantityBytes" (dict "quantity" .Values.persistence.size "value" "persistence.size") }}
{{- $needed := include "ringfort.persistenceBytes" . }}
{{- if lt (float64 $size) (float64 $needed) }}
{{- fail (printf "persistence.size=%s is too small for rewriting the AOF of maxmemory plus tier.size=%s; set persistence.size=%s, or reduce tier.size. An upgrade cannot change persistence.size: for an installed release, resize its PersistentVolumeClaims and set persistence.skipSizeCheck=true" .Values.persistence.size $tier.size (include "ringfort.wholeGi" $needed)) }}
{{- end }}
{{- end }}
{{- if and (.Values.serviceAccount).annotations (not (.Values.serviceAccount).create) }}
{{- fail "serviceAccount.annotations needs serviceAccount.create" }}
{{- end }}
{{- if and .Values.backup.enabled (not .Values.backup.existingClaim) }}
{{- fail "backup.enabled needs backup.existingClaim, the name of a PersistentVolumeClaim" }}
{{- end }}

{{- /* Old and new pods could not work together after these changes. Without access to Kubernetes, `lookup` finds nothing. */}}
{{- $files := lookup "v1" "ConfigMap" .Release.Namespace (print $name "-files") }}
{{- with ($files | default (lookup "v1" "ConfigMap" .Release.Namespace $name)).data }}
{{- $installed := fromYaml .installed }}
{{- range $key, $value := include "ringfort.installed" $ | fromYaml }}
{{- if and (ne $value (get $installed $key)) (not (and (eq $key "synchronous") $value)) }}
{{- fail (printf "an upgrade cannot change %s from %v to %v; install a new release and restore a backup" $key (get $installed $key) $value) }}
{{- end }}
{{- end }}
{{- else }}
{{- /* Under a new name, Helm would replace all nodes with empty ones. */}}
{{- if .Release.IsUpgrade }}
{{- range (lookup "apps/v1" "StatefulSet" .Release.Namespace "").items }}
{{- $selector := .spec.selector.matchLabels | default dict }}
{{- $isOwn := and (eq (get $selector "app.kubernetes.io/name") "ringfort") (eq (get $selector "app.kubernetes.io/instance") $.Release.Name) }}
{{- if and $isOwn (ne .spec.serviceName (print $name "-pods")) }}
{{- $old := trimSuffix "-pods" .spec.serviceName }}
{{- fail (printf "an upgrade cannot change the name from %s to %s; set fullnameOverride=%s" $old $name $old) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
