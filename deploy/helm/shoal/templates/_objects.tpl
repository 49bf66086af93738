{{- /* Not empty if the pods serve objects. An upgrade with --reuse-values may have none of these values. */}}
{{- define "shoal.servesObjects" -}}
{{- if or (.Values.gatewayApi).enabled (.Values.ingressController).enabled }}yes{{ end -}}
{{- end }}

{{- define "shoal.hasHttps" -}}
{{- if or .Values.tls.secretName (.Values.ingressController).enabled }}yes{{ end -}}
{{- end }}

{{- define "shoal.serviceType" -}}
{{ .Values.service.type | default (ternary "LoadBalancer" "ClusterIP" (not (not (.Values.ingressController).enabled))) }}
{{- end }}

{{- /* As shoal.metadata, in another namespace or in none. Takes (list . name namespace). */}}
{{- define "shoal.metadataIn" -}}
{{- $ := first . }}
{{- $line := ternary "" (printf "namespace: %s\n" (last .)) (empty (last .)) }}
{{- include "shoal.metadata" (list $ (index . 1) (dict)) | replace (printf "namespace: %s\n" $.Release.Namespace) $line }}
{{- end }}

{{- /* Gives the pods a Role or ClusterRole. Takes (list . kind name namespace). */}}
{{- define "shoal.binding" -}}
{{- $ := first . -}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ index . 1 }}Binding
metadata:
  {{- include "shoal.metadataIn" (list $ (index . 2) (last .)) | nindent 2 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: {{ index . 1 }}
  name: {{ index . 2 }}
subjects:
  - kind: ServiceAccount
    name: {{ include "shoal.account" $ }}
    namespace: {{ $.Release.Namespace }}
{{- end }}

{{- /* The tables of shoal.toml for objects. */}}
{{- define "shoal.objectTables" -}}
{{- with .Values.objects }}
{{- range .allow }}

[[config.allow]]
{{- range $key, $list := . }}
{{ $key }} = {{ toJson $list }}
{{- end }}
{{- end }}

[kubernetes]
shared_hosts      = {{ .sharedHosts }}
secret_namespaces = {{ toJson .secretNamespaces }}
{{- end }}
{{- with .Values.gatewayApi }}
{{- if .enabled }}

[kubernetes.gateway]
class      = {{ quote .class }}
namespaces = {{ toJson .namespaces }}
bind       = "{{ $.Values.bind }}:20000"
service.namespace = {{ quote $.Release.Namespace }}
service.type      = {{ quote .serviceType }}
service.selector  = { "app.kubernetes.io/name" = {{ quote $.Chart.Name }}, "app.kubernetes.io/instance" = {{ quote $.Release.Name }} }
{{- $annotations := merge (dict) .serviceAnnotations }}
{{- with $.Values.service.loadBalancerSourceRanges }}
{{- $_ := merge $annotations (dict "service.beta.kubernetes.io/load-balancer-source-ranges" (join "," .)) }}
{{- end }}
{{- range $key, $value := $annotations }}
service.annotations.{{ quote $key }} = {{ toJson (toString $value) }}
{{- end }}
{{- with .settings }}
{{ . | trim }}
{{- end }}
{{- end }}
{{- end }}
{{- with .Values.ingressController }}
{{- if .enabled }}

[kubernetes.ingress]
class          = {{ quote .class }}
without_class  = {{ .withoutClass }}
listen         = ["main", "https"]
service        = "{{ include "shoal.fullname" $ }}.{{ $.Release.Namespace }}"
status         = {{ .status }}
unverified_tls = {{ .unverifiedTls }}
{{- end }}
{{- end }}
{{- end }}
