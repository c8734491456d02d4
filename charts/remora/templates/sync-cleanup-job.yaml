{{- $v := include "remora.values" . | fromJson }}
{{- /* Empty for tools that render without the cluster, such as Argo CD. */}}
{{- $installed := lookup "apps/v1" "Deployment" $v.names.namespace (printf "%s-sync" $v.names.full) }}
{{- $old := dig "spec" "template" "spec" "containers" (list dict) $installed | first }}
{{- /* The values may no longer say which servers the old sync joined, or with which token. */}}
{{- $node := "" }}
{{- $join := list }}
{{- range $old.args }}
  {{- if hasPrefix "--node=kubernetes-" . }}{{ $node = trimPrefix "--node=" . }}{{ end }}
  {{- if hasPrefix "--join=" . }}{{ $join = append $join . }}{{ end }}
{{- end }}
{{- $token := list }}
{{- range $old.env }}{{ if eq .name "REMORA_JOIN_TOKEN" }}{{ $token = list . }}{{ end }}{{ end }}
{{- $stays := and $v.sync.enabled (eq (lower $node) (printf "kubernetes-%s" $v.sync.cluster | lower)) }}
{{- if and $node $token (not $stays) }}
{{- $args := concat (list "run" "--sidecar" (printf "--node=%s" $node)) $join (list "--" "/remora" "ready" "--wait=1m") }}
{{- $spec := include "remora.job" (dict "v" $v "args" $args "env" $token "retries" 6) }}
# The instances of a stopped sync stay healthy for a day, so `remora force-leave` refuses to remove them. This agent waits
# for the old sync's name, takes over its node, and as a sidecar, removes the instances when it exits. Unlike
# `remora revoke`, that lets a later sync use the name.
# It is not a hook, because the upgrade must succeed even if the old sync's servers or token are gone.
apiVersion: batch/v1
kind: Job
{{ include "remora.metadata" (dict "v" $v "name" (printf "%s-unsync-%s" $v.names.job (sha256sum $spec | trunc 8))) }}
spec: {{- $spec | nindent 2 }}
{{- end }}
