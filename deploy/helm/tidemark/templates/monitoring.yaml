{{- $name := include "tidemark.name" . }}
{{- $monitoring := .Values.monitoring }}
{{- if $monitoring.serviceMonitor.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  {{- include "tidemark.metadata" (list . "") | nindent 2 }}
    {{- with $monitoring.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  jobLabel: app.kubernetes.io/name
  selector:
    matchLabels:
      app.kubernetes.io/name: tidemark
      app.kubernetes.io/instance: {{ quote .Release.Name }}
      app.kubernetes.io/component: nodes
  endpoints:
    - port: http
      interval: {{ $monitoring.serviceMonitor.interval }}
      # A pod keeps its name across restarts, but not its IP address.
      relabelings:
        - {action: replace, sourceLabels: [__meta_kubernetes_namespace, __meta_kubernetes_pod_name], separator: /, targetLabel: instance}
      {{- if .Values.tls.enabled }}
      {{- $secret := (include "tidemark.users" . | fromJson).prometheus.secret }}
      scheme: https
      basicAuth:
        username: {name: {{ quote $secret }}, key: username}
        password: {name: {{ quote $secret }}, key: password}
      tlsConfig:
        serverName: {{ $name }}.{{ .Release.Namespace }}.svc
        ca:
          {{- with include "tidemark.certificateSecret" . }}
          secret: {name: {{ quote . }}, key: ca.crt}
          {{- else }}
          configMap: {name: {{ $name }}-ca, key: ca.crt}
          {{- end }}
      {{- end }}
{{- end }}
{{- if $monitoring.prometheusRule.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- include "tidemark.metadata" (list . "") | nindent 2 }}
    {{- with $monitoring.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  {{- .Files.Get "files/alerts.yml" | nindent 2 }}
{{- end }}
{{- if $monitoring.dashboard.enabled }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "tidemark.metadata" (list . "-dashboard") | nindent 2 }}
    {{- merge (dict) $monitoring.labels (dict "grafana_dashboard" "1") | toYaml | nindent 4 }}
data:
  tidemark.json: {{ .Files.Get "files/dashboard.json" | toJson }}
{{- end }}
