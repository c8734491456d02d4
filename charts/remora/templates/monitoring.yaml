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
---
# A sidecar listens on loopback, unless its pod sets http.metrics_listen. The label says that it does.
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
{{ include "remora.metadata" (dict "v" $v "name" (printf "%s-sidecars" $v.names.full) "labels" $v.metrics.podMonitor.labels) }}
spec:
  {{- if $v.sidecar.namespaceSelector }}
  namespaceSelector: { any: true }
  {{- else }}
  namespaceSelector: { matchNames: {{ toJson $v.sidecar.namespaces }} }
  {{- end }}
  selector:
    matchLabels: { remora.io/metrics: "true" }
  podMetricsEndpoints:
    - path: /metrics
      interval: {{ $v.metrics.podMonitor.interval }}
      relabelings:
        - { action: keep, sourceLabels: [__meta_kubernetes_pod_container_name], regex: remora }
        # The container declares no port. One rule is for IPv4, the other for IPv6.
        - { action: replace, sourceLabels: [__meta_kubernetes_pod_ip], regex: "([^:]+)", targetLabel: __address__, replacement: "$1:8502" }
        - { action: replace, sourceLabels: [__meta_kubernetes_pod_ip], regex: "(.*:.*)", targetLabel: __address__, replacement: "[$1]:8502" }
        - { action: replace, targetLabel: job, replacement: remora }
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
