{{/* The servers' remora.yaml. Takes `v`, and `replicas` for the keys that follow it. */}}
{{- define "remora.config" -}}
{{- $v := .v -}}
{{- $http := dict "listen" (list "*:8500" "*:2379") "insecure" true -}}
{{- if $v.tls.enabled -}}
  {{- /* The loopback listener is for `kubectl exec`: the certificate need not name localhost. */ -}}
  {{- $http = dict
    "listen" (list "https://*:8500" "https://*:2379" "127.0.0.1:8501")
    "tls" (dict "cert" "/etc/remora-secrets/tls.crt" "key" "/etc/remora-secrets/tls.key") -}}
  {{- /* The certificate cannot name the pods' addresses. */ -}}
  {{- $_ := set $http "advertise" (list (printf "https://%s:%d" $v.names.host (int $v.service.ports.etcd))) -}}
{{- end -}}
{{- if $v.tls.clientAuth -}}
  {{- $_ := set $http.tls "client_ca" "/etc/remora-secrets/ca.crt" -}}
  {{- $_ := set $http "metrics_listen" (list "*:8502") -}}
  {{- $_ := set $http "insecure" true -}}
{{- end -}}
{{- $config := dict
  "data_dir" "/var/lib/remora"
  "role" "server"
  "cluster" (dict "bind" "*:8300" "expect" .replicas "join" (list (printf "%s:8300" $v.names.peers)))
  "http" $http
  "dns" (dict "listen" (list "*:8600") "insecure" true)
  "limits" (deepCopy $v.limits) -}}
{{- with $v.datacenter }}{{ $_ := set $config "datacenter" . }}{{ end -}}
{{- if $v.backup.keySecret }}{{ $_ := set $config.cluster "backup_key_file" "/etc/remora-secrets/backup-key" }}{{ end -}}

{{- /*
kube-proxy moves UDP flows only from a pod that fails its readiness probe, so a preStop hook is not enough.
The stop itself keeps 10 s of the grace period.
*/ -}}
{{- with int $v.preStopSeconds -}}
  {{- $probe := $v.readinessProbe -}}
  {{- $noticed := $probe.enabled | ternary (mul ($probe.periodSeconds | default 10) ($probe.failureThreshold | default 3)) 0 -}}
  {{- $seconds := min (add . $noticed) (sub (int $v.terminationGracePeriodSeconds) 10) | max . -}}
  {{- $_ := set $config "shutdown_delay" (printf "%ds" $seconds) -}}
{{- end -}}

{{- /* Where a Job sets the voters, a server that is not restarted would report its old number. */ -}}
{{- if not (and $v.resize.enabled (or (not $v.insecure) $v.acl.existingSecret)) -}}
  {{- $_ := set $config.cluster "voters" (int $v.replicas) -}}
{{- end -}}

{{- $acl := dict -}}
{{- if not $v.insecure -}}
  {{- $acl = dict
    "enabled" true
    "default_policy" ($v.auth.rbac.create | ternary "deny" "allow")
    "anonymous_lookups" $v.acl.anonymousLookups
    "management_token_file" "/etc/remora-secrets/management-token" -}}
{{- end -}}
{{- if $v.acl.serviceAccountLogin }}{{ $_ := set $acl "use_service_account" true }}{{ end -}}
{{- with $acl }}{{ $_ := set $config "acl" . }}{{ end -}}
{{- if $v.root }}{{ $_ := set $config "etcd" (dict "root_password_file" "/etc/remora-secrets/root-password") }}{{ end -}}
{{- $config = mergeOverwrite $config (deepCopy ($v.config | default dict)) -}}

{{- /* Helm reads YAML 1.1, where `off` and `010` change their meaning: the text is merged only if it has to be. */ -}}
{{- $text := $v.extraConfig | default "" -}}
{{- $extra := fromYaml $text -}}
{{- with $extra.Error }}{{ fail (printf "extraConfig is not a YAML map: %s" .) }}{{ end -}}
{{- range $key, $_ := $extra }}{{ if hasKey $config $key }}{{ $text = "" }}{{ end }}{{ end -}}
{{- if not $text }}{{ $config = mergeOverwrite $config $extra }}{{ end -}}
{{- if and (dig "http" "tls" "client_ca" "" $config) (not $v.tls.clientAuth) -}}
  {{- fail "config.http.tls.client_ca needs tls.clientAuth: the kubelet's probes have no client certificate" -}}
{{- end -}}
{{- toYaml $config }}
{{- with $v.links }}
{{ include "remora.links" . }}
{{- end }}
{{ $text }}
{{- end -}}
