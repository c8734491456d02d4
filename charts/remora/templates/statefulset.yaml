{{- $v := include "remora.values" . | fromJson }}
{{- if $v.servers.enabled }}
{{- $selector := include "remora.selector" $v | fromYaml }}
{{- $secrets := or $v.tls.enabled (not $v.insecure) $v.backup.keySecret }}
{{- range $v.links }}{{ if .existingSecret }}{{ $secrets = true }}{{ end }}{{ end }}
{{- /* Imports and restores need temporary files. The cluster autoscaler may discard those. */}}
{{- $needsTmp := true }}
{{- range $v.extraVolumeMounts }}{{ if eq (clean .mountPath) "/tmp" }}{{ $needsTmp = false }}{{ end }}{{ end }}
{{- $evictable := dict "cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes" "remora-tmp" }}
{{- /* Voters change without a restart, so the checksum leaves out `replicas`. */}}
{{- $checksum := dict "checksum/config" (include "remora.config" (dict "v" $v "replicas" 1) | sha256sum) }}
apiVersion: apps/v1
kind: StatefulSet
{{ include "remora.metadata" (dict "v" $v "name" $v.names.full) }}
spec:
  serviceName: {{ $v.names.peers }}
  replicas: {{ $v.replicas }}
  # The servers wait for each other on their own.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- toYaml $selector | nindent 6 }}
  template:
    metadata:
      labels: {{- include "remora.strings" (list $selector $v.podLabels $v.commonLabels) | nindent 8 }}
      annotations: {{- include "remora.strings" (list $checksum $v.podAnnotations $evictable) | nindent 8 }}
    spec:
      serviceAccountName: {{ quote $v.names.serviceAccount }}
      automountServiceAccountToken: {{ $v.acl.serviceAccountLogin }}
      terminationGracePeriodSeconds: {{ int $v.terminationGracePeriodSeconds }}
      {{- include "remora.pod" $v | nindent 6 }}
      {{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" $selector) }}
      {{- $presets := dict
        "soft" (dict "preferredDuringSchedulingIgnoredDuringExecution" (list (dict "weight" 100 "podAffinityTerm" $term)))
        "hard" (dict "requiredDuringSchedulingIgnoredDuringExecution" (list $term)) }}
      {{- $affinity := dict }}
      {{- with $v.podAntiAffinityPreset }}{{ $affinity = dict "podAntiAffinity" (get $presets .) }}{{ end }}
      {{- with mergeOverwrite $affinity ($v.affinity | default dict) }}
      affinity: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with $v.topologySpreadConstraints }}
      topologySpreadConstraints:
        {{- range . }}
        - {{ set . "labelSelector" (.labelSelector | default $term.labelSelector) | toJson }}
        {{- end }}
      {{- end }}
      {{- if $v.volumePermissions.enabled }}
      {{- include "remora.volumePermissions" (dict "v" $v "volume" "data") | nindent 6 }}
      {{- end }}
      containers:
        - {{ include "remora.container" $v | indent 10 | trim }}
          args: ["agent", "-c", "/etc/remora/remora.yaml"]
          terminationMessagePolicy: FallbackToLogsOnError
          env:
            - name: REMORA_JOIN_TOKEN
              valueFrom:
                secretKeyRef: { name: {{ quote $v.names.serverSecret }}, key: token }
            {{- /* Tells a restart from an update, for which alone the startup probe waits. */}}
            - name: POD_REVISION
              valueFrom:
                fieldRef: { fieldPath: "metadata.labels['controller-revision-hash']" }
            {{- /* The others are for commands in `kubectl exec`. */}}
            {{- if not $v.insecure }}
            - { name: REMORA_TOKEN_FILE, value: /etc/remora-secrets/management-token }
            {{- end }}
            {{- if $v.tls.enabled }}
            - { name: REMORA_HTTP_ADDR, value: "127.0.0.1:8501" }
            {{- end }}
            {{- with $v.extraEnvVars }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          {{- with $v.extraEnvFrom }}
          envFrom: {{- toYaml . | nindent 12 }}
          {{- end }}
          ports:
            - { name: http, containerPort: 8500 }
            - { name: etcd, containerPort: 2379 }
            - { name: peers, containerPort: 8300 }
            - { name: dns-udp, containerPort: 8600, protocol: UDP }
            - { name: dns-tcp, containerPort: 8600, protocol: TCP }
            {{- if $v.tls.clientAuth }}
            - { name: metrics, containerPort: 8502 }
            {{- end }}
          {{- /*
          Startup: an update stops the next server only once the quorum survives that.
          Readiness: without a quorum every server still answers lookups, so clients must reach it.
          */}}
          {{- range $probe, $path := dict "startupProbe" "/readyz?startup" "livenessProbe" "/livez" "readinessProbe" "/readyz?exclude=linearizable_read" }}
          {{- $settings := get $v $probe }}
          {{- if $settings.enabled }}
          {{ $probe }}:
            {{- if $v.tls.clientAuth }}
            httpGet: { path: {{ quote $path }}, port: metrics, scheme: HTTP }
            {{- else }}
            httpGet: { path: {{ quote $path }}, port: http, scheme: {{ $v.tls.enabled | ternary "HTTPS" "HTTP" }} }
            {{- end }}
            {{- omit $settings "enabled" | toYaml | nindent 12 }}
          {{- end }}
          {{- end }}
          {{- with $v.resources }}
          resources: {{- toYaml . | nindent 12 }}
          {{- end }}
          volumeMounts:
            - { name: config, mountPath: /etc/remora, readOnly: true }
            - { name: data, mountPath: /var/lib/remora }
            {{- if $secrets }}
            - { name: secrets, mountPath: /etc/remora-secrets, readOnly: true }
            {{- end }}
            {{- if $needsTmp }}
            - { name: remora-tmp, mountPath: /tmp }
            {{- end }}
            {{- with $v.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - name: config
          configMap:
            name: {{ $v.names.full }}
        {{- if $secrets }}
        - name: secrets
          projected:
            defaultMode: {{ include "remora.secretMode" $v }}
            sources:
              {{- if not $v.insecure }}
              - secret:
                  name: {{ quote $v.names.managementSecret }}
                  items: [{ key: token, path: management-token }]
              {{- end }}
              {{- with $v.root }}
              - secret:
                  name: {{ quote .secret }}
                  items: [{ key: {{ quote .key }}, path: root-password }]
              {{- end }}
              {{- if $v.tls.enabled }}
              - secret:
                  name: {{ quote $v.tls.existingSecret }}
                  items: [{ key: tls.crt, path: tls.crt }, { key: tls.key, path: tls.key }{{ if $v.tls.clientAuth }}, { key: ca.crt, path: ca.crt }{{ end }}]
              {{- end }}
              {{- with $v.backup.keySecret }}
              - secret:
                  name: {{ quote . }}
                  items: [{ key: key, path: backup-key }]
              {{- end }}
              {{- range $link := $v.links }}
              {{- with $link.existingSecret }}
              - secret:
                  name: {{ quote . }}
                  items:
                    {{- range $link.secretKeys }}
                    - { key: {{ . }}, path: link-{{ $link.name }}-{{ . }} }
                    {{- end }}
              {{- end }}
              {{- end }}
        {{- end }}
        {{- if not $v.storage.enabled }}
        - { name: data, emptyDir: {} }
        {{- end }}
        {{- if $needsTmp }}
        - { name: remora-tmp, emptyDir: {} }
        {{- end }}
        {{- with $v.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  {{- if $v.storage.enabled }}
  # These are immutable, so they do not get the chart's labels, which change with its version.
  volumeClaimTemplates:
    # The API server adds apiVersion and kind. Without them here, Argo CD would always see a difference.
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
        {{- with $v.storage.annotations }}
        annotations: {{- include "remora.strings" (list .) | nindent 10 }}
        {{- end }}
      spec:
        accessModes: {{ toJson $v.storage.accessModes }}
        {{- include "remora.storageClass" $v.storage.className | nindent 8 }}
        resources:
          requests:
            storage: {{ toJson $v.storage.size }}
  {{- end }}
{{- end }}
