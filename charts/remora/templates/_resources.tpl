{{/* The annotations that set an injected sidecar's resources. */}}
{{- define "remora.resourceAnnotations" -}}
["remora.io/cpu-request", "remora.io/cpu-limit", "remora.io/memory-request", "remora.io/memory-limit"]
{{- end -}}

{{/*
The injection policy's variables. `cpu_requests`, `cpu_limits`, `memory_requests` and `memory_limits` are the
sidecar's quantities, or empty. They follow the annotations, and otherwise keep the pod's QoS class.
*/}}
{{- define "remora.resourceVariables" -}}
- name: containers
  expression: dyn(object.spec.containers) + dyn(object.spec.?initContainers.orValue([]))
{{- /* With resources of the whole pod, those decide the class, and the sidecar shares them. */}}
- name: unsized
  expression: |
    size(dyn(object.spec).?resources.orValue({})) > 0 || variables.containers.all(c, ["cpu", "memory"].all(name,
      ["requests", "limits"].all(kind, string(c.?resources[?kind][?name].orValue("0")) == "0")))
- name: guaranteed
  expression: |
    !variables.unsized && variables.containers.all(c, ["cpu", "memory"].all(name,
      string(c.?resources.?limits[?name].orValue("0")) != "0" &&
      quantity(string(c.resources.limits[name])) == quantity(string(c.resources.?requests[?name].orValue("0")))))
{{- /* A Guaranteed pod needs limits even if the values have none. The small default request would throttle the agent. */}}
{{- range $name, $fallback := dict "cpu" "250m" "memory" "256Mi" }}
{{- $resources := $.sidecar.resources | default dict }}
{{- $defaultRequest := get ($resources.requests | default dict) $name | default "" | include "remora.string" }}
{{- $defaultLimit := get ($resources.limits | default dict) $name | default "" | include "remora.string" }}
{{- $request := printf "variables.%s_request_annotation" $name }}
{{- $limit := printf "variables.%s_limit_annotation" $name }}
{{- range list "request" "limit" }}
{{- /* The validating policy reports a malformed one. */}}
- name: {{ $name }}_{{ . }}_annotation
  expression: |
    object.metadata.annotations[?"remora.io/{{ $name }}-{{ . }}"].optMap(text, isQuantity(text) ? text : "").orValue("")
{{- end }}
- name: {{ $name }}_limits
  expression: |
    {{ $limit }} != "" || variables.unsized ? {{ $limit }} :
    {{ $request }} != "" && variables.guaranteed ? {{ $request }} :
    {{- if $defaultLimit }}
    {{ $request }} != "" && quantity({{ $request }}).isGreaterThan(quantity({{ quote $defaultLimit }})) ? {{ $request }} :
    {{ quote $defaultLimit }}
    {{- else }}
    !variables.guaranteed ? "" :
    quantity({{ $defaultRequest | default "0" | quote }}).isGreaterThan(quantity({{ quote $fallback }})) ? {{ quote $defaultRequest }} : {{ quote $fallback }}
    {{- end }}
- name: {{ $name }}_requests
  expression: |
    {{ $request }} != "" || variables.unsized ? {{ $request }} :
    variables.guaranteed ? variables.{{ $name }}_limits :
    {{ $limit }} != "" && quantity({{ $limit }}).isLessThan(quantity({{ $defaultRequest | default "0" | quote }})) ? {{ $limit }} :
    {{ quote $defaultRequest }}
{{- end }}
{{- end -}}

{{/* The patches that apply those variables to the first init container, each followed by `+`. Other resources stay. */}}
{{- define "remora.resourcePatches" -}}
{{- range $kind := list "requests" "limits" }}
{{- $path := printf "/spec/initContainers/0/resources/%s" $kind }}
{{- $others := omit (get ($.sidecar.resources | default dict) $kind | default dict) "cpu" "memory" }}
[JSONPatch{op: "add", path: "{{ $path }}", value: {{ include "remora.cel" $others }}}] +
{{- range list "cpu" "memory" }}
(variables.{{ . }}_{{ $kind }} == "" ? [] : [JSONPatch{op: "add", path: "{{ $path }}/{{ . }}", value: variables.{{ . }}_{{ $kind }}}]) +
{{- end }}
{{- end }}
{{- end -}}
