{{/* The label selector of the namespaces whose service accounts may join. */}}
{{- define "remora.sidecarNamespaces" -}}
{{- $expressions := list (dict "key" "kubernetes.io/metadata.name" "operator" "In" "values" .sidecar.namespaces) -}}
{{- with .sidecar.namespaceSelector -}}
  {{- $expressions = list (dict "key" "kubernetes.io/metadata.name" "operator" "NotIn" "values" (list "kube-system")) -}}
  {{- $expressions = concat $expressions (.matchExpressions | default list) -}}
  {{- range $key, $value := include "remora.strings" (list .matchLabels) | fromYaml -}}
    {{- $expressions = append $expressions (dict "key" $key "operator" "In" "values" (list $value)) -}}
  {{- end -}}
{{- end -}}
{{- dict "matchExpressions" $expressions | toJson -}}
{{- end -}}

{{/* The same in CEL, for the policies that act on all other namespaces: a selector cannot be negated. */}}
{{- define "remora.isSidecarNamespace" -}}
{{- $terms := list -}}
{{- range (include "remora.sidecarNamespaces" . | fromJson).matchExpressions -}}
  {{- $term := printf "%q in namespaceObject.metadata.labels" .key -}}
  {{- if has .operator (list "In" "NotIn") -}}
    {{- $term = printf "%s && namespaceObject.metadata.labels[%q] in %s" $term .key (.values | default list | toJson) -}}
  {{- end -}}
  {{- $terms = append $terms (printf "%s(%s)" (has .operator (list "In" "Exists") | ternary "" "!") $term) -}}
{{- end -}}
{{- join " && " $terms -}}
{{- end -}}

{{/*
Whether objects can be created in the namespace of this name: "present", "absent", or "unknown" without a cluster.
An installer with rights in that namespace alone may read it. Only one who may read all gets to the second lookup.
*/}}
{{- define "remora.namespaceState" -}}
{{- with lookup "v1" "Namespace" "" . -}}
  {{- eq .status.phase "Active" | ternary "present" "absent" -}}
{{- else -}}
  {{- lookup "v1" "Namespace" "" "default" | empty | ternary "unknown" "absent" -}}
{{- end -}}
{{- end -}}
