{{/* The selector of the servers. It is immutable, and no other pod may match it. */}}
{{- define "remora.selector" -}}
app.kubernetes.io/name: {{ .names.app | quote }}
app.kubernetes.io/instance: {{ .names.release | quote }}
{{- end -}}

{{/*
An object's metadata. Takes `v` and `name`, and optionally `labels`, `annotations`, `namespace` or
`clusterScoped`, and `hook` (Helm's events) with `weight`. A `lasting` hook stays after it has run.
*/}}
{{- define "remora.metadata" -}}
{{- $own := include "remora.selector" .v | fromYaml -}}
{{- $_ := set $own "app.kubernetes.io/managed-by" "Helm" -}}
{{- $_ := set $own "helm.sh/chart" .v.names.chart -}}
{{- $annotations := merge dict (.annotations | default dict) (.v.commonAnnotations | default dict) -}}
{{- if .hook -}}
  {{- $_ := set $annotations "helm.sh/hook" .hook -}}
  {{- $_ := set $annotations "helm.sh/hook-weight" (.weight | default 0) -}}
  {{- /* A failed Job stays, for its log. */ -}}
  {{- $_ := set $annotations "helm.sh/hook-delete-policy" (empty .lasting | ternary "before-hook-creation,hook-succeeded" "before-hook-creation") -}}
{{- end -}}
metadata:
  name: {{ .name | quote }}
  {{- if not .clusterScoped }}
  namespace: {{ .namespace | default .v.names.namespace | quote }}
  {{- end }}
  labels: {{- include "remora.strings" (list $own .labels .v.commonLabels) | nindent 4 }}
  {{- with $annotations }}
  annotations: {{- include "remora.strings" (list .) | nindent 4 }}
  {{- end }}
{{- end -}}

{{/* Merges a list of maps, of which the first wins, into one with quoted values: --set makes numbers. */}}
{{- define "remora.strings" -}}
{{- $merged := dict -}}
{{- range reverse . -}}
  {{- range $key, $value := . -}}
    {{- if not (kindIs "invalid" $value) -}}
      {{- $_ := set $merged $key (include "remora.string" $value) -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- toYaml $merged -}}
{{- end -}}

{{/* A scalar as text. toString would write a large number with an exponent. */}}
{{- define "remora.string" -}}
{{- if kindIs "string" . }}{{ . }}{{ else }}{{ toJson . }}{{ end -}}
{{- end -}}

{{/* A Role or ClusterRole with `rules`, bound to `account`. Also takes the arguments of `remora.metadata`. */}}
{{- define "remora.role" -}}
{{- $kind := empty .clusterScoped | ternary "Role" "ClusterRole" -}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ $kind }}
{{ include "remora.metadata" (set . "weight" -20) }}
rules: {{ toJson .rules }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ $kind }}Binding
{{ include "remora.metadata" (set . "weight" -15) }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: {{ $kind }}, name: {{ .name }} }
subjects:
  - { kind: ServiceAccount, name: {{ .account }}, namespace: {{ quote .v.names.namespace }} }
{{- end -}}
