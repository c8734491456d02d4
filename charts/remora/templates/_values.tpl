{{/*
The values as JSON, with defaults, with Bitnami's names translated, and with the derived names.
Every other template reads them through this one.
*/}}
{{- define "remora.values" -}}
{{- /* `helm upgrade --reuse-values` hides the defaults of values.yaml, so they come from its copy. */ -}}
{{- $defaults := omit (.Files.Get "files/defaults.yaml" | fromYaml) "resources" "limits" -}}
{{- $defaultJobs := toJson $defaults.jobs.resources -}}
{{- $given := .Values | toJson | fromJson -}}
{{- /* Where Helm has applied the defaults, a missing key was removed on purpose, by null. */ -}}
{{- range $key := list "podSecurityContext" "containerSecurityContext" -}}
  {{- $context := get $given $key | default dict -}}
  {{- if and (hasKey $context "enabled") (gt (len $context) 1) }}{{ $_ := unset $defaults $key }}{{ end -}}
{{- end -}}
{{- if dig "sidecar" "resources" false $given }}{{ $_ := unset $defaults.sidecar "resources" }}{{ end -}}
{{- $v := mergeOverwrite $defaults $given -}}
{{- $_ := set $v "global" ($v.global | default dict) -}}
{{- $_ := set $v "limits" ($v.limits | default dict) -}}
{{- include "remora.translateBitnami" $v -}}
{{- /* A digest replaces a tag, so the servers' digest would hide the sidecars' own tag. */ -}}
{{- $inherited := $v.sidecar.image.tag | empty | ternary $v.image (omit $v.image "digest") -}}
{{- $_ := set $v.sidecar "image" (merge ($v.sidecar.image | default dict) $inherited) -}}
{{- $_ := set $v "replicas" (int $v.replicas) -}}
{{- $_ := set $v "login" (or $v.inject.enabled (eq $v.sidecar.auth "serviceAccount")) -}}
{{- if $v.login }}{{ $_ := set $v.acl "serviceAccountLogin" true }}{{ end -}}
{{- with $v.sidecar.namespaceSelector -}}
  {{- if $v.sidecar.namespaces }}{{ fail "set either sidecar.namespaces or sidecar.namespaceSelector" }}{{ end -}}
  {{- if not $v.inject.enabled }}{{ fail "sidecar.namespaceSelector needs inject.enabled" }}{{ end -}}
  {{- if not (or .matchExpressions (include "remora.strings" (list .matchLabels) | fromYaml)) -}}
    {{- fail "sidecar.namespaceSelector would admit every namespace: add a label or an expression" -}}
  {{- end -}}
  {{- $_ := set $v.sidecar "namespaces" (list "*") -}}
{{- end -}}
{{- range list $v.sidecar $v.sync }}{{ $_ := set . "namespaces" (.namespaces | default (list $.Release.Namespace)) }}{{ end -}}
{{- /* Only beside the default requests: others may exceed these limits. */ -}}
{{- with and (eq (toJson $v.jobs.resources) $defaultJobs) ($v.resources | default dict).limits -}}
  {{- $_ := set $v.jobs.resources "limits" (pick . "memory") -}}
  {{- if .cpu }}{{ $_ := set $v.jobs.resources.limits "cpu" "500m" }}{{ end -}}
{{- end -}}

{{- $name := $v.nameOverride | default (eq .Chart.Name "etcd" | ternary "etcd" "remora") -}}
{{- $full := printf "%s-%s" .Release.Name $name -}}
{{- /* Milvus, which passes `name`, omits it if the release's name contains it. APISIX never does. */ -}}
{{- if and $v.name (contains ($v.name | default "") .Release.Name) }}{{ $full = .Release.Name }}{{ end -}}
{{- $full = $v.fullnameOverride | default $full -}}
{{- $_ := set $v "names" (dict
  "app" $name
  "full" $full
  "job" ($full | trunc 45 | trimSuffix "-")
  "peers" (printf "%s-%s" $full (eq $name "etcd" | ternary "headless" "peers"))
  "host" (and $v.tls.enabled $v.tls.serverName | default (printf "%s.%s.svc" $full .Release.Namespace))
  "release" .Release.Name
  "namespace" .Release.Namespace
  "chart" (printf "remora-%s" .Chart.Version | replace "+" "_")
  "serverSecret" ($v.tokens.serverSecret | default (printf "%s-server-token" $full))
  "edgeSecret" ($v.tokens.edgeSecret | default (printf "%s-edge-token" $full))
  "managementSecret" ($v.acl.existingSecret | default (printf "%s-management-token" $full))
  "root" ($v.sidecar.rootConfigMap | default (printf "%s-root" $full))
  "backupClaim" ($v.backup.existingClaim | default (printf "%s-backup" $full))
  "serviceAccount" ($v.serviceAccount.name | default ($v.serviceAccount.create | ternary $full "default"))
) -}}

{{- $rbac := $v.auth.rbac -}}
{{- if or $v.insecure (not $rbac.create) -}}
  {{- $_ := set $v "root" dict -}}
{{- else if $rbac.existingSecret -}}
  {{- $key := $rbac.existingSecretPasswordKey | default (eq $v.names.app "etcd" | ternary "etcd-root-password" "password") -}}
  {{- $_ := set $v "root" (dict "secret" $rbac.existingSecret "key" $key) -}}
{{- else if $rbac.rootPassword -}}
  {{- $_ := set $v "root" (dict "secret" $full "key" "etcd-root-password" "inline" true) -}}
{{- else -}}
  {{- $_ := set $v "root" (dict "secret" (printf "%s-root-password" $full) "key" "password" "generated" true) -}}
{{- end -}}
{{- if $v.datacenters }}{{ include "remora.resolveLinks" $v }}{{ end -}}
{{- include "remora.validate" $v -}}
{{- toJson $v -}}
{{- end -}}

{{/* Refuses what the schema cannot express, or cannot explain. */}}
{{- define "remora.validate" -}}
{{- if regexMatch "(^|/)etcd$" .image.repository -}}
  {{- fail (printf "image.repository is %s, an image of etcd: set image.registry, image.repository and image.tag to Remora's image" .image.repository) -}}
{{- end -}}
{{- if and .sync.enabled (not .sync.cluster) -}}
  {{- fail "sync.enabled needs sync.cluster, a name that no other Kubernetes cluster uses with these servers" -}}
{{- end -}}
{{- if and .inject.enabled (has "kube-system" .sidecar.namespaces) -}}
  {{- fail "inject.enabled cannot apply to kube-system, which the servers depend on: set sidecar.namespaces" -}}
{{- end -}}
{{- if .servers.enabled -}}
  {{- if and .login .insecure -}}
    {{- fail "inject.enabled and sidecar.auth=serviceAccount need ACLs: remove insecure=true" -}}
  {{- end -}}
  {{- if and .sidecarExample.enabled (eq .sidecar.auth "serviceAccount") (not (or .sidecar.namespaceSelector (has .names.namespace .sidecar.namespaces))) -}}
    {{- fail "sidecarExample.enabled needs the release's namespace in sidecar.namespaces" -}}
  {{- end -}}
  {{- range $account, $prefixes := .sidecar.keys -}}
    {{- if and $prefixes (not (and $.login (or $.sidecar.namespaceSelector (has (dir $account) $.sidecar.namespaces)))) -}}
      {{- fail (printf "sidecar.keys: %s needs its namespace in sidecar.namespaces, and inject.enabled or sidecar.auth=serviceAccount" $account) -}}
    {{- end -}}
  {{- end -}}
  {{- if and .tls.clientAuth (not .tls.enabled) }}{{ fail "tls.clientAuth needs tls.enabled" }}{{ end -}}
  {{- if ne (mod .replicas 2) 1 -}}
    {{- fail (printf "replicas must be odd, not %d: an even number of voters survives no more failures than one voter fewer" .replicas) -}}
  {{- end -}}
  {{- if gt (len .names.full) 52 -}}
    {{- fail (printf "%s is longer than the 52 characters of a StatefulSet's name: set fullnameOverride" .names.full) -}}
  {{- end -}}
  {{- if and .tokens.edgeSecret (not .tokens.serverSecret) -}}
    {{- fail "tokens.edgeSecret needs tokens.serverSecret: a generated server token would be of another cluster" -}}
  {{- end -}}
  {{- if and .tls.enabled (not .tls.existingSecret) -}}
    {{- fail "tls.enabled needs tls.existingSecret, a Secret with tls.crt, tls.key and ca.crt" -}}
  {{- end -}}
  {{- if and .restore.enabled (not (or .restore.existingClaim .backup.existingClaim .backup.enabled)) -}}
    {{- fail "restore.enabled needs restore.existingClaim, the claim with the backups" -}}
  {{- end -}}
  {{- if and .prefix .root.generated -}}
    {{- fail "auth.rbac.create needs auth.rbac.rootPassword here: APISIX does not read a generated password" -}}
  {{- end -}}
{{- end -}}
{{- end -}}
