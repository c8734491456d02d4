{{- $v := include "remora.values" . | fromJson }}
{{- if $v.inject.enabled }}
{{- $name := printf "%s.%s.warnings" $v.names.full $v.names.namespace }}
{{- $metadata := include "remora.metadata" (dict "v" $v "name" $name "clusterScoped" true) }}
{{- $triggers := include "remora.injectAnnotations" . }}
{{- $known := concat (fromJsonArray $triggers) (list "remora.io/image") (include "remora.resourceAnnotations" . | fromJsonArray) }}
# Warns of a pod that asks for a sidecar and gets none. Only a controller would see the warnings about
# its pods, so workloads are checked too.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
{{ $metadata }}
spec:
  failurePolicy: Ignore
  matchConstraints:
    resourceRules:
      - { apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [pods] }
      - { apiGroups: [apps], apiVersions: [v1], operations: [CREATE, UPDATE], resources: [deployments, statefulsets, daemonsets] }
      - { apiGroups: [batch], apiVersions: [v1], operations: [CREATE, UPDATE], resources: [jobs, cronjobs] }
  variables:
    - name: pod
      expression: dyn(object).spec.?jobTemplate.orValue(dyn(object)).spec.?template.orValue(dyn(object))
    # The chart itself sets remora.io/readiness, so a copy of a pod has it.
    - name: keys
      expression: variables.pod.?metadata.?annotations.orValue({}).filter(key, key.matches("(?i)^remora([.][a-z]+)?/") && key != "remora.io/readiness")
    - name: unknown
      expression: variables.keys.filter(key, !(key in {{ toJson $known }}))
    - name: asks
      expression: variables.keys.exists(key, key in {{ $triggers }})
    - name: has_agent
      expression: (variables.pod.spec.containers + variables.pod.spec.?initContainers.orValue([])).exists(c, c.name == "remora")
  validations:
    - expression: size(variables.unknown) == 0
      messageExpression: |
        "Remora ignores the unknown annotation " + string(variables.unknown[0]) + ": expected one of {{ join ", " $known }}"
    - expression: |
        !variables.asks || variables.has_agent || {{ include "remora.isSidecarNamespace" $v }}
      {{- with $v.sidecar.namespaceSelector }}
      message: {{ printf "this release of Remora injects no sidecar: the namespace does not match sidecar.namespaceSelector, %s" (toJson .) | quote }}
      {{- else }}
      message: "this release of Remora injects no sidecar: the namespace is not in sidecar.namespaces"
      {{- end }}
    - expression: |
        variables.asks || variables.has_agent ||
        size(variables.keys) == 0 && !object.metadata.?annotations.orValue({}).exists(key, key in {{ $triggers }})
      message: "Remora injects no sidecar: the pod or its template needs one of the annotations {{ fromJsonArray $triggers | join ", " }}"
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
{{ $metadata }}
spec: { policyName: {{ quote $name }}, validationActions: [Warn] }
{{- end }}
