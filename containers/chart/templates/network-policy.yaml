{{- if and .Values.networkPolicy.enabled (eq .Values.mode "cluster") }}
{{- $nodes := include "ringfort.componentSelector" (dict "root" . "component" "node") }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {{- include "ringfort.metadata" (dict "root" .) | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{- $nodes | nindent 6 }}
  ingress:
    - ports: [{port: 6379}]
    - ports: [{port: 16379}]
      from:
        - podSelector:
            matchLabels: {{- $nodes | nindent 14 }}
{{- end }}
