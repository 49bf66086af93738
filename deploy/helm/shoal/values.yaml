# All values of the chart. Only `region` is required.

# Region that the pods run in, such as eu. Each region of a cluster is a release of its own.
region: ""
# Zone of all pods. Default: the zone of the pod's machine, from Kubernetes 1.35 on.
zone: ""
# Name of the cluster, the same in all regions. Default: the name of the release, followed by -shoal if that is not in it.
clusterName: ""
# Further regions of the cluster. Each gets a Secret here, to be copied there.
regions: []
# Where to find nodes of other regions, such as 10.1.0.9:7900. One reachable address is enough.
join: []
# How long other nodes remember a pod that stopped without leaving the cluster.
forgetAfter: 10m
# Whether pods write rotations and lock-outs into their region's Secret. They get a token for that alone. Needs serviceAccount.create.
updateRegionSecret: true

# Services, routes, limits and so on, as TOML. Pods apply changes without a restart.
#   helm upgrade shoal … --set-file config=shop.toml
config: ""
# Name of an existing ConfigMap to use instead of `config`. Pods read all of its *.toml files.
configMap: ""
# Secrets that `config` refers to: the Secret shop-issuer is mounted at /run/secrets/shop-issuer.
secrets: []

# The cluster stores services, routes and limits itself, and `shoal apply` changes them: source = "cluster". Needs `persistence`.
# `config` then contains only node-level sections, such as [telemetry]. Pods of a new cluster are not ready until the first `shoal apply`.
# A change of these values restarts the pods one by one.
documents:
  enabled: false
  # Which nodes try a change before all nodes serve it, and for how long, such as ["node 1m", "region 10m"]. Empty: no trial.
  trial: ["node 10s"]
  # What documents may refer to in a pod, as in [[config.allow]]: documents, files, env, identities, addresses.
  #   - {documents: ["orders*"], files: [/run/secrets/orders], identities: [kubernetes]}
  allow: []

# Serves Gateways and their routes. The Gateway API CRDs have to be installed first.
gatewayApi:
  enabled: false
  # Name of the GatewayClass. Each release needs its own.
  class: shoal
  createClass: true
  # Namespaces to accept Gateways from. Empty: all.
  # Each Gateway gets a Service in this release's namespace, of this type and with these annotations.
  namespaces: []
  serviceType: LoadBalancer
  serviceAnnotations: {}
  # Additional TOML lines for [kubernetes.gateway], such as: proxy_protocol = ["10.0.0.0/8"]
  settings: ""

# Serves Ingresses, with the annotations of ingress-nginx, behind `service`. `tls.secretName` is then the certificate of hosts without their own.
ingressController:
  enabled: false
  # To run alongside ingress-nginx, set `class` to nginx, and `createClass` and `status` to false.
  class: shoal
  createClass: true
  # Whether Ingresses get the address of `service`, which external-dns publishes.
  status: true
  # Whether Ingresses without a class are served, too.
  withoutClass: false
  # Whether `backend-protocol: HTTPS` works without verifying the certificates of pods.
  unverifiedTls: false

# Settings for both `gatewayApi` and `ingressController`.
objects:
  # Whether several namespaces may have routes for one host.
  sharedHosts: true
  # The namespaces whose Secrets and ConfigMaps the pods may read. Empty: all.
  secretNamespaces: []
  # What objects may refer to outside their own namespace, as in [[config.allow]].
  #   - {documents: ["k8s/shop/*"], providers: [staff], hosts: [oauth2-proxy.auth.svc.cluster.local]}
  allow: []

# Additional TOML lines for tables that the chart writes. A change restarts the pods one by one.
settings:
  # [node], such as: trusted_proxies = ["10.0.0.0/8"]
  node: ""
  # [cluster]
  cluster: ""
  # [admin]
  admin: ""
  # [listen.main] and [listen.https], such as: proxy_protocol = ["10.0.0.0/8"]
  listen: ""

# TLS termination for callers.
tls:
  # Secret with tls.crt and tls.key, as cert-manager creates it. Turns on port 443. A renewed certificate is used without a restart.
  secretName: ""
  # Whether port 80 only redirects to https.
  redirect: false

image:
  # The repository to pull the image from. A released chart has the address of its image here.
  repository: shoal
  # Default: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# Number of pods, unless `autoscaling` is enabled. With more than one, the first pod of a new cluster waits for a second.
replicas: 2

autoscaling:
  enabled: false
  minReplicas: 2
  maxReplicas: 10
  # Target CPU utilization, in percent of the CPU request. 0: do not scale on CPU.
  cpu: 65
  # Requests in progress per pod, from the metric http_server_active_requests; needs an adapter for custom metrics. 0: disabled.
  requests: 0
  # Further metrics, as in a HorizontalPodAutoscaler.
  metrics: []
  # Broker queues to scale on, by their length. Needs KEDA 2.14 or later, which then also scales by `cpu`; excludes `requests` and `metrics`.
  #   type            servicebus, amqp (RabbitMQ) or redis
  #   name            the queue's name in the broker; for redis, NAME of [queue.NAME], and `prefix` if [redis] has one
  #   messages        target number of waiting messages per pod
  #   authentication  name of a TriggerAuthentication of yours in this namespace
  #   metadata        further keys of KEDA's scaler
  #   - {type: servicebus, name: orders, messages: 500, authentication: service-bus, metadata: {namespace: example}}
  queues: []

# Persistent volumes, so that clients, API keys and quotas survive a restart of all pods at once.
# Without volumes, they are kept only while at least one pod is running.
# Queues on disk need them, with a `size` above the sum of the queues' sizes (1GiB each by default).
# They need a default StorageClass, or `storageClass`. Turning this on or off replaces all pods.
persistence:
  enabled: true
  # Whether pods with and without volumes run side by side, so that the new ones get the API keys from the old ones.
  # auto: in the upgrade that turns volumes on or off, until an upgrade finds a new pod ready. With `helm template`, as in Argo CD,
  # set it to true for one upgrade.
  handover: auto
  # Kubernetes does not allow the following values to be changed later.
  size: 1Gi
  storageClass: ""
  accessModes: [ReadWriteOnce]

# Backups of clients, API keys, documents and the region's CA, made by a sidecar container in each pod.
backup:
  # A PersistentVolumeClaim of yours that all pods can mount (ReadWriteMany), and whose volume outlives the namespace. Empty for no backups.
  claim: ""
  # A Secret of yours with the key `passphrase`, of at least 12 bytes.
  passphraseSecret: ""
  every: 24h
  # Number of backups to keep: per pod if the pods have volumes, otherwise in total.
  keep: 14
  # Whether to include the messages in queues on disk.
  queues: false
  resources:
    requests: {cpu: 10m, memory: 32Mi}

# Pods without state start from a backup in backup.claim: the name of its file, or `latest`. Remove this value afterwards.
restore:
  file: ""

# Graceful shutdown, in seconds. `wait`: how long a pod keeps accepting requests so that load balancers can notice.
# `bound`: the maximum time for requests in progress to finish and for queues on disk to deliver their messages.
drain:
  wait: 15
  bound: 30

# Address that pods listen on: "[::]" where they have IPv6 only.
bind: 0.0.0.0

# The Service that callers connect to.
service:
  # ClusterIP, NodePort or LoadBalancer. Default: LoadBalancer with `ingressController`, otherwise ClusterIP.
  type: ""
  port: 80
  tlsPort: 443
  annotations: {}
  loadBalancerClass: ""
  loadBalancerSourceRanges: []
  # Local keeps the address of callers, and is the default for a LoadBalancer. With Cluster, the default for a NodePort, pods see the addresses
  # of the Kubernetes nodes, and the chart turns off `max_connections_per_address`.
  externalTrafficPolicy: ""
  # Further ports, for listeners of your own: {name: partners, port: 9000, targetPort: 9000}
  extraPorts: []

# TCP ports of the Service that are relayed to the pods of another Service, as with the tcp-services of ingress-nginx.
# A change restarts the pods one by one. Not with `documents`.
#   port                 the port that callers connect to
#   service              NAMESPACE/NAME:PORT, with a number or a name as the port; list the namespace in `endpointNamespaces`
#   allow, deny, limit   lists, as in [[tunnel]]; default: those of [defaults]. Its `auth` does not apply
#   acceptProxyProtocol  networks of the load balancers that send a PROXY header
#   sendProxyProtocol    v1 or v2: the PROXY header that the Service's pods get
#   targetPort           the port in shoal's pods; default: the one that running pods have, else `port`, plus 21000 if it is below 1024 or shoal's own
#   - {port: 5432, service: "db/postgres:5432", allow: [10.0.0.0/8]}
tcpPorts: []

# Ingress in front of the Service, for clusters whose load balancer is an ingress controller. Name the controller's addresses in
# `settings.node`, as trusted_proxies = ["10.0.0.0/8"], or all callers count as one.
ingress:
  enabled: false
  className: ""
  annotations: {}
  # Empty: all hosts.
  hosts: []
  tls: []

# Service of type LoadBalancer through which other regions find this one. Make it internal by annotations.
regionGate:
  enabled: false
  annotations: {}
  loadBalancerClass: ""

# Namespaces whose Services are endpoints, as in k8s://orders.shop:8080. Pods may read EndpointSlices there.
endpointNamespaces: []

# Join token for nodes outside Kubernetes, in a Secret that a CronJob renews.
joinToken:
  enabled: false
  expires: 7d
  schedule: "17 3 * * *"

# The Job that runs before each install and upgrade. It checks the configuration and creates the Secrets that are missing.
# Another runs before a rollback, and stops one that would lose the API keys.
init:
  enabled: true
  resources: {}

podDisruptionBudget:
  enabled: true
  maxUnavailable: 1

# A NetworkPolicy that allows traffic from callers, other nodes, probes and scrapers.
networkPolicy:
  enabled: false
  # Who may call. Empty: everyone. As `from` in a NetworkPolicy.
  callers: []
  # Networks of other regions' nodes, such as 10.1.0.0/16.
  regions: []
  # Who may read metrics. Empty: everyone in the Kubernetes cluster.
  scrapers: []

# `serviceMonitor` and `prometheusRule` need the Prometheus operator.
serviceMonitor:
  enabled: false
  interval: 30s
  labels: {}
prometheusRule:
  enabled: false
  labels: {}

serviceAccount:
  create: true
  name: ""
  annotations: {}

resources:
  requests:
    cpu: 250m
    memory: 128Mi

# Added to all objects.
labels: {}
annotations: {}
podLabels: {}
podAnnotations: {}

nodeSelector: {}
tolerations: []
affinity: {}
priorityClassName: ""
# Default: spread over zones and machines as well as possible.
topologySpreadConstraints: []

# In addition to what the chart sets: non-root user, read-only file system, no capabilities, seccomp.
# `fsGroup` lets a pod write to its volume; OpenShift chooses it,
# so set it to null there.
podSecurityContext:
  fsGroup: 65532

extraArgs: []
extraEnv: []
extraEnvFrom: []
extraVolumes: []
extraVolumeMounts: []
extraContainers: []
