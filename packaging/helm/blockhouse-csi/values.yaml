# image is where you have pushed the result of "make csi-image". It is required.
image: ""
# sidecarRepository is the prefix of the sidecars' images: the repository in which Kubernetes
# SIG Storage publishes them, or your mirror of it. It is required.
sidecarRepository: ""
imagePullSecrets: []

# tokenSecret names the Secret whose key "token" holds the file from "clusteradm tenant create".
tokenSecret: blockhouse-csi

storageClass:
  create: true
  name: blockhouse
  default: false
  reclaimPolicy: Delete
  parameters:
    replicas: "3"
  # mountOptions are options of mount(8) for the filesystems, such as noatime.
  mountOptions: []

# snapshots adds the snapshotter and a VolumeSnapshotClass with the name of the StorageClass. The
# cluster must already have the snapshot CRDs and the snapshot controller.
snapshots: false

controller:
  replicas: 2
  # hostRetention is how long the storage cluster keeps the record of a node without volumes. The
  # default is 6h, and 0s keeps the records.
  hostRetention: ""
  nodeSelector:
    kubernetes.io/os: linux
  tolerations: []

node:
  # kubeletDir is the kubelet's --root-dir.
  kubeletDir: /var/lib/kubelet
  # maxVolumes limits the volumes that the scheduler assigns to a node. 0 means no limit.
  maxVolumes: 0
  # trimInterval is how often the space of deleted files is returned. The default is 24h, and 0s
  # turns that off.
  trimInterval: ""
  nodeSelector:
    kubernetes.io/os: linux

# resources applies to each container. With cgroup v2, mkfs and e2fsck run outside those limits.
resources:
  requests:
    cpu: 10m
    memory: 32Mi

sidecars:
  provisioner: csi-provisioner:v6.4.1
  attacher: csi-attacher:v4.10.0
  resizer: csi-resizer:v2.3.1
  snapshotter: csi-snapshotter:v8.7.1
  registrar: csi-node-driver-registrar:v2.15.0
