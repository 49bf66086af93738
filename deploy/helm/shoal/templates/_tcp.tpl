{{- /* The port of the pods for an entry of `tcpPorts`. They may not bind one below 1024. Takes (list position entry). */}}
{{- define "shoal.tcpTarget" -}}
{{ (last .).targetPort | default (add 10000 (first .)) | int }}
{{- end }}

{{- /* The tables of shoal.toml for `tcpPorts`. */}}
{{- define "shoal.tcpTables" -}}
{{- range $position, $entry := .Values.tcpPorts }}
{{- $name := printf "tcp-%d" (int .port) }}
{{- $service := regexSplit "[/:]" .service -1 }}

[listen.{{ $name }}]
bind = "{{ $.Values.bind }}:{{ include "shoal.tcpTarget" (list $position $entry) }}"
tls  = "none"
{{- with .acceptProxyProtocol }}
proxy_protocol = {{ toJson . }}
{{- end }}

[service.{{ $name }}]
endpoints = ["k8s://{{ index $service 1 }}.{{ index $service 0 }}:{{ index $service 2 }}"]
protocol  = "tcp"
{{- with .sendProxyProtocol }}
proxy_protocol = {{ quote . }}
{{- end }}

[[tunnel]]
id      = {{ quote $name }}
listen  = {{ quote $name }}
service = {{ quote $name }}
auth    = "none"
{{- range $key, $list := pick . "allow" "deny" "limit" }}
{{ $key }} = {{ toJson $list }}
{{- end }}
{{- end }}
{{- end }}

{{- define "shoal.tcpMistakes" -}}
{{- $taken := list (int .Values.service.port) }}
{{- if include "shoal.hasHttps" . }}{{ $taken = append $taken (int .Values.service.tlsPort) }}{{ end }}
{{- range .Values.service.extraPorts }}{{ $taken = append $taken (int .port) }}{{ end }}
{{- range .Values.tcpPorts }}
{{- if include "shoal.hasDocuments" $ }}
{{- fail "tcpPorts cannot be used with documents.enabled, because services then belong in documents: put the listener in config, its port in service.extraPorts, and the tunnel in a document" }}
{{- end }}
{{- if has (int .port) $taken }}
{{- fail (printf "tcpPorts has port %d, which the Service already uses: choose another" (int .port)) }}
{{- end }}
{{- $taken = append $taken (int .port) }}
{{- $namespace := first (splitList "/" .service) }}
{{- if not (has $namespace $.Values.endpointNamespaces) }}
{{- fail (printf "tcpPorts has the Service %s, and pods of the gateway may not read its endpoints: add the namespace, as in --set 'endpointNamespaces={%s}'" .service $namespace) }}
{{- end }}
{{- end }}
{{- end }}
