{{/*
The injection policy's variable `containers_json`, for the agent's REMORA_CONTAINERS: the name, ports and readiness probe of
each container, with Kubernetes' own field names. CEL cannot encode JSON, so this writes the text. The agent parses it as
YAML, which accepts the trailing commas and the escapes of strings.quote.

The API server has applied its defaults by now. Each `$` is doubled, because the kubelet expands `$(NAME)` in a variable.
*/}}
{{- define "remora.containersVariable" -}}
- name: containers_json
  expression: |
    ('[' + dyn(object.spec.containers).map(c, '{' +
      {{ include "remora.stringFields" (list "c" "name") }}
      '"ports":[' + c.?ports.orValue([]).map(port, '{' +
        {{ include "remora.stringFields" (list "port" "name" "protocol") }}
        {{ include "remora.numberFields" (list "port" "containerPort") }}
      '}').join(',') + '],' +
      c.?readinessProbe.optMap(probe, '"readinessProbe":{' +
        probe.?httpGet.optMap(http, '"httpGet":{' +
          {{ include "remora.stringFields" (list "http" "host" "port" "path" "scheme") }}
          '"httpHeaders":[' + http.?httpHeaders.orValue([]).map(header, '{' +
            {{ include "remora.stringFields" (list "header" "name" "value") }}
          '}').join(',') + ']' +
        '},').orValue('') +
        probe.?tcpSocket.optMap(tcp, '"tcpSocket":{' +
          {{ include "remora.stringFields" (list "tcp" "host" "port") }}
        '},').orValue('') +
        probe.?grpc.optMap(grpc, '"grpc":{' +
          {{ include "remora.numberFields" (list "grpc" "port") }}
          {{ include "remora.stringFields" (list "grpc" "service") }}
        '},').orValue('') +
        {{ include "remora.numberFields" (list "probe" "initialDelaySeconds" "periodSeconds" "timeoutSeconds" "successThreshold" "failureThreshold") }}
      '}').orValue('') +
    '}').join(',') + ']').replace('$', '$$')
{{- end -}}

{{/*
Takes a list of a CEL variable and names of its fields. Writes CEL for `"name":"value",` of each field that is set, followed by `+`.
A port, which is a number or a name, becomes a string too.
*/}}
{{- define "remora.stringFields" -}}
{{- range rest . }}{{ first $ }}.?{{ . }}.optMap(value, '"{{ . }}":' + strings.quote(string(value)) + ',').orValue('') + {{ end -}}
{{- end -}}

{{/* The same for numbers. */}}
{{- define "remora.numberFields" -}}
{{- range rest . }}{{ first $ }}.?{{ . }}.optMap(value, '"{{ . }}":' + string(value) + ',').orValue('') + {{ end -}}
{{- end -}}
