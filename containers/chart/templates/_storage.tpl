{{/*
The disk space of a node with a tier. Sizes are floats, because a quantity can exceed an int64. Values
that `helm upgrade --reuse-values` takes from an earlier chart lack the newer keys.
*/}}

{{/* The bytes of a Kubernetes quantity. Takes the `quantity`, and the name of its `value`. */}}
{{- define "ringfort.quantityBytes" -}}
{{- $units := dict "" 1 "m" 1e-3 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "P" 1e15 "E" 1e18 }}
{{- $units = merge $units (dict "Ki" 0x1p10 "Mi" 0x1p20 "Gi" 0x1p30 "Ti" 0x1p40 "Pi" 0x1p50 "Ei" 0x1p60) }}
{{- $text := toString .quantity }}
{{- $number := regexFind "^\\+?([0-9]+\\.?[0-9]*|\\.[0-9]+)([eE][-+]?[0-9]+$)?" $text }}
{{- $unit := get $units (trimPrefix $number $text) }}
{{- if not (and $number $unit) }}
{{- fail (printf "%s must be a quantity such as 20Gi, not %s" .value $text) }}
{{- end }}
{{- mulf $number $unit | ceil | printf "%.0f" }}
{{- end }}

{{/* The bytes of a directive's size, in which 1g is 10^9 and 1gb is 2^30. */}}
{{- define "ringfort.directiveBytes" -}}
{{- $units := dict "" 1 "b" 1 "k" 1e3 "m" 1e6 "g" 1e9 "kb" 0x1p10 "mb" 0x1p20 "gb" 0x1p30 }}
{{- mulf (regexFind "^[0-9]+" .) (get $units (regexFind "[a-z]*$" .)) | printf "%.0f" }}
{{- end }}

{{/* A number of bytes as a quantity, rounded up to whole GiB. */}}
{{- define "ringfort.wholeGi" -}}
{{ divf . 0x1p30 | ceil | printf "%.0fGi" }}
{{- end }}

{{/* The last argument that `config` gives the directive `name`, in lower case. Also takes `root`. */}}
{{- define "ringfort.configured" -}}
{{- range splitList "\n" (lower .root.Values.config) | reverse }}
{{- $words := regexSplit "\\s+" (trim .) -1 }}
{{- if eq (first $words) $.name }}
{{- last $words | trimAll "\"'" }}
{{- break }}
{{- end }}
{{- end }}
{{- end }}

{{/* The bytes of a node's `maxmemory`, or else of its memory limit. 0 if neither is known. */}}
{{- define "ringfort.maxmemoryBytes" -}}
{{- $limit := ((.Values.resources).limits).memory | default 0 }}
{{- $limit = include "ringfort.quantityBytes" (dict "quantity" $limit "value" "resources.limits.memory") }}
{{- $maxmemory := include "ringfort.configured" (dict "root" . "name" "maxmemory") }}
{{- with int .Values.maxmemoryPercent }}
{{- $maxmemory = printf "%d%%" . }}
{{- end }}
{{- if hasSuffix "%" $maxmemory }}
{{- mulf $limit (trimSuffix "%" $maxmemory) 0.01 | printf "%.0f" }}
{{- else if regexMatch "^[1-9][0-9]*[kmg]?b?$" $maxmemory }}
{{- include "ringfort.directiveBytes" $maxmemory }}
{{- else }}
{{- $limit }}
{{- end }}
{{- end }}

{{/*
The `persistence.size` that a node with a tier needs, in bytes. At its peak, the AOF consists of a base
with all data, the writes that trigger a rewrite (by default as much again), and the new base. A full
sync also writes one copy beside the old AOF. At most 90 % of the tier is live, which leaves the rest
for the file system and for the writes during the rewrite.
*/}}
{{- define "ringfort.persistenceBytes" -}}
{{- $data := addf (include "ringfort.maxmemoryBytes" .) (include "ringfort.directiveBytes" .Values.tier.size) }}
{{- /* 0 turns automatic rewrites off. The growth is then unknown, so the default stands in for it. */}}
{{- $growth := include "ringfort.configured" (dict "root" . "name" "auto-aof-rewrite-percentage") | atoi | default 100 }}
{{- mulf $data (add 200 $growth) 0.01 | printf "%.0f" }}
{{- end }}

{{/*
The source of the volume `tier`. A volume of its own must have `tier.size` free after the file system
has taken its metadata, journal and reserved blocks, so it gets 10 % and 256 MiB more.
*/}}
{{- define "ringfort.tierVolume" -}}
{{- $tier := .Values.tier }}
{{- if ($tier.volume).enabled }}
{{- $bytes := addf (mulf (include "ringfort.directiveBytes" $tier.size) 1.1) 0x1p28 -}}
ephemeral:
  volumeClaimTemplate:
    spec:
      accessModes: [ReadWriteOnce]
      {{- with $tier.volume.storageClass }}
      storageClassName: {{ quote . }}
      {{- end }}
      resources:
        requests: {storage: {{ include "ringfort.wholeGi" $bytes }}}
{{- else -}}
emptyDir: {}
{{- end }}
{{- end }}

{{/*
The `resources` of a data node as JSON, with a request for a tier that is on the host's disk. Only the
scheduler acts on it: the tier's file has no name (O_TMPFILE), so the kubelet's default scan misses it.
*/}}
{{- define "ringfort.node.resources" -}}
{{- $resources := .Values.resources | default dict | deepCopy }}
{{- $tier := .Values.tier | default dict }}
{{- if and $tier.size (not ($tier.volume).enabled) (not $tier.skipStorageRequest) }}
{{- $needed := $tier.size | replace "gb" "Gi" | replace "mb" "Mi" }}
{{- $isEnough := dict }}
{{- range $kind := list "requests" "limits" }}
{{- $quantity := index (get $resources $kind | default dict) "ephemeral-storage" }}
{{- if not (kindIs "invalid" $quantity) }}
{{- $bytes := include "ringfort.quantityBytes" (dict "quantity" $quantity "value" (printf "resources.%s.ephemeral-storage" $kind)) }}
{{- $_ := set $isEnough $kind (ge (float64 $bytes) (include "ringfort.directiveBytes" $tier.size | float64)) }}
{{- end }}
{{- end }}
{{- if and (hasKey $isEnough "limits") (not $isEnough.limits) }}
{{- fail (printf "resources.limits.ephemeral-storage is below tier.size=%s; raise it to at least %s, or set tier.volume.enabled=true. To keep resources as they are, set tier.skipStorageRequest=true" $tier.size $needed) }}
{{- end }}
{{- /* Kubernetes takes a missing request from the limit. */}}
{{- if not (dig "requests" $isEnough.limits $isEnough) }}
{{- $_ := set $resources "requests" (set ($resources.requests | default dict) "ephemeral-storage" $needed) }}
{{- end }}
{{- end }}
{{- toJson $resources }}
{{- end }}
