{{- /* A value as a literal of CEL, whose maps and lists must otherwise have a single type. */}}
{{- define "remora.cel" -}}
dyn(
  {{- if kindIs "map" . }}{ {{ range $key, $value := . }}{{ toJson $key }}: {{ include "remora.cel" $value }}, {{ end }}}
  {{- else if kindIs "slice" . }}[{{ range . }}{{ include "remora.cel" . }}, {{ end }}]
  {{- else }}{{ toJson . }}{{ end -}}
)
{{- end }}

{{- define "remora.mutatingPolicyVersion" -}}
{{- $version := "" }}
{{- range list "admissionregistration.k8s.io/v1beta1" "admissionregistration.k8s.io/v1" }}
  {{- if $.Capabilities.APIVersions.Has (printf "%s/MutatingAdmissionPolicy" .) }}{{ $version = . }}{{ end }}
{{- end }}
{{- if not $version }}
  {{- fail "inject.enabled needs the API MutatingAdmissionPolicy: Kubernetes 1.36, or 1.34 with its feature gate and beta API. Without it, use the template remora.sidecar with sidecar.auth=serviceAccount. For `helm template`, add --api-versions admissionregistration.k8s.io/v1/MutatingAdmissionPolicy" }}
{{- end }}
{{- $version }}
{{- end }}

{{- define "remora.annotatedPods" -}}
failurePolicy: Fail
matchConstraints:
  namespaceSelector: {{ include "remora.sidecarNamespaces" . }}
  resourceRules: [{ apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [pods] }]
matchConditions:
  - name: annotated
    expression: object.metadata.?annotations.orValue({}).exists(key, key in {{ include "remora.injectAnnotations" . }})
{{- end }}

{{- $v := include "remora.values" . | fromJson }}
{{- if $v.inject.enabled }}
{{- $version := include "remora.mutatingPolicyVersion" . }}
{{- $name := printf "%s.%s" $v.names.full $v.names.namespace }}
{{- $metadata := include "remora.metadata" (dict "v" $v "name" $name "clusterScoped" true) }}
{{- /* The agent reads the annotations itself, so the policy parses nothing. */}}
{{- $env := list }}
{{- range $variable, $key := dict "REMORA_SERVICES" "services" "REMORA_UPSTREAMS" "upstreams" "REMORA_CONFIG_YAML" "config" }}
  {{- $env = append $env (dict "name" $variable "valueFrom" (dict "fieldRef" (dict "fieldPath" (printf "metadata.annotations['remora.io/%s']" $key)))) }}
{{- end }}
{{- $env = append $env (dict "name" "POD_IP" "valueFrom" (dict "fieldRef" (dict "fieldPath" "status.podIP"))) }}
{{- $_ := set $v.sidecar "auth" "serviceAccount" }}
{{- $agent := include "remora.edge" (dict "v" $v "image" $v.sidecar.image "env" $env) | fromYamlArray | first }}
{{- $wait := include "remora.wait" (dict "v" $v "image" $v.sidecar.image) | fromYamlArray | first }}
apiVersion: {{ $version }}
kind: MutatingAdmissionPolicy
{{ $metadata }}
spec:
  reinvocationPolicy: IfNeeded
  {{- include "remora.annotatedPods" $v | nindent 2 }}
    - name: without-agent
      expression: '!object.spec.?initContainers.orValue([]).exists(c, c.name == "remora") && !object.spec.containers.exists(c, c.name == "remora")'
  variables:
    {{- include "remora.resourceVariables" $v | nindent 4 }}
    {{- include "remora.containersVariable" . | nindent 4 }}
    - name: image
      expression: object.metadata.annotations[?"remora.io/image"].orValue("")
    # Otherwise a running pod is always ready, and a TCP check of the port is the better test.
    - name: has_readiness
      expression: |
        variables.containers.exists(c, has(c.readinessProbe) || has(c.startupProbe)) || size(object.spec.?readinessGates.orValue([])) > 0
    # Names must be unique in a pod. There is one more candidate than there are names that could be in the way.
    - name: taken_names
      expression: variables.containers.map(c, string(c.name)).filter(name, name.startsWith("remora-wait"))
    - name: wait_name
      expression: |
        (["remora-wait"] + variables.taken_names.transformList(i, name, "remora-wait-" + string(i + 2))).filter(name, !(name in variables.taken_names))[0]
  # One JSONPatch: an ApplyConfiguration cannot set `args`, and an empty list is lost between two patches.
  mutations:
    - patchType: JSONPatch
      jsonPatch:
        expression: |
          {{- range list "initContainers" "volumes" }}
          (size(object.spec.?{{ . }}.orValue([])) > 0 ? [] : [JSONPatch{op: "add", path: "/spec/{{ . }}", value: []}]) +
          {{- end }}
          {{- range include "remora.sidecarVolumes" . | fromYamlArray }}
          (object.spec.?volumes.orValue([]).exists(volume, volume.name == {{ quote .name }}) ? [] :
            [JSONPatch{op: "add", path: "/spec/volumes/-", value: {{ include "remora.cel" . }}}]) +
          {{- end }}
          {{- $mount := dict "name" "remora-files" "mountPath" "/run/remora" | toJson }}
          {{- range list "initContainers" "containers" }}
          object.spec.?{{ . }}.orValue([]).transformList(i, c,
            !c.?volumeMounts.orValue([]).exists(mount, mount.name == "remora-files" || mount.mountPath == "/run/remora"), size(c.?volumeMounts.orValue([])) > 0
            ? JSONPatch{op: "add", path: "/spec/{{ . }}/" + string(i) + "/volumeMounts/-", value: {{ $mount }}}
            : JSONPatch{op: "add", path: "/spec/{{ . }}/" + string(i) + "/volumeMounts", value: [{{ $mount }}]}) +
          {{- end }}
          // The app serves until its clients have seen its removal. Kubernetes rejects a sleep beyond the grace period.
          object.spec.containers.transformList(i, c, !c.?lifecycle.?preStop.hasValue() && object.spec.terminationGracePeriodSeconds > 5, has(c.lifecycle)
            ? JSONPatch{op: "add", path: "/spec/containers/" + string(i) + "/lifecycle/preStop", value: {"sleep": {"seconds": 5}}}
            : JSONPatch{op: "add", path: "/spec/containers/" + string(i) + "/lifecycle", value: {"preStop": {"sleep": {"seconds": 5}}}}) +
          // The sleep counts towards the grace period, which the app may need for its own shutdown.
          (object.spec.containers.all(c, c.?lifecycle.?preStop.hasValue()) || object.spec.terminationGracePeriodSeconds <= 5 ? [] :
            [JSONPatch{op: "add", path: "/spec/terminationGracePeriodSeconds", value: object.spec.terminationGracePeriodSeconds + 5}]) +
          // First, so that the other init containers have files and upstreams.
          [JSONPatch{op: "add", path: "/spec/initContainers/0", value: {{ include "remora.cel" $agent }}}] +
          [JSONPatch{op: "add", path: "/spec/initContainers/0/env/-", value: {"name": "REMORA_CONTAINERS", "value": variables.containers_json}}] +
          {{- $item := dict "path" "readiness" "fieldRef" (dict "fieldPath" "metadata.annotations['remora.io/readiness']") }}
          {{- $volume := dict "name" "remora-readiness" "downwardAPI" (dict "items" (list $item)) }}
          {{- $readinessMount := dict "name" $volume.name "mountPath" "/run/remora-readiness" "readOnly" true }}
          // The policy of inject-readiness.yaml maintains the annotation. A manifest copied from a pod may have a stale one.
          (!variables.has_readiness ? [] : [
            JSONPatch{op: "add", path: "/metadata/annotations/remora.io~1readiness", value: "not ready: no status yet"},
            JSONPatch{op: "add", path: "/spec/initContainers/0/volumeMounts/-", value: {{ include "remora.cel" $readinessMount }}},
            JSONPatch{op: "add", path: "/spec/initContainers/0/env/-", value: {"name": "REMORA_READINESS_FILE", "value": "{{ $readinessMount.mountPath }}/{{ $item.path }}"}}]) +
          (!variables.has_readiness || object.spec.?volumes.orValue([]).exists(volume, volume.name == {{ quote $volume.name }}) ? [] :
            [JSONPatch{op: "add", path: "/spec/volumes/-", value: {{ include "remora.cel" $volume }}}]) +
          (variables.image == "" ? [] : [JSONPatch{op: "add", path: "/spec/initContainers/0/image", value: variables.image}]) +
          {{- include "remora.resourcePatches" $v | trim | nindent 10 }}
          // The agent has the pod's user, unless that is root.
          (object.spec.?securityContext.?runAsUser.orValue(1) != 0 ? [] :
            [JSONPatch{op: "add", path: "/spec/initContainers/0/securityContext/runAsUser", value: 65534}]) +
          // The container that waits for the agent takes over what was adapted to this pod.
          [JSONPatch{op: "add", path: "/spec/initContainers/1", value: {{ include "remora.cel" $wait }}}] +
          [JSONPatch{op: "add", path: "/spec/initContainers/1/name", value: variables.wait_name}] +
          {{- range list "image" "resources" "securityContext" }}
          [JSONPatch{op: "copy", from: "/spec/initContainers/0/{{ . }}", path: "/spec/initContainers/1/{{ . }}"}] +
          {{- end }}
          {{- $evictable := "cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes" }}
          [JSONPatch{op: "add", path: "/metadata/annotations/{{ replace "/" "~1" $evictable }}",
            value: object.metadata.annotations[?{{ quote $evictable }}].optMap(own, own + ",").orValue("") + "remora-tmp"}]
---
apiVersion: {{ $version }}
kind: MutatingAdmissionPolicyBinding
{{ $metadata }}
spec: { policyName: {{ quote $name }} }
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
{{ $metadata }}
spec:
  {{- include "remora.annotatedPods" $v | nindent 2 }}
  validations:
    - expression: "!object.spec.?hostNetwork.orValue(false)"
      message: "Remora injects no sidecar into a pod with hostNetwork: the whole node would share its ports"
    {{- range include "remora.resourceAnnotations" . | fromJsonArray }}
    - expression: isQuantity(object.metadata.annotations[?{{ quote . }}].orValue("0"))
      message: the annotation {{ . }} must be a quantity, such as {{ contains "cpu" . | ternary "100m" "64Mi" }}
    {{- end }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
{{ $metadata }}
spec: { policyName: {{ quote $name }}, validationActions: [Deny] }
{{- if $v.servers.enabled }}
{{- $name = printf "%s.root" $name }}
{{- $metadata = include "remora.metadata" (dict "v" $v "name" $name "clusterScoped" true "annotations" (dict "helm.sh/resource-policy" "keep")) }}
---
# Replaces a sidecar's reference to the root ConfigMap with the value, so that a new namespace needs no copy of it.
# If this fails, the reference stays, and the pod waits for a copy. Other pods are never held up.
# It is kept, because an API server stops watching ConfigMaps for good once no binding has one as its parameter:
# https://github.com/kubernetes/kubernetes/issues/130887
apiVersion: {{ $version }}
kind: MutatingAdmissionPolicy
{{ $metadata }}
spec:
  # Policies run in no fixed order. Without matchConditions, this one runs again after the injection.
  reinvocationPolicy: IfNeeded
  failurePolicy: Ignore
  paramKind: { apiVersion: v1, kind: ConfigMap }
  matchConstraints:
    namespaceSelector: {{ include "remora.sidecarNamespaces" $v }}
    resourceRules: [{ apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [pods] }]
  mutations:
    - patchType: JSONPatch
      jsonPatch:
        expression: |
          object.spec.?initContainers.orValue([]).transformList(i, c, c.name == "remora",
            c.?env.orValue([]).transformList(j, variable, variable.?valueFrom.?configMapKeyRef.?name.orValue("") == {{ quote $v.names.root }} && variable.name == "LOGIN_ROOT",
              JSONPatch{op: "replace", path: "/spec/initContainers/" + string(i) + "/env/" + string(j), value: {"name": "LOGIN_ROOT", "value": string(params.data.root)}})
          )[?0].orValue([])
---
apiVersion: {{ $version }}
kind: MutatingAdmissionPolicyBinding
{{ $metadata }}
spec:
  policyName: {{ quote $name }}
  paramRef: { name: {{ quote $v.names.root }}, namespace: {{ quote $v.names.namespace }}, parameterNotFoundAction: Allow }
{{- end }}
{{- end }}
