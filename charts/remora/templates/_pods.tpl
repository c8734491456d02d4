{{/* An image's reference, from its parts unless it is one already. */}}
{{- define "remora.image" -}}
{{- if kindIs "string" . -}}
  {{- . -}}
{{- else -}}
  {{- with .registry }}{{ . }}/{{ end -}}
  {{- .repository -}}
  {{- with .digest }}@{{ . }}{{ else }}:{{ include "remora.string" (.tag | default "latest") }}{{ end -}}
{{- end -}}
{{- end -}}

{{- define "remora.podSecurityContext" -}}
{{- if .podSecurityContext.enabled -}}
  {{- omit .podSecurityContext "enabled" | toJson -}}
{{- else -}}
  {{- dict "runAsNonRoot" true "fsGroupChangePolicy" "OnRootMismatch" "seccompProfile" (dict "type" "RuntimeDefault") | toJson -}}
{{- end -}}
{{- end -}}

{{- define "remora.containerSecurityContext" -}}
{{- if .containerSecurityContext.enabled -}}
  {{- omit .containerSecurityContext "enabled" | toJson -}}
{{- else -}}
  {{- dict "allowPrivilegeEscalation" false "capabilities" (dict "drop" (list "ALL")) | toJson -}}
{{- end -}}
{{- end -}}

{{/* The fields that all pods of the chart share. */}}
{{- define "remora.pod" -}}
enableServiceLinks: false
securityContext: {{ include "remora.podSecurityContext" . }}
{{- with .imagePullSecrets }}
imagePullSecrets:
  {{- range uniq . }}
  - {{ kindIs "string" . | ternary (dict "name" .) . | toJson }}
  {{- end }}
{{- end }}
{{- with .nodeSelector }}
nodeSelector: {{- include "remora.strings" (list .) | nindent 2 }}
{{- end }}
{{- with .tolerations }}
tolerations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .priorityClassName }}
priorityClassName: {{ quote . }}
{{- end }}
{{- end -}}

{{/* The fields that the containers of the servers and of the Jobs share. */}}
{{- define "remora.container" -}}
name: remora
image: {{ include "remora.image" .image | quote }}
imagePullPolicy: {{ .image.pullPolicy }}
securityContext: {{ include "remora.containerSecurityContext" . }}
{{- end -}}

{{/* The init container of `volumePermissions`. Takes `v` and `volume`. */}}
{{- define "remora.volumePermissions" -}}
{{- $context := merge (include "remora.containerSecurityContext" .v | fromJson) (include "remora.podSecurityContext" .v | fromJson) -}}
{{- $owner := printf "%d:%d" (int ($context.runAsUser | default 65534)) (int ($context.fsGroup | default 65534)) -}}
initContainers:
  - name: volume-permissions
    image: {{ include "remora.image" .v.volumePermissions.image | quote }}
    imagePullPolicy: {{ .v.image.pullPolicy }}
    command: [chown, -R, {{ quote $owner }}, /volume]
    securityContext:
      runAsNonRoot: false
      runAsUser: 0
      allowPrivilegeEscalation: false
      readOnlyRootFilesystem: true
      capabilities: { drop: [ALL], add: [CHOWN, DAC_OVERRIDE] }
    resources: {{ toJson .v.jobs.resources }}
    volumeMounts: [{ name: {{ .volume }}, mountPath: /volume }]
{{- end -}}

{{/* The mode of a Secret's files, which belong to root. Without an fsGroup, the pod is one of the others. */}}
{{- define "remora.secretMode" -}}
{{- if (include "remora.podSecurityContext" . | fromJson).fsGroup }}{{ 0440 }}{{ else }}{{ 0444 }}{{ end -}}
{{- end -}}

{{/*
A hook Job. Takes the arguments of `remora.job` and `remora.metadata`, with a suffix as `name`.
`kubectl apply` neither deletes hooks nor can change a Job, so the name follows the spec.
*/}}
{{- define "remora.hook" -}}
{{- $spec := include "remora.job" . -}}
apiVersion: batch/v1
kind: Job
{{ include "remora.metadata" (set . "name" (printf "%s-%s-%s" .v.names.job .name (sha256sum $spec | trunc 8))) }}
spec:
  ttlSecondsAfterFinished: 3600
  {{- $spec | nindent 2 }}
{{- end -}}

{{/* The line for a claim's class, if any. */}}
{{- define "remora.storageClass" -}}
{{- with . }}storageClassName: {{ eq . "-" | ternary "" . | quote }}{{ end -}}
{{- end -}}

{{/*
The spec of a Job that runs `remora`. Takes `v` and `args`, and optionally `retries`, `envFrom`,
`claim` (mounted at /backup), `serviceAccount` and `env`. A Job with a service account calls Kubernetes,
one with `env` brings its own credentials, and any other calls the servers' API.
*/}}
{{- define "remora.job" -}}
{{- $v := .v -}}
{{- $own := dict "app.kubernetes.io/name" (printf "%s-job" $v.names.app) "app.kubernetes.io/instance" $v.names.release -}}
{{- $callsApi := not (or .serviceAccount .env) -}}
{{- $tls := and $v.tls.enabled $callsApi -}}
backoffLimit: {{ .retries | default 0 }}
template:
  metadata:
    labels: {{- include "remora.strings" (list $own $v.jobs.podLabels $v.commonLabels) | nindent 6 }}
    {{- with $v.jobs.podAnnotations }}
    annotations: {{- include "remora.strings" (list .) | nindent 6 }}
    {{- end }}
  spec:
    restartPolicy: Never
    {{- with .serviceAccount }}
    serviceAccountName: {{ . }}
    {{- end }}
    automountServiceAccountToken: {{ not (empty .serviceAccount) }}
    {{- include "remora.pod" $v | nindent 4 }}
    {{- if and .claim $v.volumePermissions.enabled }}
    {{- include "remora.volumePermissions" (dict "v" $v "volume" "backup") | nindent 4 }}
    {{- end }}
    containers:
      - {{ include "remora.container" $v | indent 8 | trim }}
        args: {{ toJson .args }}
        terminationMessagePolicy: FallbackToLogsOnError
        resources: {{ toJson $v.jobs.resources }}
        {{- with .envFrom }}
        envFrom: {{ toJson . }}
        {{- end }}
        {{- with .env }}
        env: {{ toJson . }}
        {{- end }}
        {{- if $callsApi }}
        env:
          - name: REMORA_HTTP_ADDR
            value: {{ printf "%s://%s:%d" ($tls | ternary "https" "http") $v.names.host (int $v.service.ports.http) }}
          # A cluster that was closed stays closed after insecure=true, so the token is used if it exists.
          - name: REMORA_TOKEN
            valueFrom:
              secretKeyRef: { name: {{ quote $v.names.managementSecret }}, key: token, optional: {{ $v.insecure }} }
          {{- if $tls }}
          - { name: REMORA_CACERT, value: /etc/remora-tls/ca.crt }
          {{- end }}
          {{- if $v.tls.clientAuth }}
          - { name: REMORA_CLIENT_CERT, value: /etc/remora-tls/tls.crt }
          - { name: REMORA_CLIENT_KEY, value: /etc/remora-tls/tls.key }
          {{- end }}
        {{- end }}
    {{- if or $tls .claim }}
        volumeMounts:
          {{- if $tls }}
          - { name: tls, mountPath: /etc/remora-tls, readOnly: true }
          {{- end }}
          {{- if .claim }}
          - { name: backup, mountPath: /backup }
          {{- end }}
    volumes:
      {{- if $tls }}
      - name: tls
        projected:
          defaultMode: {{ include "remora.secretMode" $v }}
          sources:
            - secret: { name: {{ quote $v.tls.existingSecret }}, items: [{ key: ca.crt, path: ca.crt }] }
            {{- if $v.tls.clientAuth }}
            - secret:
                name: {{ $v.tls.clientSecret | default $v.tls.existingSecret | quote }}
                items: [{ key: tls.crt, path: tls.crt }, { key: tls.key, path: tls.key }]
            {{- end }}
      {{- end }}
      {{- with .claim }}
      - name: backup
        persistentVolumeClaim: { claimName: {{ quote . }} }
      {{- end }}
    {{- end }}
{{- end -}}
