# docs/containers.md has the steps. The pods of the release `shop` are shop-0, shop-1 and so on.

image:
  # Where you have pushed the image of ops/package/build.
  repository: dynkv
  # Default: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# The number of nodes, at least 3. Before you lower it, let the last nodes leave.
nodes: 3

# In place of `nodes`: three or more values of the label topology.kubernetes.io/zone. The pods are
# then shop-eu-a-0 and so on. The first three zones must keep their order.
#   - { name: eu-a, nodes: 1 }
zones: []

# The secret with ca.pem, and POD.pem and POD.key for each pod. Default: RELEASE-nodes.
nodeSecret: ""

founding:
  # The job founds the cluster with three nodes, and the others join. Switch it off after one of
  # these three has left.
  enabled: true
  # The secret with an admin's cluster file, ops.toml. Default: RELEASE-ops.
  secret: ""
  # These two can never be changed.
  partitions: 256
  replicas: 3

storage:
  # To raise it later, see "Larger disks" in docs/containers.md.
  size: 10Gi
  # Default: the default storage class.
  className: ""

# A node divides its memory limit between requests and the store.
resources:
  requests: { cpu: "1", memory: 1Gi }
  limits: { memory: 1Gi }

# Further settings of the nodes, such as DYN_LOG: debug. For IPv6, set DYN_LISTEN to "[::]:7400"
# and DYN_HTTP to "[::]:7480".
env: {}

clusterDomain: cluster.local
nodeSelector: {}
tolerations: []
podAnnotations: {}
# Each node needs a machine of its own. Switch this off only to try the chart on one machine.
separateMachines: true
