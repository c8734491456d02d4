{{- $v := include "remora.values" . | fromJson }}
{{- if and $v.servers.enabled $v.sidecar.namespaceSelector }}
{{- $name := printf "%s.%s.join" $v.names.full $v.names.namespace }}
{{- $metadata := include "remora.metadata" (dict "v" $v "name" $name "clusterScoped" true "annotations" (dict "helm.sh/resource-policy" "keep")) }}
# A JWT lacks the labels of its namespace. So the servers admit every namespace, and Kubernetes issues the JWTs only in
# the selected ones. The servers' rule outlasts a rollback or a reinstallation, and so must this policy.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
{{ $metadata }}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules: [{ apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [serviceaccounts/token] }]
  matchConditions:
    - name: for-remora
      expression: has(object.spec.audiences) && object.spec.audiences != null && "remora-join" in object.spec.audiences
  validations:
    - expression: {{ include "remora.isSidecarNamespace" $v | quote }}
      reason: Forbidden
      message: {{ printf "only namespaces that match sidecar.namespaceSelector may join Remora: %s. If the release no longer has a selector, delete this policy and its binding" (toJson $v.sidecar.namespaceSelector) | quote }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
{{ $metadata }}
spec: { policyName: {{ quote $name }}, validationActions: [Deny] }
{{- end }}
