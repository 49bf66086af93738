{{- $name := include "shoal.fullname" . }}
apiVersion: v1
kind: Service
metadata:
  {{- include "shoal.metadata" (list . $name (dict "annotations" .Values.service.annotations)) | nindent 2 }}
spec:
  type: {{ include "shoal.serviceType" . }}
  {{- with .Values.service.loadBalancerClass }}
  loadBalancerClass: {{ . }}
  {{- end }}
  {{- with .Values.service.loadBalancerSourceRanges }}
  loadBalancerSourceRanges: {{ . | toJson }}
  {{- end }}
  {{- with include "shoal.trafficPolicy" . }}
  externalTrafficPolicy: {{ . }}
  {{- end }}
  ports:
    - {name: http, port: {{ .Values.service.port }}, targetPort: http}
    {{- if include "shoal.hasHttps" . }}
    - {name: https, port: {{ .Values.service.tlsPort }}, targetPort: https}
    {{- end }}
    {{- range .Values.tcpPorts }}
    - {name: tcp-{{ int .port }}, port: {{ int .port }}, targetPort: tcp-{{ int .port }}}
    {{- end }}
    {{- with .Values.service.extraPorts }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  selector:
    {{- include "shoal.selector" . | nindent 4 }}
---
# How nodes find each other, and Prometheus all of them: those that are not ready, too, or the first would wait for itself.
apiVersion: v1
kind: Service
metadata:
  {{- include "shoal.metadata" (list . (printf "%s-peers" $name) (dict "labels" (dict "app.kubernetes.io/component" "peers"))) | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  ports:
    - {name: peers, port: 7900, targetPort: peers}
    - {name: metrics, port: 8081, targetPort: internal}
  selector:
    {{- include "shoal.selector" . | nindent 4 }}
{{- if .Values.regionGate.enabled }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "shoal.metadata" (list . (printf "%s-region" $name) (dict "annotations" .Values.regionGate.annotations)) | nindent 2 }}
spec:
  type: LoadBalancer
  {{- with .Values.regionGate.loadBalancerClass }}
  loadBalancerClass: {{ . }}
  {{- end }}
  ports:
    - {name: peers, port: 7900, targetPort: peers}
  selector:
    {{- include "shoal.selector" . | nindent 4 }}
{{- end }}
{{- if .Values.ingress.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  {{- include "shoal.metadata" (list . $name (dict "annotations" .Values.ingress.annotations)) | nindent 2 }}
spec:
  {{- with .Values.ingress.className }}
  ingressClassName: {{ . }}
  {{- end }}
  rules:
    {{- range .Values.ingress.hosts | default (list "") }}
    - http:
        paths:
          - path: /
            pathType: Prefix
            backend: {service: {name: {{ $name }}, port: {name: http}}}
      {{- with . }}
      host: {{ . | quote }}
      {{- end }}
    {{- end }}
  {{- with .Values.ingress.tls }}
  tls:
    {{- toYaml . | nindent 4 }}
  {{- end }}
{{- end }}
