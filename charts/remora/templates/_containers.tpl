{{/*
The injection policy's variable `containers_json`, for the agent's REMORA_CONTAINERS: the name and ports of each container,
with Kubernetes' own field names. CEL cannot encode JSON, so this writes the text. Kubernetes allows no character in these
fields that would need an escape, and has applied the default protocol by now.
*/}}
{{- define "remora.containersVariable" -}}
- name: containers_json
  expression: |
    '[' + object.spec.containers.map(c,
      '{"name":"' + c.name + '","ports":[' + c.?ports.orValue([]).map(port,
        '{"containerPort":' + string(port.containerPort) + ',"protocol":"' + port.protocol + '"}'
      ).join(',') + ']}'
    ).join(',') + ']'
{{- end -}}
