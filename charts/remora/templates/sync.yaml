{{- $v := include "remora.values" . | fromJson }}
{{- if $v.sync.enabled }}
{{- $name := printf "%s-sync" $v.names.full }}
{{- $selector := dict "app.kubernetes.io/name" (printf "%s-sync" $v.names.app) "app.kubernetes.io/instance" $v.names.release }}
{{- $_ := set $v.sidecar "auth" "token" }}
{{- with $v.sync.tokenSecret }}{{ $_ := set $v.names "edgeSecret" . }}{{ $_ := set $v.tokens "edgeSecret" . }}{{ end }}
{{- /* The instances stay healthy while this pod is replaced. */}}
{{- $config := dict "cluster" (dict "presence_ttl" "24h") "kubernetes_sync" (pick $v.sync "namespaces") }}
{{- $env := list (dict "name" "REMORA_CONFIG_YAML" "value" (toJson $config)) }}
{{- $edge := include "remora.edge" (dict "v" $v "image" $v.image "node" (printf "kubernetes-%s" $v.sync.cluster) "env" $env "volumes" true) | fromYamlArray | first }}
{{- $ready := dict "command" (list "/remora" "ready") }}
{{- $_ := set $edge "startupProbe" (dict "exec" $ready "periodSeconds" 1 "timeoutSeconds" 5 "failureThreshold" 300) }}
{{- /* A hung agent does not react to SIGTERM either. */}}
{{- $_ := set $edge "livenessProbe" (dict "exec" $ready
  "periodSeconds" 15 "timeoutSeconds" 10 "failureThreshold" 4 "terminationGracePeriodSeconds" 5) }}
{{- /* In place of Kubernetes' 300 s. They come first, because the first toleration that matches a taint counts. */}}
{{- $tolerated := list }}
{{- range $v.tolerations }}{{ $tolerated = append $tolerated .key }}{{ end }}
{{- range list "node.kubernetes.io/not-ready" "node.kubernetes.io/unreachable" }}
  {{- if not (has . $tolerated) }}
    {{- $toleration := dict "key" . "operator" "Exists" "effect" "NoExecute" "tolerationSeconds" 10 }}
    {{- $_ := set $v "tolerations" (prepend ($v.tolerations | default list) $toleration) }}
  {{- end }}
{{- end }}
apiVersion: apps/v1
kind: Deployment
{{ include "remora.metadata" (dict "v" $v "name" $name) }}
spec:
  # Only one agent can have the node's name.
  replicas: 1
  # Recreate would wait for a pod on a lost node, which never finishes terminating.
  strategy: { type: RollingUpdate, rollingUpdate: { maxSurge: 0, maxUnavailable: 1 } }
  selector:
    matchLabels: {{- toYaml $selector | nindent 6 }}
  template:
    metadata:
      labels: {{- include "remora.strings" (list $selector $v.commonLabels) | nindent 8 }}
      annotations: { cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes: remora-tmp }
    spec:
      serviceAccountName: {{ $name }}
      {{- include "remora.pod" $v | nindent 6 }}
      volumes: {{- include "remora.sidecarVolumes" . | nindent 8 }}
      containers: {{- omit $edge "restartPolicy" "lifecycle" | list | toYaml | nindent 8 }}
---
apiVersion: v1
kind: ServiceAccount
{{ include "remora.metadata" (dict "v" $v "name" $name) }}
{{- $rules := list (dict "apiGroups" (list "discovery.k8s.io") "resources" (list "endpointslices") "verbs" (list "list" "watch")) }}
{{- $role := dict "v" $v "account" $name "rules" $rules }}
{{- $qualified := printf "%s.%s" $name $v.names.namespace }}
{{- /* Roles are deleted with their namespace. But only with injection is the installer known to have cluster-wide rights. */}}
{{- if or $v.sync.clusterRole (has "*" $v.sync.namespaces) (and $v.inject.enabled (without $v.sync.namespaces $v.names.namespace)) }}
{{ include "remora.role" (merge (dict "name" $qualified "clusterScoped" true) $role) }}
{{- else }}
{{- range $v.sync.namespaces }}
{{- if eq . $v.names.namespace }}
{{ include "remora.role" (merge (dict "name" $name) $role) }}
{{- else if ne (include "remora.namespaceState" .) "absent" }}
{{- /* As hooks, because a rollback creates all other objects of its revision, and fails if their namespace is gone. */}}
{{ include "remora.role" (merge (dict "name" $qualified "namespace" . "hook" "pre-install,pre-upgrade" "lasting" true) $role) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
