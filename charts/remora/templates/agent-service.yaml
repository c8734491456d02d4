{{- $v := include "remora.values" . | fromJson }}
{{- if and $v.servers.enabled $v.agentService.enabled }}
{{- $service := $v.agentService }}
# The address that agents outside Kubernetes join. It has only the port with mutual TLS, so it does not expose the APIs.
apiVersion: v1
kind: Service
{{ include "remora.metadata" (dict "v" $v "name" (printf "%s-agents" $v.names.full) "annotations" $service.annotations) }}
spec:
  type: {{ $service.type }}
  {{- with $service.loadBalancerSourceRanges }}
  loadBalancerSourceRanges: {{ toJson . }}
  {{- end }}
  selector: {{- include "remora.selector" $v | nindent 4 }}
  ports:
    - name: peers
      port: 8300
      {{- with and (ne $service.type "ClusterIP") (int $service.nodePort) }}
      nodePort: {{ . }}
      {{- end }}
{{- end }}
