{{- $v := include "remora.values" . | fromJson }}
{{- if and $v.servers.enabled $v.login }}
{{- $args := list "kubernetes" "login" "--wait=5m" }}
{{- if $v.separateNamespaces }}{{ $args = append $args "--separate-namespaces" }}{{ end }}
{{- range $v.sidecar.namespaces }}{{ $args = append $args (printf "--namespace=%s" .) }}{{ end }}
{{- range $account, $prefixes := $v.sidecar.keys }}
  {{- range $prefixes }}{{ $args = append $args (printf "--keys=%s=%s" $account (replace "$" "$$" .)) }}{{ end }}
{{- end }}
# It runs after the restore, which replaces all rules.
{{ include "remora.hook" (dict "v" $v "name" "login" "hook" "post-install,post-upgrade,post-rollback" "weight" 10 "args" $args "retries" 1) }}
{{- end }}
