# docs/containers.md has the steps. The pods of the release `shop` are shop-0, shop-1 and so on.

image:
  # Where you have pushed the image of ops/package/build.
  repository: dynkv
  # Default: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# The number of pods, at least 3. Before you lower it, let the last pods leave.
nodes: 3

# The processor cores of each pod, in place of resources.requests.cpu. A pod runs one node for every
# two cores, and needs their certificates: `dyn cert node POD --cores C`. Give it at least 128Mi of
# memory for each node. 0 leaves the request as it is.
cores: 0

# In place of `nodes`: three or more values of the label topology.kubernetes.io/zone. The pods are
# then shop-eu-a-0 and so on. The first three zones must keep their order.
#   - { name: eu-a, nodes: 1 }
zones: []

# The secret with ca.pem, and POD.pem and POD.key for each pod. A pod sees only ca.pem and its own
# two files, as they were at its start. Default: RELEASE-nodes.
nodeSecret: ""

founding:
  # The job founds the cluster with the first nodes of three pods, and all others join. Switch it
  # off after one of these three has left.
  enabled: true
  # The secret with an admin's cluster file, ops.toml. Default: RELEASE-ops.
  secret: ""
  # These two can never be changed. With 0, the partitions fit the pods and the cores of the first
  # installation: 40 for each node, rounded up to a power of two, and at least 256.
  partitions: 0
  replicas: 3

storage:
  # To raise it later, see "Larger disks" in docs/containers.md.
  size: 10Gi
  # Default: the default storage class.
  className: ""

# A scheduled backup of the whole cluster: see docs/backup.md.
backup:
  enabled: false
  # An existing PersistentVolumeClaim for the backups, on other storage than the nodes' disks. The
  # chart never creates or deletes it. It needs room for `keep` backups and three more.
  claim: ""
  schedule: "30 4 * * *"
  keep: 7
  # The time limit of a job, with all its attempts.
  deadlineHours: 21
  # The secret with an admin's cluster file, ops.toml. Default: that of the founding.
  secret: ""
  resources:
    requests: { cpu: 100m, memory: 128Mi }
    limits: { memory: 512Mi }

# Copies new backups to object storage every hour. The secret RELEASE-rclone has rclone.conf.
upload:
  # A place in rclone's notation, such as vault:shop-backups. Empty for no upload.
  to: ""
  image: rclone/rclone:1

restore:
  # The name of a backup on backup.claim. While it is set, no node runs, and a job fills the empty
  # volume of each pod.
  from: ""
  # Needed with `from`: the record of `dyn cert revoke` (--set-file restore.revoked=FILE), or `none`
  # if nothing was revoked since the backup.
  revoked: ""
  # As in `dyn snapshot restore --generation`. 0 means one above the generation of the backup.
  generation: 0
  # The first node of each pod whose node has another name than the pod, such as shop-3: shop-3b.
  nodes: {}

# The nodes of a pod divide its memory limit.
resources:
  requests: { cpu: "1", memory: 1Gi }
  limits: { memory: 1Gi }

# Whether the nodes also answer Redis clients, at port 6379 of the service: see docs/redis.md.
redis: false

# Further settings of the nodes, such as DYN_LOG: debug. For IPv6, set DYN_LISTEN to "[::]:7400",
# DYN_HTTP to "[::]:7480", and with `redis` also DYN_REDIS to "[::]:6379".
env: {}

# Leaves the ids of the user and the group to the platform, as OpenShift demands. Otherwise 7400.
platformAssignsUser: false

clusterDomain: cluster.local
nodeSelector: {}
tolerations: []
podAnnotations: {}
# Each node needs a machine of its own. Switch this off only to try the chart on one machine.
separateMachines: true
