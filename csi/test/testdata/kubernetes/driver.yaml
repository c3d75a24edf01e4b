# The capabilities of the driver and the chart, for Kubernetes' external-storage suite.
StorageClass: {FromExistingClassName: single}
SnapshotClass: {FromExistingClassName: blockhouse}
VolumeAttributesClass: {FromExistingClassName: limited}
# The nodes are slow guests, so the suite waits as long as the other tests do. The provisioner doubles
# its pause while a deleted volume is still attached.
Timeouts: {PodStart: 10m, PodDelete: 10m, PVDelete: 10m, DataSourceProvision: 10m, SnapshotDelete: 10m}
DriverInfo:
  Name: csi.blockhouse.io
  SupportedSizeRange: {Min: 512Mi}
  MaxFileSize: 104857600
  SupportedFsType: {"": {}, ext4: {}, xfs: {}}
  SupportedMountOption: {noatime: {}}
  Capabilities:
    persistence: true
    block: true
    exec: true
    fsGroup: true
    multipods: true
    multiplePVsSameID: true
    readWriteOncePod: true
    capReadOnlyMany: true
    RWX: true
    controllerExpansion: true
    nodeExpansion: true
    snapshotDataSource: true
    pvcDataSource: true
  StressTestOptions: {NumPods: 4, NumRestarts: 2}
  VolumeSnapshotStressTestOptions: {NumPods: 2, NumSnapshots: 4}
  VolumeModifyStressTestOptions: {NumPods: 4}
