{{- $v := include "remora.values" . | fromJson }}
{{- if and $v.servers.enabled $v.restore.enabled }}
{{- $args := list "snapshot" "restore" "--if-empty" "--wait" "5m" (printf "/backup/%s" ($v.restore.path | default "") | clean) }}
{{- $claim := $v.restore.existingClaim | default $v.names.backupClaim }}
{{ include "remora.hook" (dict "v" $v "name" "restore" "hook" "post-install" "weight" 5
  "args" $args "retries" 1 "claim" $claim) }}
{{- end }}
