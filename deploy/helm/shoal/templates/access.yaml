{{- $name := include "shoal.fullname" . }}
{{- if .Values.serviceAccount.create }}
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "shoal.metadata" (list . (include "shoal.account" .) (dict "annotations" .Values.serviceAccount.annotations)) | nindent 2 }}
automountServiceAccountToken: false
{{- end }}
{{- if include "shoal.updatesSecret" . }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- include "shoal.metadata" (list . (printf "%s-region" $name) (dict)) | nindent 2 }}
rules:
  - apiGroups: [""]
    resources: [secrets]
    verbs: [get, update]
    resourceNames: [{{ $name }}-region-{{ include "shoal.region" . }}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- include "shoal.metadata" (list . (printf "%s-region" $name) (dict)) | nindent 2 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ $name }}-region
subjects:
  - kind: ServiceAccount
    name: {{ include "shoal.account" . }}
    namespace: {{ .Release.Namespace }}
{{- end }}
{{- range .Values.endpointNamespaces }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- include "shoal.metadata" (list $ (printf "%s-%s-endpoints" $.Release.Namespace $name) (dict)) | replace (printf "namespace: %s\n" $.Release.Namespace) (printf "namespace: %s\n" .) | nindent 2 }}
rules:
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices]
    verbs: [get, list, watch]
  - apiGroups: [""]
    resources: [services]
    verbs: [get, list, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- include "shoal.metadata" (list $ (printf "%s-%s-endpoints" $.Release.Namespace $name) (dict)) | replace (printf "namespace: %s\n" $.Release.Namespace) (printf "namespace: %s\n" .) | nindent 2 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ $.Release.Namespace }}-{{ $name }}-endpoints
subjects:
  - kind: ServiceAccount
    name: {{ include "shoal.account" $ }}
    namespace: {{ $.Release.Namespace }}
{{- end }}
{{- with .Values.networkPolicy }}
{{- if .enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "shoal.metadata" (list $ $name (dict)) | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- include "shoal.selector" $ | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports:
        - port: http
        - port: https
        {{- if ($.Values.gatewayApi).enabled }}
        - {port: 20000, endPort: 20999}
        {{- end }}
        {{- range $.Values.tcpPorts }}
        - port: tcp-{{ int .port }}
        {{- end }}
        {{- range $.Values.service.extraPorts }}
        - port: {{ .targetPort | default .port }}
        {{- end }}
      {{- with .callers }}
      from:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    - ports:
        - port: peers
      from:
        - podSelector:
            matchLabels:
              {{- include "shoal.selector" $ | nindent 14 }}
        {{- range .regions }}
        - ipBlock: {cidr: {{ . }}}
        {{- end }}
    - ports:
        - port: internal
      from:
        {{- toYaml (.scrapers | default (list (dict "namespaceSelector" (dict)))) | nindent 8 }}
{{- end }}
{{- end }}
