{{/*
An agent as a native sidecar, and a container that waits for it: two entries of a pod's `initContainers`. Takes a dict:

  remora        this chart's scope, which is `.Subcharts.remora` in a parent chart
  services      list of NAME:PORT[/PATH]
  upstreams     list of SERVICE:PORT[/PROTOCOL]
  templates     list of SOURCE:FILE[:COMMAND]
  args, env, volumeMounts   lists that are added to the agent's. Both containers get the last two
  volumes       true if the pod has `remora.sidecarVolumes`, which sidecar.auth=serviceAccount requires

The app starts once the agent has joined. The agent's API listens on loopback only.
*/}}
{{- define "remora.sidecar" -}}
{{- range $key, $_ := omit . "remora" "services" "upstreams" "templates" "args" "env" "volumeMounts" "volumes" -}}
  {{- fail (printf "remora.sidecar: unknown argument %s" $key) -}}
{{- end -}}
{{- $v := include "remora.values" (required "remora.sidecar: pass \"remora\" .Subcharts.remora" .remora) | fromJson -}}
{{- $arguments := merge (dict "v" $v "image" $v.sidecar.image) (omit . "remora") -}}
{{ include "remora.edge" $arguments }}
{{ include "remora.wait" $arguments }}
{{- end -}}

{{/* The entries of a pod's `volumes` for `remora.sidecar`. The app may mount remora-files too. */}}
{{- define "remora.sidecarVolumes" -}}
- { name: remora-files, emptyDir: { medium: Memory } }
- { name: remora-tmp, emptyDir: {} }
- name: remora-login
  projected:
    sources: [{ serviceAccountToken: { audience: remora-join, expirationSeconds: 600, path: token } }]
{{- end -}}

{{/* The annotations by which a pod asks for a sidecar. */}}
{{- define "remora.injectAnnotations" -}}
["remora.io/services", "remora.io/upstreams", "remora.io/config"]
{{- end -}}

{{/*
The agent's container. Takes the arguments of `remora.sidecar`, with the values as `v`, an `image`, and optionally a `node`.
It has no probes: Kubernetes counts a sidecar's probes towards the pod's readiness, also after a restart of the kubelet.
*/}}
{{- define "remora.edge" -}}
{{- $v := .v -}}
{{- $login := eq $v.sidecar.auth "serviceAccount" -}}
{{- if not (or $v.servers.enabled (and $v.sidecar.join ($login | ternary (or $v.sidecar.root $v.sidecar.rootConfigMap) $v.tokens.edgeSecret))) -}}
  {{- fail (printf "remora.sidecar: with servers.enabled=false, set sidecar.join and %s" ($login | ternary "sidecar.root or sidecar.rootConfigMap" "tokens.edgeSecret")) -}}
{{- end -}}
{{- /* The full name also works in other namespaces, and in a pod with its own dnsConfig. */ -}}
{{- $join := $v.sidecar.join | default (printf "%s.%s.svc.%s:8300" $v.names.peers $v.names.namespace $v.clusterDomain) -}}
{{- $args := list "agent" "--sidecar" (printf "--node=%s" (.node | default "$(POD_NAME).$(POD_NAMESPACE)")) (printf "--join=%s" $join) -}}
{{- if $v.separateNamespaces }}{{ $args = append $args "--namespace=$(POD_NAMESPACE)" }}{{ end -}}
{{- $mounts := .volumeMounts | default list -}}
{{- $env := .env | default list -}}
{{- if or .volumes $login -}}
  {{- /* For remora-wait and `kubectl exec`. The app cannot reach it, because it does not share /tmp. */ -}}
  {{- $args = append $args "--control-socket=/tmp/control.sock" -}}
  {{- $env = prepend $env (include "remora.controlSocketVariable" . | fromYaml) -}}
  {{- $mounts = concat $mounts (list (dict "name" "remora-files" "mountPath" "/run/remora") (dict "name" "remora-tmp" "mountPath" "/tmp")) -}}
{{- end -}}
{{- if $login -}}
  {{- $args = concat $args (list "--login-method=remora-sidecars" "--login-jwt-file=/run/remora-login/token" "--login-root=$(LOGIN_ROOT)") -}}
  {{- $mounts = append $mounts (dict "name" "remora-login" "mountPath" "/run/remora-login" "readOnly" true) -}}
{{- end -}}
{{- range .services }}{{ $args = append $args (printf "--service=%s" .) }}{{ end -}}
{{- range .upstreams }}{{ $args = append $args (printf "--upstream=%s" .) }}{{ end -}}
{{- range .templates }}{{ $args = append $args (printf "--template=%s" .) }}{{ end -}}
{{- /* The pod is the caller's, so the container has to pass `restricted` on its own. */ -}}
{{- $security := merge (include "remora.containerSecurityContext" $v | fromJson) (pick (include "remora.podSecurityContext" $v | fromJson) "runAsNonRoot" "seccompProfile") -}}
- name: remora
  image: {{ include "remora.image" .image | quote }}
  imagePullPolicy: {{ .image.pullPolicy }}
  restartPolicy: Always
  args: {{ concat $args (.args | default list) | toJson }}
  env:
    - { name: POD_NAME, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
    - { name: POD_NAMESPACE, valueFrom: { fieldRef: { fieldPath: metadata.namespace } } }
    {{- if $v.separateNamespaces }}
    {{- /* For `remora render` in `kubectl exec`. The agent has the flag, which an older image rejects instead of ignoring it. */}}
    - { name: REMORA_NAMESPACE, value: $(POD_NAMESPACE) }
    {{- end }}
    {{- if and $login $v.sidecar.root }}
    - { name: LOGIN_ROOT, value: {{ quote $v.sidecar.root }} }
    {{- else if $login }}
    - { name: LOGIN_ROOT, valueFrom: { configMapKeyRef: { name: {{ quote $v.names.root }}, key: root } } }
    {{- else }}
    - { name: REMORA_JOIN_TOKEN, valueFrom: { secretKeyRef: { name: {{ quote $v.names.edgeSecret }}, key: token } } }
    {{- end }}
    {{- range $env }}
    - {{ toJson . }}
    {{- end }}
  lifecycle: { preStop: { exec: { command: [/remora, drain] } } }
  resources: {{ toJson $v.sidecar.resources }}
  securityContext: {{ toJson $security }}
  {{- with $mounts }}
  volumeMounts: {{ toJson . }}
  {{- end }}
{{- end -}}

{{/*
The init container that holds the app back until the agent has joined and written its files. Takes the arguments of `remora.edge`.
Unlike a startup probe, it runs once for each pod, so a later restart of the agent does not wait for the servers.
*/}}
{{- define "remora.wait" -}}
{{- $agent := include "remora.edge" . | fromYamlArray | first -}}
{{- /* Not the variables for joining: a namespace may lack LOGIN_ROOT's ConfigMap, and a policy replaces only the agent's reference to it. */ -}}
{{- $env := .env | default list -}}
{{- if or .volumes (eq .v.sidecar.auth "serviceAccount") }}{{ $env = prepend $env (include "remora.controlSocketVariable" . | fromYaml) }}{{ end -}}
- name: remora-wait
  args: [ready, --wait=24h]
  {{- with $env }}
  env: {{ toJson . }}
  {{- end }}
  {{- /* With the agent's resources, the pod keeps its QoS class. With its user, the control socket can be opened. */}}
  {{- range $key, $value := pick $agent "image" "imagePullPolicy" "resources" "securityContext" "volumeMounts" }}
  {{ $key }}: {{ toJson $value }}
  {{- end }}
{{- end -}}

{{- define "remora.controlSocketVariable" -}}
{ name: REMORA_HTTP_ADDR, value: "unix:/tmp/control.sock" }
{{- end -}}
