# A claim, and a pod that appends to a file on its volume.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: example
spec:
  storageClassName: blockhouse
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 1Gi}
---
apiVersion: v1
kind: Pod
metadata:
  name: example
spec:
  containers:
    - name: writer
      image: busybox:1.37
      command: [sh, -c, "while date >>/data/log; do sleep 10; done"]
      volumeMounts:
        - {name: data, mountPath: /data}
  volumes:
    - name: data
      persistentVolumeClaim: {claimName: example}
