{{- $hasProxy := include "ringfort.hasProxy" . }}
apiVersion: v1
kind: Service
metadata:
  {{- include "ringfort.metadata" (dict "root" .) | nindent 2 }}
  {{- with .Values.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  selector:
    {{- include "ringfort.componentSelector" (dict "root" . "component" (ternary "node" "proxy" (empty $hasProxy))) | nindent 4 }}
    {{- if and (eq .Values.mode "cluster") (not $hasProxy) }}
    # The nodes of other shards may not have joined yet, or may have left.
    ringfort/seed: "true"
    {{- end }}
  ports:
    - {name: redis, port: {{ int .Values.service.port }}, targetPort: redis}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "ringfort.metadata" (dict "root" . "suffix" "pods") | nindent 2 }}
    app.kubernetes.io/component: pods
spec:
  clusterIP: None
  # Pods must resolve each other before they are ready, and while they stop.
  publishNotReadyAddresses: true
  selector: {{- include "ringfort.selector" . | nindent 4 }}
  ports:
    - {name: redis, port: 6379, targetPort: redis}
