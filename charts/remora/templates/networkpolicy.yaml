{{- $v := include "remora.values" . | fromJson }}
{{- if and $v.servers.enabled $v.networkPolicy.enabled }}
{{- $policy := $v.networkPolicy }}
{{- $namespace := list (dict "podSelector" dict) }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
{{ include "remora.metadata" (dict "v" $v "name" $v.names.full) }}
spec:
  podSelector:
    matchLabels: {{- include "remora.selector" $v | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    # The chart's own pods: servers, Jobs, the sync and the example.
    - from:
        - podSelector:
            matchLabels: { app.kubernetes.io/instance: {{ quote $v.names.release }} }
            matchExpressions:
              - key: app.kubernetes.io/name
                operator: In
                values: {{ list $v.names.app (printf "%s-job" $v.names.app) (printf "%s-sync" $v.names.app) (printf "%s-sidecar-example" $v.names.app) | toJson }}
      ports: [{ port: 8300 }, { port: 8500 }]
    - from: {{ $policy.apiFrom | default $namespace | toJson }}
      ports: [{ port: 8500 }, { port: 2379 }{{ if $v.tls.clientAuth }}, { port: 8502 }{{ end }}]
    - from: {{ $policy.dnsFrom | default $namespace | toJson }}
      ports: [{ port: 8600, protocol: UDP }, { port: 8600, protocol: TCP }]
    - from: {{ $policy.agentsFrom | default $namespace | toJson }}
      ports: [{ port: 8300 }]
    {{- if and $v.login (not $policy.agentsFrom) }}
    - from: [{ namespaceSelector: {{ include "remora.sidecarNamespaces" $v }} }]
      ports: [{ port: 8300 }]
    {{- end }}
    {{- if and $v.agentService.enabled (not $policy.agentsFrom) }}
    # Agents outside Kubernetes. A Service may replace their addresses with a node's, so no range would match reliably.
    - ports: [{ port: 8300 }]
    {{- end }}
    {{- with $policy.extraIngress }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
{{- end }}
