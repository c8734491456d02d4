{{- $v := include "remora.values" . | fromJson }}
{{- if $v.sidecarExample.enabled }}
{{- $selector := dict "app.kubernetes.io/name" (printf "%s-sidecar-example" $v.names.app) "app.kubernetes.io/instance" $v.names.release }}
# An app with an agent beside it. The agent is an init container that keeps running (a native
# sidecar): it starts before the app and is stopped after it. Both hooks run before either is
# stopped: the agent withdraws the app, which continues to serve until its clients know.
apiVersion: apps/v1
kind: Deployment
{{ include "remora.metadata" (dict "v" $v "name" (printf "%s-sidecar-example" $v.names.full)) }}
spec:
  replicas: {{ int $v.sidecarExample.replicas }}
  selector:
    matchLabels: {{- toYaml $selector | nindent 6 }}
  template:
    metadata:
      labels: {{- include "remora.strings" (list $selector $v.commonLabels) | nindent 8 }}
    spec:
      {{- if eq $v.sidecar.auth "serviceAccount" }}
      serviceAccountName: web
      {{- end }}
      automountServiceAccountToken: false
      {{- include "remora.pod" $v | nindent 6 }}
      initContainers:
        {{- include "remora.sidecar" (dict "remora" . "services" (list "web:8080/hosts") "volumes" true) | nindent 8 }}
      volumes: {{- include "remora.sidecarVolumes" . | nindent 8 }}
      containers:
        - name: app
          image: {{ quote $v.sidecarExample.image }}
          imagePullPolicy: {{ $v.image.pullPolicy }}
          # As the first process of a container, httpd would ignore SIGTERM.
          command: [busybox, sh, -c, "trap 'exit 0' TERM; busybox httpd -f -p 8080 -h /etc & wait $!"]
          # Without it, an update stops the old pods before the new apps serve.
          readinessProbe: { httpGet: { path: /hosts, port: 8080 }, periodSeconds: 1 }
          lifecycle:
            preStop: { exec: { command: [busybox, sleep, "3"] } }
          resources:
            requests: { cpu: 10m, memory: 8Mi }
            limits: { cpu: 100m, memory: 32Mi }
          securityContext: {{ include "remora.containerSecurityContext" $v }}
{{- if eq $v.sidecar.auth "serviceAccount" }}
---
apiVersion: v1
kind: ServiceAccount
{{ include "remora.metadata" (dict "v" $v "name" "web") }}
{{- end }}
{{- end }}
