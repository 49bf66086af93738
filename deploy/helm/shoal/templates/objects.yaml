{{- if include "shoal.servesObjects" . }}
{{- $gateway := (.Values.gatewayApi).enabled }}
{{- $ingress := (.Values.ingressController).enabled }}
{{- $name := printf "%s-%s-objects" .Release.Namespace (include "shoal.fullname" .) }}
{{- $namespaces := (.Values.objects).secretNamespaces }}
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  {{- include "shoal.metadataIn" (list . $name "") | nindent 2 }}
rules:
  - apiGroups: [""]
    resources: [namespaces, services]
    verbs: [list, watch]
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices]
    verbs: [list, watch]
  - apiGroups: [""]
    resources: [events]
    verbs: [create]
  {{- if not $namespaces }}
  - apiGroups: [""]
    resources: [secrets, configmaps]
    verbs: [get, list, watch]
  {{- end }}
  {{- if $gateway }}
  - apiGroups: [gateway.networking.k8s.io]
    resources: [gatewayclasses, gateways, listenersets, httproutes, grpcroutes, tlsroutes, tcproutes, referencegrants, backendtlspolicies]
    verbs: [list, watch]
  - apiGroups: [gateway.networking.k8s.io]
    resources: [gatewayclasses/status, gateways/status, listenersets/status, httproutes/status, grpcroutes/status, tlsroutes/status, tcproutes/status, backendtlspolicies/status]
    verbs: [patch]
  # A field that shoal does not know is harmless if it has the default of its CRD.
  - apiGroups: [apiextensions.k8s.io]
    resources: [customresourcedefinitions]
    verbs: [get, list, watch]
  {{- end }}
  {{- if $ingress }}
  - apiGroups: [networking.k8s.io]
    resources: [ingresses]
    verbs: [list, watch]
  {{- if .Values.ingressController.status }}
  - apiGroups: [networking.k8s.io]
    resources: [ingresses/status]
    verbs: [patch]
  {{- end }}
  {{- end }}
{{ include "shoal.binding" (list . "ClusterRole" $name "") }}
{{- range $namespaces }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- include "shoal.metadataIn" (list $ $name .) | nindent 2 }}
rules:
  - apiGroups: [""]
    resources: [secrets, configmaps]
    verbs: [get, list, watch]
{{ include "shoal.binding" (list $ "Role" $name .) }}
{{- end }}
{{- if and (hasKey (.Values.objects | default dict) "sharedHosts") (not .Values.objects.sharedHosts) }}
{{- $hosts := printf "%s-hosts" (include "shoal.fullname" .) }}
---
# A ConfigMap in this namespace records which namespace owns each host.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- include "shoal.metadataIn" (list . $hosts .Release.Namespace) | nindent 2 }}
rules:
  - apiGroups: [""]
    resources: [configmaps]
    verbs: [get, list, watch, create]
  - apiGroups: [""]
    resources: [configmaps]
    verbs: [patch]
    resourceNames: [shoal-hosts-{{ if $gateway }}{{ .Values.gatewayApi.class }}{{ else }}{{ .Values.ingressController.class }}{{ end }}]
{{ include "shoal.binding" (list . "Role" $hosts .Release.Namespace) }}
{{- end }}
{{- if $gateway }}
{{- $own := printf "%s-gateways" (include "shoal.fullname" .) }}
---
# Each Gateway gets a Service in this namespace.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- include "shoal.metadataIn" (list . $own .Release.Namespace) | nindent 2 }}
rules:
  - apiGroups: [""]
    resources: [services]
    verbs: [create, patch, delete]
{{ include "shoal.binding" (list . "Role" $own .Release.Namespace) }}
{{- if .Values.gatewayApi.createClass }}
---
apiVersion: gateway.networking.k8s.io/v1
kind: GatewayClass
metadata:
  {{- include "shoal.metadataIn" (list . .Values.gatewayApi.class "") | nindent 2 }}
spec:
  controllerName: shoal/{{ .Values.gatewayApi.class }}
{{- end }}
{{- end }}
{{- if and $ingress .Values.ingressController.createClass }}
---
apiVersion: networking.k8s.io/v1
kind: IngressClass
metadata:
  {{- include "shoal.metadataIn" (list . .Values.ingressController.class "") | nindent 2 }}
spec:
  controller: shoal/ingress
{{- end }}
{{- end }}
