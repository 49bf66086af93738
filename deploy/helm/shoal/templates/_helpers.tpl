{{- define "shoal.fullname" -}}
{{- if contains .Chart.Name .Release.Name }}{{ .Release.Name }}{{ else }}{{ .Release.Name }}-{{ .Chart.Name }}{{ end -}}
{{- end }}

{{- define "shoal.cluster" -}}
{{ .Values.clusterName | default (include "shoal.fullname" .) }}
{{- end }}

{{- define "shoal.region" -}}
{{ required "the region is missing: add --set region=eu, or whatever the place is called where these pods run" .Values.region }}
{{- end }}

{{- /* Not empty if the cluster holds the configuration. An upgrade with --reuse-values may have no `documents` at all. */}}
{{- define "shoal.hasDocuments" -}}
{{- if (.Values.documents).enabled }}yes{{ end -}}
{{- end }}

{{- /* The release's StatefulSet or Deployment as JSON. It is empty at the installation, and without a cluster. */}}
{{- define "shoal.runningWorkload" -}}
{{- $found := dict }}
{{- if .Release.IsUpgrade }}
{{- $kinds := ternary (list "Deployment" "StatefulSet") (list "StatefulSet" "Deployment") .Values.persistence.enabled }}
{{- range $kinds }}{{ $found = lookup "apps/v1" . $.Release.Namespace (include "shoal.fullname" $) | default $found }}{{ end }}
{{- end }}
{{- toJson $found }}
{{- end }}

{{- /* Not empty if pods with and without volumes run side by side, so that the new ones get the API keys. By default that is so while the
old kind exists, and no pod of the new one is ready. */}}
{{- define "shoal.isHandingOver" -}}
{{- if kindIs "bool" .Values.persistence.handover }}
{{- if .Values.persistence.handover }}yes{{ end }}
{{- else if .Release.IsUpgrade }}
{{- $name := include "shoal.fullname" . }}
{{- if not (dig "status" "readyReplicas" 0 (lookup "apps/v1" (ternary "StatefulSet" "Deployment" .Values.persistence.enabled) .Release.Namespace $name)) }}
{{- if lookup "apps/v1" (ternary "Deployment" "StatefulSet" .Values.persistence.enabled) .Release.Namespace $name }}yes{{ end }}
{{- end }}
{{- end -}}
{{- end }}

{{- /* Not empty if pods may write the region's Secret. Other pods may share an account that the chart has not made. */}}
{{- define "shoal.updatesSecret" -}}
{{- if and .Values.updateRegionSecret .Values.serviceAccount.create }}yes{{ end -}}
{{- end }}

{{- /* Values that are right one by one, and wrong together. */}}
{{- define "shoal.mistakes" -}}
{{- include "shoal.tcpMistakes" . }}
{{- if and (regexMatch `(?m)^[^#\n]*(k8s://|kind *= *"kubernetes")` .Values.config) (not .Values.endpointNamespaces) }}
{{- fail "config has pods of a Service as endpoints, and pods of the gateway may not read them: add the namespace, as in --set 'endpointNamespaces={shop}'" }}
{{- end }}
{{- if and .Values.tls.redirect (.Values.ingressController).enabled }}
{{- fail "tls.redirect does not apply to Ingresses, which redirect by themselves if they have TLS: take it away" }}
{{- end }}
{{- if and (.Values.restore).file (not (.Values.backup).claim) }}
{{- fail "restore.file needs the volume that has the backups: add --set backup.claim=NAME,backup.passphraseSecret=NAME" }}
{{- end }}
{{- with .Values.backup }}
{{- if and .claim (not (and .passphraseSecret .every .keep)) }}
{{- fail "backup.claim needs backup.passphraseSecret, a Secret with the key `passphrase`, and after --reuse-values also backup.every and backup.keep" }}
{{- end }}
{{- if and .passphraseSecret (not .claim) }}
{{- fail "backup.passphraseSecret has no effect without backup.claim: name a PersistentVolumeClaim that all pods can mount" }}
{{- end }}
{{- if and .queues (not $.Values.persistence.enabled) }}
{{- fail "backup.queues needs volumes, as queues on disk do: add --set persistence.enabled=true" }}
{{- end }}
{{- end }}
{{- if and .Values.config .Values.configMap }}
{{- fail "config and configMap exclude each other: take one of them away" }}
{{- end }}
{{- if and (include "shoal.hasDocuments" .) (not .Values.persistence.enabled) }}
{{- fail "documents.enabled needs volumes, because only the pods have the documents, and all routes would be lost when they are gone at once: add --set persistence.enabled=true" }}
{{- end }}
{{- if and (include "shoal.diskQueues" .) (not .Values.persistence.enabled) }}
{{- fail (printf "config has queues on disk (%s), whose messages would be lost with their pod although callers got 202: add --set persistence.enabled=true,persistence.size=5Gi (more than the `size` of all queues, 1GiB each by default; a running release needs that before the queues), or give them the `type` of a broker" (include "shoal.diskQueues" .)) }}
{{- end }}
{{- if and (include "shoal.diskQueues" .) (include "shoal.isHandingOver" .) }}
{{- fail "the pods without volumes stay until the new ones have their API keys, and would lose the messages of queues on disk: add the queues in a second upgrade, or give up the keys with --set persistence.handover=false" }}
{{- end }}
{{- if and .Values.tls.redirect (not .Values.tls.secretName) }}
{{- fail "tls.redirect needs a port for https: name the certificate's Secret in tls.secretName" }}
{{- end }}
{{- if and .Values.tls.redirect .Values.ingress.enabled (not (contains "trusted_proxies" .Values.settings.node)) }}
{{- fail "tls.redirect sends callers in circles while the ingress controller is not trusted to say that they came by https: add its network, as in --set 'settings.node=trusted_proxies = [\"10.0.0.0/8\"]'" }}
{{- end }}
{{- with .Values.autoscaling }}
{{- if and .enabled (not (or .cpu .requests .metrics .queues)) }}
{{- fail "autoscaling needs at least one of cpu, requests, metrics and queues" }}
{{- end }}
{{- if and .enabled .queues (or .requests .metrics) }}
{{- fail "autoscaling.queues leaves scaling to KEDA, which takes neither autoscaling.requests nor autoscaling.metrics: take these away; cpu may stay" }}
{{- end }}
{{- end }}
{{- end }}

{{- define "shoal.image" -}}
{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
{{- end }}

{{- define "shoal.account" -}}
{{- if .Values.serviceAccount.create }}{{ .Values.serviceAccount.name | default (include "shoal.fullname" .) }}
{{- else }}{{ .Values.serviceAccount.name | default "default" }}{{ end -}}
{{- end }}

{{- define "shoal.selector" -}}
app.kubernetes.io/name: {{ .Chart.Name }}
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{- /* Labels and annotations of an object. Takes (list . name [annotations]). */}}
{{- define "shoal.metadata" -}}
{{- $ := first . }}
{{- $annotations := merge (dict) (dig "annotations" (dict) (last .)) $.Values.annotations -}}
name: {{ index . 1 }}
namespace: {{ $.Release.Namespace }}
labels:
  {{- include "shoal.selector" $ | nindent 2 }}
  app.kubernetes.io/version: {{ $.Chart.AppVersion | quote }}
  app.kubernetes.io/managed-by: {{ $.Release.Service }}
  helm.sh/chart: {{ $.Chart.Name }}-{{ $.Chart.Version }}
  {{- with merge (dict) (dig "labels" (dict) (last .)) $.Values.labels }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
{{- with $annotations }}
annotations:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{- /* Of objects that exist only while the Job before an install or upgrade runs. Takes (list . name weight). */}}
{{- define "shoal.hook" -}}
{{- include "shoal.hookBefore" (append . "pre-install,pre-upgrade") }}
{{- end }}

{{- /* The same for any Job. Takes (list . name weight events). */}}
{{- define "shoal.hookBefore" -}}
{{- $hook := dict "helm.sh/hook" (index . 3) "helm.sh/hook-weight" (index . 2)
  "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" "helm.sh/hook-output-log-policy" "hook-failed" }}
{{- include "shoal.metadata" (list (index . 0) (index . 1) (dict "annotations" $hook)) }}
{{- end }}

{{- /* Of every container. */}}
{{- define "shoal.confined" -}}
allowPrivilegeEscalation: false
readOnlyRootFilesystem: true
capabilities:
  drop: [ALL]
{{- end }}

{{- /* Of every pod. */}}
{{- define "shoal.unprivileged" -}}
{{- toYaml (mergeOverwrite (dict "runAsNonRoot" true "seccompProfile" (dict "type" "RuntimeDefault")) .Values.podSecurityContext) }}
{{- end }}

{{- /* With Cluster, which is the default of Kubernetes, a pod sees the address of a machine instead of the caller's. A NodePort keeps that
default: with Local, machines without a pod would not answer. */}}
{{- define "shoal.trafficPolicy" -}}
{{- if ne (include "shoal.serviceType" .) "ClusterIP" -}}
{{ .Values.service.externalTrafficPolicy | default (ternary "Local" "" (eq (include "shoal.serviceType" .) "LoadBalancer")) }}
{{- end }}
{{- end }}

{{- /* Not empty if many callers reach a pod from one address: that of a machine, or of an ingress controller that is not trusted. */}}
{{- define "shoal.sharedAddresses" -}}
{{- $byMachines := and (ne (include "shoal.serviceType" .) "ClusterIP") (ne (include "shoal.trafficPolicy" .) "Local") }}
{{- $byIngress := and .Values.ingress.enabled (not (contains "trusted_proxies" .Values.settings.node)) }}
{{- if and (or $byMachines $byIngress) (not (contains "proxy_protocol" .Values.settings.listen)) }}yes{{ end -}}
{{- end }}

{{- /* Folder of a Secret that the chart mounts itself. It makes way for one of `secrets` with the same name. Takes (list . name). */}}
{{- define "shoal.ownSecret" -}}
{{ ternary "/etc/shoal/secrets" "/run/secrets" (has (last .) (first .).Values.secrets) }}/{{ last . }}
{{- end }}

{{- /* Volume for one of `secrets`. The name of a Secret may have dots and 253 characters, that of a volume no dots and 63. */}}
{{- define "shoal.secretVolume" -}}
{{- if regexMatch "^[a-z0-9-]{1,56}$" . }}secret-{{ . }}{{ else }}secrets-{{ sha256sum . | trunc 16 }}{{ end -}}
{{- end }}

{{- /* The tables that belong to a pod. What callers see is in another file, which is read again when it changes. */}}
{{- define "shoal.toml" -}}
include = ["/etc/shoal/routes/*.toml"]

[node]
name      = { env = "POD_NAME" }
region    = {{ include "shoal.region" . | quote }}
zone      = { env = "ZONE", default = "local" }
state_dir = "/var/lib/shoal"
drain     = { wait = "{{ .Values.drain.wait }}s", bound = "{{ .Values.drain.bound }}s" }
{{- if and (include "shoal.sharedAddresses" .) (not (regexMatch `(?m)^[^#\n]*max_connections_per_address` .Values.settings.node)) }}
# Callers share addresses, so only the bounds of the listeners and the node apply.
max_connections_per_address = 1000000
{{- end }}
{{- with .Values.settings.node }}
{{ . | trim }}
{{- end }}
{{- if include "shoal.hasDocuments" . }}

[config]
source = "cluster"
{{- if hasKey .Values.documents "trial" }}
trial  = {{ toJson .Values.documents.trial }}
{{- end }}
{{- range .Values.documents.allow }}

[[config.allow]]
{{- range $key, $list := . }}
{{ $key }} = {{ toJson $list }}
{{- end }}
{{- end }}
{{- end }}

[cluster]
name      = {{ include "shoal.cluster" . | quote }}
bind      = "{{ .Values.bind }}:7900"
advertise = { env = "POD_IP" }
join      = {{ prepend .Values.join (printf "dns:%s-peers.%s.svc:7900" (include "shoal.fullname" .) .Release.Namespace) | toJson }}
authority = { file = "{{ include "shoal.ownSecret" (list . "shoal") }}/region" }
{{- $fewest := ternary .Values.autoscaling.minReplicas .Values.replicas .Values.autoscaling.enabled }}
{{- if and (le (int $fewest) 1) (not (regexMatch `(?m)^[^#\n]*only_replica` .Values.settings.cluster)) }}
only_replica = true
{{- end }}
{{- with .Values.forgetAfter }}
forget_after = {{ . | quote }}
{{- end }}
{{- with .Values.settings.cluster }}
{{ . | trim }}
{{- end }}

[listen.main]
bind = "{{ .Values.bind }}:8080"
tls  = "none"
{{- if and .Values.tls.secretName .Values.tls.redirect }}
redirect = { port = {{ .Values.service.tlsPort }} }
{{- end }}
{{- with .Values.settings.listen }}
{{ . | trim }}
{{- end }}
{{- if include "shoal.hasHttps" . }}
{{- $folder := include "shoal.ownSecret" (list . "tls") }}

[listen.https]
bind = "{{ .Values.bind }}:8443"
{{- if .Values.tls.secretName }}
tls  = { cert = "{{ $folder }}/tls.crt", key = "{{ $folder }}/tls.key" }
{{- else }}
tls  = "ingress"
{{- end }}
{{- with .Values.settings.listen }}
{{ . | trim }}
{{- end }}
{{- end }}

# For the kubelet and Prometheus; the Service for callers does not lead here.
[listen.internal]
bind  = "{{ .Values.bind }}:8081"
tls   = "none"
serve = ["health", "metrics"]

[admin]
bind  = "127.0.0.1:9901"
token = { env = "SHOAL_TOKEN" }
{{- with .Values.settings.admin }}
{{ . | trim }}
{{- end }}
{{- include "shoal.tcpTables" . }}
{{- if include "shoal.servesObjects" . }}
{{- include "shoal.objectTables" . }}
{{- end }}
{{- end }}

{{- define "shoal.routes" -}}
{{ .Values.config | default "# Nothing yet: helm upgrade … --set-file config=shop.toml" }}
{{- end }}

{{- define "shoal.scalingBehavior" -}}
# Each pod that leaves hands its part of the shared limits to others: one at a time, and only after a quiet while.
scaleDown:
  stabilizationWindowSeconds: 300
  policies: [{type: Pods, value: 1, periodSeconds: 60}]
{{- end }}

{{- /* Where pods may run. */}}
{{- define "shoal.placement" -}}
nodeSelector:
  {{- toYaml .Values.nodeSelector | nindent 2 }}
tolerations:
  {{- toYaml .Values.tolerations | nindent 2 }}
{{- with .Values.priorityClassName }}
priorityClassName: {{ . }}
{{- end }}
{{- end }}
