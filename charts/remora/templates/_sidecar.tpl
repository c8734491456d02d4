{{/*
An agent as a native sidecar: one entry of a pod's `initContainers`. Takes a dict:

  remora        this chart's scope, which is `.Subcharts.remora` in a parent chart
  services      list of NAME:PORT[/PATH]
  upstreams     list of SERVICE:PORT[/PROTOCOL]
  templates     list of SOURCE:FILE[:COMMAND]
  args, env, volumeMounts   lists that are added to the container's
  volumes       true if the pod has `remora.sidecarVolumes`, which sidecar.auth=serviceAccount requires

The app starts once the agent has joined. The agent's API listens on loopback only.
*/}}
{{- define "remora.sidecar" -}}
{{- range $key, $_ := omit . "remora" "services" "upstreams" "templates" "args" "env" "volumeMounts" "volumes" -}}
  {{- fail (printf "remora.sidecar: unknown argument %s" $key) -}}
{{- end -}}
{{- $v := include "remora.values" (required "remora.sidecar: pass \"remora\" .Subcharts.remora" .remora) | fromJson -}}
{{- include "remora.edge" (set (omit . "remora") "v" $v) -}}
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

{{/* `remora.sidecar`, with the values as `v`, and optionally a `node`. */}}
{{- define "remora.edge" -}}
{{- $v := .v -}}
{{- $login := eq $v.sidecar.auth "serviceAccount" -}}
{{- if not (or $v.servers.enabled (and $v.sidecar.join ($login | ternary (or $v.sidecar.root $v.sidecar.rootConfigMap) $v.tokens.edgeSecret))) -}}
  {{- fail (printf "remora.sidecar: with servers.enabled=false, set sidecar.join and %s" ($login | ternary "sidecar.root or sidecar.rootConfigMap" "tokens.edgeSecret")) -}}
{{- end -}}
{{- /* The full name also works in other namespaces, and in a pod with its own dnsConfig. */ -}}
{{- $join := $v.sidecar.join | default (printf "%s.%s.svc.%s:8300" $v.names.peers $v.names.namespace $v.clusterDomain) -}}
{{- $args := list "agent" "--sidecar" (printf "--node=%s" (.node | default "$(POD_NAME).$(POD_NAMESPACE)")) (printf "--join=%s" $join) -}}
{{- $mounts := .volumeMounts | default list -}}
{{- $env := .env | default list -}}
{{- if or .volumes $login -}}
  {{- /* For `kubectl exec`. The app cannot reach it, because it does not share /tmp. */ -}}
  {{- $args = append $args "--control-socket=/tmp/control.sock" -}}
  {{- $env = prepend $env (dict "name" "REMORA_HTTP_ADDR" "value" "unix:/tmp/control.sock") -}}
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
  image: {{ include "remora.image" $v.image | quote }}
  imagePullPolicy: {{ $v.image.pullPolicy }}
  restartPolicy: Always
  args: {{ concat $args (.args | default list) | toJson }}
  env:
    - { name: POD_NAME, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
    - { name: POD_NAMESPACE, valueFrom: { fieldRef: { fieldPath: metadata.namespace } } }
    {{- if and $login $v.sidecar.root }}
    - { name: LOGIN_ROOT, value: {{ quote $v.sidecar.root }} }
    {{- else if $login }}
    - { name: LOGIN_ROOT, valueFrom: { configMapKeyRef: { name: {{ quote $v.names.root }}, key: root } } }
    {{- else }}
    - { name: REMORA_JOIN_TOKEN, valueFrom: { secretKeyRef: { name: {{ quote $v.names.edgeSecret }}, key: token } } }
    {{- end }}
    - { name: POD_UID, valueFrom: { fieldRef: { fieldPath: metadata.uid } } }
    {{- range $env }}
    - {{ toJson . }}
    {{- end }}
  {{- $tagged := $v.image }}
  {{- if kindIs "map" $tagged }}{{ $tagged = omit $tagged "digest" }}{{ end }}
  {{- if regexMatch `:v?0\.[0-2](\.[^/]*)?$` (include "remora.image" $tagged) }}
  {{- /* These releases lack the flags below. */}}
  startupProbe: { exec: { command: [/remora, ready] }, periodSeconds: 1, timeoutSeconds: 5, failureThreshold: 300 }
  {{- else }}
  {{- /* The latches outlast a restart of the container, after which the servers may be unreachable. */}}
  startupProbe: { exec: { command: [/remora, ready, --latch=/dev/shm/remora-started] }, periodSeconds: 1, timeoutSeconds: 5, failureThreshold: 300 }
  {{- /*
  An update keeps the old pods until callers find the new ones. --wait reports that at once, in spite of the long period.
  The threshold is never reached: no later trouble of the agent may take a serving pod out of its Kubernetes Services.
  */}}
  readinessProbe: { exec: { command: [/remora, ready, --instances, --wait=30s, --latch=/dev/shm/remora-ready] }, periodSeconds: 30, timeoutSeconds: 35, failureThreshold: 1000000 }
  {{- end }}
  lifecycle: { preStop: { exec: { command: [/remora, drain] } } }
  resources: {{ toJson $v.sidecar.resources }}
  securityContext: {{ toJson $security }}
  {{- with $mounts }}
  volumeMounts: {{ toJson . }}
  {{- end }}
{{- end -}}
