{{/* Checks `datacenters`, and sets `links` to the entries of the other datacenters, each with its `secretKeys`. */}}
{{- define "remora.resolveLinks" -}}
{{- $overrides := merge (.extraConfig | default "" | fromYaml) (deepCopy (.config | default dict)) -}}
{{- if hasKey $overrides "datacenters" -}}
  {{- fail "set datacenters either as a value, or in config or extraConfig: a merge would lose their order" -}}
{{- end -}}
{{- $own := $overrides.datacenter | default .datacenter | required "datacenters needs datacenter, the name of this one" -}}
{{- $links := list -}}
{{- $names := list -}}
{{- range .datacenters -}}
  {{- if has (lower .name) $names }}{{ fail (printf "datacenters: %s is listed twice" .name) }}{{ end -}}
  {{- $names = append $names (lower .name) -}}
  {{- $keys := list -}}
  {{- if .existingSecret }}{{ $keys = .secretKeys | default (list "ca.crt" "token") }}{{ end -}}
  {{- if ne (has "tls.crt" $keys) (has "tls.key" $keys) -}}
    {{- fail (printf "datacenters: secretKeys of %s needs both tls.crt and tls.key" .name) -}}
  {{- end -}}
  {{- /* All sites can share one list, and none has a Secret for itself. */ -}}
  {{- if ne .name (toString $own) }}{{ $links = append $links (set . "secretKeys" $keys) }}{{ end -}}
{{- end -}}
{{- $_ := set . "links" $links -}}
{{- end -}}

{{/* The config section for a list of links. It is text, because toYaml would sort them by name. */}}
{{- define "remora.links" -}}
{{- $settings := dict
  "http" "http"
  "serverName" "server_name"
  "insecure" "insecure"
  "services" "services"
  "maxStale" "max_stale"
  "translateWanAddrs" "translate_wan_addrs"
  "forward" "forward" -}}
{{- $files := dict "ca.crt" "ca_file" "token" "token_file" "tls.crt" "cert_file" "tls.key" "key_file" -}}
datacenters:
{{- range $link := . }}
  {{ quote $link.name }}:
    {{- range $value, $key := $settings }}
    {{- if hasKey $link $value }}
    {{ $key }}: {{ get $link $value | toJson }}
    {{- end }}
    {{- end }}
    {{- range $link.secretKeys }}
    {{ get $files . }}: /etc/remora-secrets/link-{{ $link.name }}-{{ . }}
    {{- end }}
{{- end }}
{{- end -}}
