{{- $v := include "remora.values" . | fromJson }}
{{- $optional := dict }}
{{- if not (or $v.insecure $v.acl.existingSecret) }}{{ $_ := set $optional "--management" $v.names.managementSecret }}{{ end }}
{{- if $v.root.generated }}{{ $_ := set $optional "--root-password" $v.root.secret }}{{ end }}
{{- $needsEdge := and (or $v.sidecarExample.enabled $v.sync.enabled) (not $v.tokens.edgeSecret) }}
{{- if and $v.servers.enabled (or (not $v.tokens.serverSecret) $optional $needsEdge $v.login) }}
{{- $name := printf "%s-secrets" $v.names.job }}
{{- $account := dict "v" $v "name" $name "hook" "pre-install,pre-upgrade" "weight" -20 }}
{{- $args := list "kubernetes" "secrets" }}
{{- $secrets := list }}
{{- range $flag, $secret := merge (dict "--server" $v.names.serverSecret "--edge" $v.names.edgeSecret) $optional }}
  {{- $args = concat $args (list $flag $secret) }}
  {{- $secrets = append $secrets $secret }}
{{- end }}
{{- /* Not the label `instance`: Argo CD may take it as its own, and prune the Secrets. */}}
{{- $args = concat $args (list "--label" (printf "app.kubernetes.io/name=%s" $v.names.app) "--label" (printf "app.kubernetes.io/part-of=%s" $v.names.full)) }}
# A Job creates the Secrets, and no release owns them. So they survive upgrades, reinstallation, and
# tools that render the chart without access to the cluster.
apiVersion: v1
kind: ServiceAccount
{{ include "remora.metadata" $account }}
{{- /* Kubernetes cannot restrict `create` to names. */}}
{{- $rules := list
  (dict "apiGroups" (list "") "resources" (list "secrets") "verbs" (list "create"))
  (dict "apiGroups" (list "") "resources" (list "secrets") "verbs" (list "get") "resourceNames" $secrets) }}
{{ include "remora.role" (dict "v" $v "name" $name "account" $name "hook" $account.hook "rules" $rules) }}
{{- if $v.login }}
{{- /* It can for a server-side apply. */}}
{{- $rules = list (dict "apiGroups" (list "") "resources" (list "configmaps") "verbs" (list "create" "patch") "resourceNames" (list $v.names.root)) }}
{{- $namespaces := list $v.names.namespace }}
{{- range without $v.sidecar.namespaces $v.names.namespace "*" }}
  {{- $state := include "remora.namespaceState" . }}
  {{- /* With injection, a policy provides the value, and the copy is only a fallback. */}}
  {{- if or (eq $state "present") (and (eq $state "unknown") (not $v.inject.enabled)) }}{{ $namespaces = append $namespaces . }}{{ end }}
{{- end }}
{{- range $namespaces }}
{{- $args = append $args (printf "--root=%s/%s" . $v.names.root) }}
{{ include "remora.role" (dict "v" $v "name" $v.names.root "namespace" . "account" $name "hook" $account.hook "rules" $rules) }}
{{- end }}
{{- end }}
---
{{ include "remora.hook" (dict "v" $v "name" "secrets" "hook" $account.hook "weight" -10 "args" $args "retries" 3 "serviceAccount" $name) }}
{{- end }}
