{{- include "shoal.mistakes" . }}
{{- include "shoal.pods" . }}
{{- if include "shoal.isHandingOver" . }}
{{- $other := deepCopy .Values }}
{{- $_ := set $other.persistence "enabled" (not .Values.persistence.enabled) }}
---
{{- include "shoal.pods" (dict "Values" $other "Release" .Release "Chart" .Chart "Capabilities" .Capabilities) }}
{{- end }}

{{- /* The StatefulSet with volumes, or the Deployment without. */}}
{{- define "shoal.pods" }}
{{- $name := include "shoal.fullname" . }}
{{- $stateful := .Values.persistence.enabled }}
apiVersion: apps/v1
kind: {{ ternary "StatefulSet" "Deployment" $stateful }}
metadata:
  {{- include "shoal.metadata" (list . $name (dict)) | nindent 2 }}
spec:
  {{- if not .Values.autoscaling.enabled }}
  replicas: {{ .Values.replicas }}
  {{- else }}
  {{- /* Without the field, Kubernetes would go down to one pod before the autoscaler takes over. */}}
  {{- with dig "spec" "replicas" 0 (include "shoal.runningWorkload" . | fromJson) }}
  replicas: {{ int . }}
  {{- end }}
  {{- end }}
  selector:
    matchLabels:
      {{- include "shoal.selector" . | nindent 6 }}
  {{- if $stateful }}
  serviceName: {{ $name }}-peers
  podManagementPolicy: Parallel
  {{- else }}
  strategy:
    rollingUpdate:
      maxUnavailable: 0
      maxSurge: 1
  {{- end }}
  template:
    metadata:
      labels:
        {{- include "shoal.selector" . | nindent 8 }}
        {{- with merge (dict) .Values.podLabels .Values.labels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      annotations:
        # Only what needs a restart restarts the pods.
        checksum/shoal.toml: {{ include "shoal.toml" . | replace "\nonly_replica = true" "" | sha256sum }}
        {{- if (.Values.backup).claim }}
        kubectl.kubernetes.io/default-container: shoal
        {{- end }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      serviceAccountName: {{ include "shoal.account" . }}
      automountServiceAccountToken: {{ or (gt (len .Values.endpointNamespaces) 0) (ne (include "shoal.servesObjects" .) "") (ne (include "shoal.updatesSecret" .) "") }}
      # The drain, and what takes a moment after it.
      terminationGracePeriodSeconds: {{ add .Values.drain.wait .Values.drain.bound 15 }}
      securityContext:
        {{- include "shoal.unprivileged" . | nindent 8 }}
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with include "shoal.restored" . }}
      initContainers:
        {{- include "shoal.backupContainer" (list $ (list "restore" . "--if-empty")) | nindent 8 }}
      {{- end }}
      containers:
        - name: shoal
          image: {{ include "shoal.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args:
            - run
            {{- with .Values.extraArgs }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          {{- include "shoal.environment" (list . false) | nindent 10 }}
          ports:
            - {name: http, containerPort: 8080}
            {{- if include "shoal.hasHttps" . }}
            - {name: https, containerPort: 8443}
            {{- end }}
            {{- range $entry := .Values.tcpPorts }}
            - {name: tcp-{{ int .port }}, containerPort: {{ include "shoal.tcpTarget" (list $ $entry) }}}
            {{- end }}
            - {name: internal, containerPort: 8081}
            - {name: peers, containerPort: 7900}
          startupProbe:
            httpGet: {path: /startupz, port: internal}
            periodSeconds: 1
            failureThreshold: 120
          readinessProbe:
            httpGet: {path: /readyz, port: internal}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          livenessProbe:
            httpGet: {path: /livez, port: internal}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          {{- with .Values.resources }}
          resources:
            {{- toYaml . | nindent 12 }}
          {{- end }}
          securityContext:
            {{- include "shoal.confined" . | nindent 12 }}
          volumeMounts:
            {{- include "shoal.mounts" . | nindent 12 }}
            {{- $paths := list }}
            {{- range .Values.extraVolumeMounts }}{{ $paths = append $paths (clean .mountPath) }}{{ end }}
            {{- if not (has "/var/tmp" $paths) }}
            - {name: shoal-uploads, mountPath: /var/tmp}
            {{- end }}
        {{- if (.Values.backup).claim }}
        {{- $flags := list "backup" "--to=/var/backups/shoal" (printf "--every=%s" .Values.backup.every) (printf "--keep=%d" (int .Values.backup.keep)) }}
        {{- if not $stateful }}{{ $flags = append $flags "--any-node" }}{{ end }}
        {{- if and $stateful .Values.backup.queues }}{{ $flags = append $flags "--queues" }}{{ end }}
        {{- include "shoal.backupContainer" (list . $flags) | nindent 8 }}
        {{- end }}
        {{- with .Values.extraContainers }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      volumes:
        - name: node
          configMap: {name: {{ $name }}}
        - name: routes
          configMap: {name: {{ .Values.configMap | default (printf "%s-routes" $name) | quote }}}
        - name: shoal-uploads
          emptyDir: {}
        - name: region
          secret: {secretName: {{ $name }}-region-{{ include "shoal.region" . }}}
        {{- if not $stateful }}
        # Outlives a restart of the container, and not the pod.
        - name: state
          emptyDir: {}
        {{- end }}
        {{- with (.Values.backup).claim }}
        - name: backups
          persistentVolumeClaim: {claimName: {{ quote . }}}
        {{- end }}
        {{- with .Values.tls.secretName }}
        - name: tls
          secret: {secretName: {{ quote . }}}
        {{- end }}
        {{- range uniq .Values.secrets }}
        - name: {{ include "shoal.secretVolume" . }}
          secret: {secretName: {{ quote . }}}
        {{- end }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      topologySpreadConstraints:
        {{- if .Values.topologySpreadConstraints }}
        {{- toYaml .Values.topologySpreadConstraints | nindent 8 }}
        {{- else }}
        {{- range list "topology.kubernetes.io/zone" "kubernetes.io/hostname" }}
        - topologyKey: {{ . }}
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              {{- include "shoal.selector" $ | nindent 14 }}
          # Else pods that are about to go would count.
          matchLabelKeys: [{{ ternary "controller-revision-hash" "pod-template-hash" $stateful }}]
        {{- end }}
        {{- end }}
      {{- with .Values.affinity }}
      affinity:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- include "shoal.placement" . | nindent 6 }}
  {{- if $stateful }}
  volumeClaimTemplates:
    - metadata:
        name: state
      spec:
        accessModes: {{ .Values.persistence.accessModes | toJson }}
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.persistence.size }}
  {{- end }}
{{- end }}
