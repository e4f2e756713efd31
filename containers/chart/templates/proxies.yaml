{{- if include "ringfort.hasProxy" . }}
{{- $proxy := dict "root" . "component" "proxy" "suffix" "proxy" "port" 6379 "resources" .Values.proxy.resources }}
apiVersion: apps/v1
kind: Deployment
metadata: {{- include "ringfort.metadata" $proxy | nindent 2 }}
spec:
  replicas: {{ int .Values.proxy.replicas }}
  strategy:
    rollingUpdate: {maxUnavailable: 0, maxSurge: 1}
  selector:
    matchLabels: {{- include "ringfort.componentSelector" $proxy | nindent 6 }}
  template:
    metadata: {{- include "ringfort.podMetadata" $proxy | nindent 6 }}
    spec:
      {{- include "ringfort.podSettings" $proxy | nindent 6 }}
      {{- include "ringfort.spread" $proxy | nindent 6 }}
      containers:
        - {{ include "ringfort.server" $proxy | indent 10 | trim }}
      volumes: {{- include "ringfort.volumes" $proxy | nindent 8 }}
{{- end }}
