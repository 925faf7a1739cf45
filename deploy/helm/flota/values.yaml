# docs/kubernetes.md explains how these settings work together. The chart refuses unknown values.
# `helm upgrade --reuse-values` leaves a section such as metrics or dashboard off if the release has none.
# --reset-then-reuse-values gives it the defaults.

# No image is published. Build deploy/Dockerfile, push it to your registry, and name it here.
image:
  repository: flota-broker
  # Default: the chart's appVersion.
  tag: ""
  # sha256:..., used instead of the tag.
  digest: ""
  pullPolicy: IfNotPresent
# For example [{name: my-registry}].
imagePullSecrets: []

# The name of the chart's objects. Default: RELEASE-flota, or RELEASE if that contains "flota".
fullnameOverride: ""

# The number of brokers. Ignored if autoscaling.enabled is true.
replicaCount: 3
# OrderedReady starts and stops one broker at a time, and waits while one is not ready. Parallel does not wait, so it can
# stop brokers that others must drain into. Default: the policy of the running StatefulSet, or else OrderedReady.
# With OrderedReady, a broker must be ready for 15 s before the next one starts or restarts.
# With Parallel, `helm upgrade` refuses to restart brokers during a scale-in, while one is not ready (except the
# highest, which restarts first) or with autoscaling.minReplicas=1, and refuses to scale in during a rollout.
# Kubernetes 1.33 ignores minReadySeconds with Parallel, so from the next change to the pods their readiness probe must
# pass for 15 s instead.
# `helm template` and Argo CD cannot read the running policy, so set it here for a fleet that has Parallel.
# To change the policy, or to roll back to another, first run `kubectl delete statefulset NAME --cascade=orphan`, which
# stops no broker. With `helm template` or Argo CD, use a fixed replicaCount meanwhile, or the fleet shrinks to one broker.
podManagementPolicy: ""

# The TCP port of each broker, with or without TLS.
port: 6379
# The family of the pods' primary addresses: IPv4 or IPv6.
# With IPv6, services that listen for announcements need FLOTA_DISCOVER=[::]:63000. @imqueue supports only IPv4.
ipFamily: IPv4

# A broker has no CPU limit by default, because throttling delays every client of a single-threaded server.
resources:
  requests:
    cpu: 500m
  # Kubernetes also uses the memory limit as the request, unless you set one.
  limits:
    memory: 1Gi
# The server refuses new messages above this size, such as 600Mi. Default: half of the memory limit; at most 80% of it.
# The rest is for the rewrite of the append-only file, client buffers and the announcer.
maxmemory: ""
# More lines for the server's configuration file, such as "appendfsync always".
serverConfig: ""

discovery:
  # Brokers announce themselves to the pods of their namespace that have this label, and accept connections from them.
  label:
    key: flota-fleet
    # Default: the name of the chart's objects.
    value: ""
  # The fleet's name and the UDP port of announcements. Services must use the same values.
  name: imq-broker
  port: 63000
  # More destinations as HOST:PORT, such as the headless Service of pods in another namespace.
  # Brokers watch only their own namespace, so @imqueue services elsewhere need this. Give their Service
  # publishNotReadyAddresses: true, and name it like listeners.billing.svc:63000.
  extraTargets: []

drain:
  # A broker that is removed or evicted first moves its messages to the other brokers. Without this they stay on its volume.
  # A restart drains too without persistence, with persistence.whenScaled=Delete, or if the Kubernetes API does not answer.
  enabled: true
  # The time limit of the drain. The pod's termination grace period is 30 s longer.
  # A broker takes from about 25 s up to that period to stop.
  timeoutSeconds: 120
  # The hook NAME-scale-in refuses a scale-in that would fill the remaining brokers above 80% of maxmemory, or that
  # removes a broker which it cannot read. Helm's --no-hooks skips it once.
  #   auto    It runs before a `helm upgrade` that removes brokers, and before a `helm rollback`.
  #   always  It runs before every upgrade, and `helm template` prints it. For Argo CD; not for `kubectl apply`.
  #   never   It does not run.
  # In a rollback and with Argo CD, it sees only brokers whose pods have an address, and not a change of maxmemory.
  # Nothing is checked with drain.enabled=false, replicaCount=0 or an image of 0.1.0, or in a rollback to the chart 0.1.0
  # or to a revision that leaves the size to the autoscaler.
  checkScaleIn: auto

persistence:
  # If false, the data is in an emptyDir: it survives a restart of the container, but not the deletion of the pod.
  enabled: true
  # At least four times maxmemory. Kubernetes does not allow changes to size or storageClass after the installation.
  # To grow the volumes, edit each claim, run `kubectl delete statefulset NAME --cascade=orphan`, and upgrade with the
  # new size. The space is for the append-only file and its rewrite.
  size: 8Gi
  # Default: the cluster's default class. "-" selects volumes that have no class.
  storageClass: ""
  # Retain or Delete. Kubernetes does not know whether a drain succeeded, so Delete can delete messages.
  whenScaled: Retain
  whenDeleted: Retain

# Gives each of the replicaCount brokers a replica, and runs three Sentinels. See docs/replication.md.
# Broker N is the StatefulSet NAME-N, and each pod gets a Service with a cluster IP. Of drain, only checkScaleIn applies,
# and podManagementPolicy does not. Helm needs permission to list volume claims, and refuses to switch this on or off or to
# lower replicaCount. To remove the last broker N, run `flota drain --move` on its primary, then
# `kubectl delete statefulsets,services,pvc --selector=app.kubernetes.io/instance=RELEASE,flota/broker=N`, and lower
# replicaCount. To change the password, port or TLS, delete all pods of brokers and Sentinels together afterwards.
replication:
  enabled: false
  # The two servers of a broker, and the three Sentinels, must run on nodes that differ in this label.
  # topology.kubernetes.io/zone survives the loss of a zone. "" lets them share a node, which is only good for tests.
  topologyKey: kubernetes.io/hostname
  # RollingUpdate restarts one server of every broker at the same time, so replicated sends wait until one has
  # synchronised. With OnDelete, you delete the servers' pods yourself, each when all others are ready.
  # A server or Sentinel is ready when its readiness probe has passed for 15 s, as with podManagementPolicy Parallel.
  updateStrategy: RollingUpdate
  # Sentinels share the brokers' image, password, certificate, storage class, security contexts, nodeSelector and
  # tolerations. A Sentinel's volume holds its configuration, which includes the password.
  sentinel:
    size: 1Gi
    resources:
      requests:
        cpu: 50m
      limits:
        memory: 128Mi

# A CronJob that saves a snapshot of every broker. See docs/kubernetes.md.
backup:
  # The volume claim to write to, which turns backups on. It needs room for keep + 1 backups, and serves one fleet.
  # Helm lists the CronJobs when you set it, and refuses the claim of another release.
  existingClaim: ""
  schedule: "0 * * * *"
  # The number of backups to keep. Older ones are deleted only after a backup has succeeded.
  keep: 24
  # The time limit of a Job, including its retries.
  timeoutSeconds: 1800
  resources:
    requests:
      cpu: 50m
    limits:
      memory: 256Mi

# auth, signing and tls each generate a Secret unless existingSecret names one. `helm upgrade` keeps the generated
# values. `helm template` and Argo CD cannot read them back, so set existingSecret if you deploy that way.
# The generated Secrets are NAME-auth, NAME-signing and NAME-tls. They are immutable, so that such a change fails
# instead of locking services out.
auth:
  # Require a password.
  enabled: true
  existingSecret: ""
  # The Secret's entry that holds the password.
  secretKey: password

signing:
  # Sign announcements. Services without the key, including @imqueue services, still read them.
  enabled: true
  existingSecret: ""
  # The Secret's entry that holds the keys, one hexadecimal key a line. The first signs, and all verify.
  secretKey: keys

tls:
  # Accept only TLS connections.
  enabled: false
  # A Secret with tls.crt, tls.key and ca.crt. Brokers also use the certificate as clients of each other.
  # So does the dashboard, and the certificate needs the usages serverAuth and clientAuth. A generated Secret is valid
  # for ten years, and also has client.crt and client.key for services.
  existingSecret: ""
  # The DNS name in the brokers' certificate. Default: NAME.NAMESPACE.svc.
  serverName: ""
  # Require a client certificate that ca.crt has signed.
  authClients: true

serviceAccount:
  create: true
  # Default: the name of the chart's objects. Required if create is false.
  name: ""
  annotations: {}

rbac:
  # Create a Role that lets brokers list and watch the pods of their namespace. With persistence, they may also get their
  # StatefulSet, get and patch its claims, and create events. If your own Role lacks these, every restart drains, and no
  # claim gets the label flota/state.
  create: true
  # If false, the Role grants only list. Brokers then poll, so new pods hear them later.
  watch: true

networkPolicy:
  enabled: true
  # More peers that may connect to brokers, besides the pods with discovery.label. For example:
  #   - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: billing}}
  extraClients: []
  # A policy that selects a pod changes all of the pod's ingress, so each service chooses with this pod label:
  #   isolated  The pod accepts announcements from brokers, and whatever your own policies allow.
  #   open      The pod accepts announcements only from brokers, and all other traffic from anywhere.
  # No policy of this chart selects a service pod without the label.
  serviceLabel: flota-ingress
  egress:
    # Limit brokers to each other, the pods with discovery.label, DNS and the Kubernetes API.
    # Also turn this on in a namespace that denies egress by default.
    enabled: false
    # The addresses (CIDR) and ports in `kubectl get endpointslice kubernetes -n default`. No address means any.
    apiServer:
      cidrs: []
      ports: [443, 6443]
    # More peers that receive announcements. Required with discovery.extraTargets.
    extraListeners: []

metrics:
  # Each broker's announcer serves /metrics, /healthz and /readyz, without authentication. The probes use the last two.
  # If false, the probes check only the server. For an image whose flota has no --metrics, set this and
  # dashboard.enabled to false.
  enabled: true
  port: 9464
  # Add the annotations prometheus.io/scrape and prometheus.io/port to the pods, unless podAnnotations has such a key.
  annotations: true
  # The peers that the network policy lets connect to this port. Default: all pods of the cluster. Probes need no entry.
  scrapers:
    - namespaceSelector: {}
  # For the Prometheus Operator, which must be installed. The dashboard gets a PodMonitor too, with its token.
  podMonitor:
    enabled: false
    # The labels that your Prometheus selects, such as {release: kube-prometheus-stack}.
    labels: {}

# `flota dash`: the web page, and the metrics of the whole fleet. It shares the brokers' image, security contexts,
# nodeSelector and tolerations.
# Delete a dashboard that you deployed yourself, or Grafana counts the fleet twice.
dashboard:
  # true, false or auto. auto is true unless the token would be the only generated Secret, which `helm template` and
  # Argo CD would replace each time.
  enabled: auto
  port: 8630
  # A Secret with the token that the page and /metrics require, of at least 16 characters. Default: a generated one.
  existingSecret: ""
  secretKey: token
  # Let everyone who has the token change messages and groups, for example replay dead letters.
  allowChanges: false
  # The FLOTA_NAMESPACE of your services.
  keyNamespace: ""
  # More flags, such as [--expect-brokers=3, --allow-host=flota.example.com].
  # Behind an Ingress, --allow-host is required.
  extraArgs: []
  # The peers that the network policy lets connect, including Prometheus. Default: all pods of the cluster.
  clients:
    - namespaceSelector: {}
  resources:
    requests:
      cpu: 100m
    limits:
      memory: 512Mi

podDisruptionBudget:
  enabled: true
  maxUnavailable: 1

# A HorizontalPodAutoscaler, which needs the cluster's metrics server.
# A fleet keeps its size when `helm upgrade` adds it. With `helm template` or Argo CD, it shrinks towards one broker until
# the autoscaler acts. To prevent that, use server-side apply, and first give the current size a second owner:
#   echo '{"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": "flota"}, "spec": {"replicas": 3}}' |
#     kubectl apply --server-side --field-manager=handover -f -
autoscaling:
  enabled: false
  minReplicas: 2
  maxReplicas: 8
  # The average CPU use of a broker to aim for. A server runs commands on one core, so stay well below 1000m.
  targetCPU: 600m
  # Also follow the servers' used memory. This needs a metrics adapter: see deploy/monitoring/prometheus-adapter.yaml.
  memory:
    enabled: false
    # The average share of maxmemory to aim for, from 10 to 70. A new broker takes over no stored messages, so the older
    # brokers stay above the average.
    targetPercent: 50
  # Without memory.enabled, the fleet never shrinks. Set this if minReplicas or extraMetrics covers your largest backlog.
  scaleDownWithoutMemory: false
  # More entries for the autoscaler's spec.metrics.
  extraMetrics: []
  # The load must stay low for this long before a broker is removed.
  # Brokers are removed one at a time, at least 5 minutes or one termination grace period apart.
  scaleDownAfterSeconds: 900

# Timing of the probes. Startup and liveness also pass while the server loads its data, runs a long script or drains.
startupProbe:
  periodSeconds: 2
  timeoutSeconds: 5
  failureThreshold: 150
readinessProbe:
  periodSeconds: 5
  timeoutSeconds: 5
  failureThreshold: 3
# A broker that fails this probe is killed 10 s later, unless you add terminationGracePeriodSeconds.
livenessProbe:
  periodSeconds: 20
  timeoutSeconds: 10
  failureThreshold: 6

# These meet the restricted pod security level. If the platform assigns user ids, set the three ids to null.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 999
  runAsGroup: 999
  fsGroup: 999
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]

# Default: prefer different nodes and zones.
topologySpreadConstraints: []
affinity: {}
nodeSelector: {}
tolerations: []
priorityClassName: ""
# Every pod gets these: brokers, Sentinels, the dashboard, and the Jobs that back up and that check a scale-in.
# If they inject a sidecar, it must be a native one, or those Jobs never complete.
podLabels: {}
podAnnotations: {}

# More variables for the broker container, such as [{name: FLOTA_ALLOW, value: 10.0.0.0/8}].
extraEnv: []
# More containers and volumes for the pod, such as a metrics exporter.
extraContainers: []
extraVolumes: []
extraVolumeMounts: []
