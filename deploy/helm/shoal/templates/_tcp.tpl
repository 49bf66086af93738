{{- /* The port of the pods for an entry of `tcpPorts`. Takes (list root entry).
Running pods reload the file but keep their named ports, so an entry's port never depends on other entries, and stays what those pods have.
Pods may not bind a port below 1024, nor one of shoal's own. */}}
{{- define "shoal.tcpTarget" -}}
{{- $port := int (last .).port }}
{{- $target := $port }}
{{- if or (lt $port 1024) (has $port (list 7900 8080 8081 8443 9901)) (and (ge $port 20000) (lt $port 21000)) }}
{{- $target = add $port 21000 }}
{{- end }}
{{- range dig "spec" "template" "spec" "containers" (list) (include "shoal.runningWorkload" (first .) | fromJson) }}
{{- range .ports }}{{ if eq (toString .name) (printf "tcp-%d" $port) }}{{ $target = .containerPort }}{{ end }}{{ end }}
{{- end }}
{{- (last .).targetPort | default $target | int }}
{{- end }}

{{- /* The tables of shoal.toml for `tcpPorts`. */}}
{{- define "shoal.tcpTables" -}}
{{- range $entry := .Values.tcpPorts }}
{{- $name := printf "tcp-%d" (int .port) }}
{{- $service := regexSplit "[/:]" .service -1 }}

[listen.{{ $name }}]
bind = "{{ $.Values.bind }}:{{ include "shoal.tcpTarget" (list $ $entry) }}"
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
{{- $targets := list }}
{{- range .Values.tcpPorts }}
{{- $target := include "shoal.tcpTarget" (list $ .) }}
{{- if include "shoal.hasDocuments" $ }}
{{- fail "tcpPorts cannot be used with documents.enabled, because services then belong in documents: put the listener in config, its port in service.extraPorts, and the tunnel in a document" }}
{{- end }}
{{- if has (int .port) $taken }}
{{- fail (printf "tcpPorts has port %d, which the Service already uses: choose another" (int .port)) }}
{{- end }}
{{- $taken = append $taken (int .port) }}
{{- if has $target $targets }}
{{- fail (printf "two entries of tcpPorts have port %s in the pods: give the new one another targetPort" $target) }}
{{- end }}
{{- $targets = append $targets $target }}
{{- $namespace := first (splitList "/" .service) }}
{{- if not (has $namespace $.Values.endpointNamespaces) }}
{{- fail (printf "tcpPorts has the Service %s, and pods of the gateway may not read its endpoints: add the namespace, as in --set 'endpointNamespaces={%s}'" .service $namespace) }}
{{- end }}
{{- end }}
{{- end }}
