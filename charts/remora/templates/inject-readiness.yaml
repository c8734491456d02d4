{{- $v := include "remora.values" . | fromJson }}
{{- if $v.inject.enabled }}
{{- $version := include "remora.mutatingPolicyVersion" . }}
{{- $name := printf "%s.%s.readiness" $v.names.full $v.names.namespace }}
{{- $metadata := include "remora.metadata" (dict "v" $v "name" $name "clusterScoped" true "annotations" (dict "helm.sh/resource-policy" "keep")) }}
# Writes a pod's readiness to an annotation, as a part of each update of the pod. The sidecar reads it from a
# downwardAPI volume, which can hold annotations but not the status. So the sidecar needs no access to the API server.
# It is kept, because pods outlast an uninstallation or a rollback, and their health would no longer change.
apiVersion: {{ $version }}
kind: MutatingAdmissionPolicy
{{ $metadata }}
spec:
  reinvocationPolicy: IfNeeded
  # An error must never hold up a kubelet.
  failurePolicy: Ignore
  matchConstraints:
    namespaceSelector: {{ include "remora.sidecarNamespaces" $v }}
    resourceRules: [{ apiGroups: [""], apiVersions: [v1], operations: [UPDATE], resources: [pods, pods/status] }]
  matchConditions:
    - name: with-volume
      expression: object.spec.?volumes.orValue([]).exists(volume, volume.name == "remora-readiness")
  variables:
    # Other updates could remove the annotation, or bring back an old one. The API server ignores their status.
    - name: pod
      expression: 'request.?subResource.orValue("") == "status" ? object : oldObject'
    # The kubelet's rule for the condition Ready, but without the agent, whose restart must not fail the app's check.
    # As in that rule, other init containers count only if they are sidecars: no container starts before the rest have completed.
    - name: containers
      expression: |
        object.spec.containers.map(c, c.name) +
        object.spec.?initContainers.orValue([]).filter(c, c.?restartPolicy.orValue("") == "Always" && c.name != "remora").map(c, c.name)
    - name: ready_containers
      expression: |
        (variables.pod.status.?containerStatuses.orValue([]) + variables.pod.status.?initContainerStatuses.orValue([])).filter(status, status.ready).map(status, status.name)
    - name: true_conditions
      expression: variables.pod.status.?conditions.orValue([]).filter(condition, condition.status == "True").map(condition, condition.type)
    - name: unready
      expression: |
        variables.containers.filter(name, !(name in variables.ready_containers)) +
        object.spec.?readinessGates.orValue([]).map(gate, gate.conditionType).filter(name, !(name in variables.true_conditions))
  mutations:
    - patchType: JSONPatch
      jsonPatch:
        expression: |
          (has(object.metadata.annotations) ? [] : [JSONPatch{op: "add", path: "/metadata/annotations", value: {}}]) +
          [JSONPatch{op: "add", path: "/metadata/annotations/remora.io~1readiness",
            value: size(variables.unready) == 0 ? "ready" : "not ready: " + variables.unready.join(", ")}]
---
apiVersion: {{ $version }}
kind: MutatingAdmissionPolicyBinding
{{ $metadata }}
spec: { policyName: {{ quote $name }} }
{{- end }}
