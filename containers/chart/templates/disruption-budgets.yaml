{{- if and .Values.podDisruptionBudget.enabled (ne .Values.mode "standalone") }}
{{- /* One budget covers all shards, because a failover needs a majority of the primaries. */}}
{{- $components := list "node" }}
{{- if eq .Values.mode "replicated" }}
{{- $components = append $components "sentinel" }}
{{- end }}
{{- if include "ringfort.hasProxy" . }}
{{- $components = append $components "proxy" }}
{{- end }}
{{- range $components }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {{- include "ringfort.metadata" (dict "root" $ "suffix" .) | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "ringfort.componentSelector" (dict "root" $ "component" .) | nindent 6 }}
{{- end }}
{{- end }}
