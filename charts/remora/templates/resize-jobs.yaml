{{- $v := include "remora.values" . | fromJson }}
{{- if and $v.servers.enabled $v.resize.enabled }}
{{- $replicas := int $v.replicas }}
{{- $resize := list "servers" "resize" "--prefix" (printf "%s-" $v.names.full) "--replicas" (toString $replicas) "--timeout" $v.resize.timeout }}
{{- /* Empty at an installation, and for tools that render without the cluster, such as Argo CD. */}}
{{- $installed := lookup "apps/v1" "StatefulSet" $v.names.namespace $v.names.full }}
{{- $current := dig "spec" "replicas" 0 $installed | int }}
{{- $record := printf "%s-replicas" $v.names.full }}
{{- $fallback := printf "%s-replicas-default" $v.names.full }}
# A rollback runs hooks that were rendered long ago, and Argo CD cannot look anything up. Their Jobs
# read the number of servers here, before the change replaces it.
apiVersion: v1
kind: ConfigMap
{{ include "remora.metadata" (dict "v" $v "name" $record) }}
data: { CURRENT_REPLICAS: {{ quote $replicas }} }
---
# For the first sync of Argo CD, which runs the hooks of an upgrade: no server is removed.
apiVersion: v1
kind: ConfigMap
{{ include "remora.metadata" (dict "v" $v "name" $fallback "hook" "pre-upgrade,pre-rollback" "weight" -5) }}
data: { CURRENT_REPLICAS: {{ quote $replicas }} }
---
# Moves the votes away from the servers that are about to be removed. If it fails, nothing changes.
{{- $envFrom := list (dict "configMapRef" (dict "name" $fallback)) (dict "configMapRef" (dict "name" $record "optional" true)) }}
{{ include "remora.hook" (dict "v" $v "name" "prepare" "hook" (empty $installed | ternary "pre-upgrade,pre-rollback" "pre-rollback")
  "args" (concat $resize (list "--from" "$(CURRENT_REPLICAS)")) "envFrom" $envFrom) }}
{{- if gt $current $replicas }}
---
# The same, for an upgrade that is known to remove servers.
{{ include "remora.hook" (dict "v" $v "name" "shrink" "hook" "pre-upgrade"
  "args" (concat $resize (list "--from" (toString $current)))) }}
{{- end }}
{{- /* With insecure=true, ACLs may be on without a token for the chart. The Job then runs only if needed. */}}
{{- $hasToken := or (not $v.insecure) $v.acl.existingSecret }}
{{- $events := list "post-rollback" }}
{{- if or $hasToken (ne $current $replicas) }}{{ $events = prepend $events "post-upgrade" }}{{ end }}
{{- if $hasToken }}{{ $events = prepend $events "post-install" }}{{ end }}
---
# Waits until all servers vote, and removes the members whose pods are gone.
{{ include "remora.hook" (dict "v" $v "name" "resize" "hook" (join "," $events)
  "args" (append $resize "--prune")) }}
{{- end }}
