{{- $v := include "remora.values" . | fromJson }}
{{- if $v.servers.enabled }}
{{- if $v.metrics.podMonitor.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
{{ include "remora.metadata" (dict "v" $v "name" $v.names.full "labels" $v.metrics.podMonitor.labels) }}
spec:
  selector:
    matchLabels: {{- include "remora.selector" $v | nindent 6 }}
  podMetricsEndpoints:
    - port: {{ $v.tls.clientAuth | ternary "metrics" "http" }}
      path: /metrics
      interval: {{ $v.metrics.podMonitor.interval }}
      # The alerts expect this name of the job.
      relabelings: [{ action: replace, targetLabel: job, replacement: remora }]
      {{- if and $v.tls.enabled (not $v.tls.clientAuth) }}
      scheme: https
      tlsConfig:
        serverName: {{ quote $v.names.host }}
        ca: { secret: { name: {{ quote $v.tls.existingSecret }}, key: ca.crt } }
      {{- end }}
{{- end }}
{{- if $v.metrics.prometheusRule.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
{{ include "remora.metadata" (dict "v" $v "name" $v.names.full "labels" $v.metrics.prometheusRule.labels) }}
spec: {{- .Files.Get "files/alerts.yaml" | nindent 2 }}
{{- end }}
{{- if $v.metrics.dashboard.enabled }}
---
apiVersion: v1
kind: ConfigMap
{{ include "remora.metadata" (dict "v" $v "name" (printf "%s-dashboard" $v.names.full) "labels" $v.metrics.dashboard.labels) }}
data:
  remora.json: | {{- .Files.Get "files/dashboard.json" | nindent 4 }}
{{- end }}
{{- end }}
