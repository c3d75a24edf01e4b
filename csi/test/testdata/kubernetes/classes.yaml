# The classes that Kubernetes' external-storage suite copies. Its volumes have one replica, because
# a slow node spends most of its time on the events of their paths. The other tests use three.
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: single}
provisioner: csi.blockhouse.io
parameters: {replicas: "1"}
---
apiVersion: storage.k8s.io/v1
kind: VolumeAttributesClass
metadata: {name: limited}
driverName: csi.blockhouse.io
parameters: {iops: "5000"}
