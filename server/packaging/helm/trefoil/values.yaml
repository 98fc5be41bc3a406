# Required. The image that you have built from server/packaging/Containerfile.
image: ""
imagePullSecrets: []

# The cluster's name, as in its certificates, and its region. Neither can change after the installation.
cluster: prod
region: main
# Required. Three or more values of the machines' label topology.kubernetes.io/zone. The list cannot change either.
zones: []

# The nodes with data in each zone. Changing this resizes the cluster.
nodesPerZone: 1
# Further pods in each zone, which replace a node whose pod cannot start.
sparesPerZone: 0
# How long the cluster waits for a change of mind before it moves data.
settle: 1m
# How long a node that a shrink has switched off stays a member. After that, its volume is erased when it is next used.
keepParked: 3d

# Settings of docs/settings.md, by section. For example:
#   backup: { bucket: example-backups, region: eu-west-1, prefix: trefoil }
#   topology: { replace_after_s: 600 }
settings:
  auth: { superusers: [admin], cql_requires_password: true }
  log: { format: json }

# Each node's volume. Kubernetes cannot change these in a StatefulSet. The class must bind with WaitForFirstConsumer.
storage:
  size: 100Gi
  className: ""

# The nodes' pods. Two of them never share a machine.
resources:
  requests: { cpu: "2", memory: 4Gi }
  limits: { memory: 4Gi }
nodeSelector: {}
tolerations: []
priorityClassName: ""
podAnnotations: {}
# How long an evicted pod keeps serving. It must cover the time for which DNS answers are cached.
preStopSeconds: 30
# The group that owns the volumes. Set it to null where the platform assigns one, as OpenShift does.
fsGroup: 9440

# Who may do what in the backup bucket. Each of the three has a service account: RELEASE-nodes, RELEASE-admin and
# RELEASE-prune. `annotations` go on that account, for IRSA. `secret` names a Secret with AWS_* variables instead.
bucketAccess:
  nodes: { annotations: {}, secret: "" }
  admin: { annotations: {}, secret: "" }
  prune: { annotations: {}, secret: "" }

# A CronJob that deletes the backups which `settings.backup` no longer keeps. There is none without a schedule.
prune:
  schedule: ""
  # Further options of `trefoil backup prune`, such as --expire-tag=weekly.
  args: []
