# A pod that appends records to a filesystem and to a block volume, and notes each synced record
# in a directory of the test.
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: writer}
spec:
  selector:
    matchLabels: {app: writer}
  template:
    metadata:
      labels: {app: writer}
    spec:
      containers:
        - name: writer
          image: localhost/labcsi:lab
          args: [append, /notes/$(UID), /ext4/records, /dev/records]
          env:
            - name: UID
              valueFrom:
                fieldRef: {fieldPath: metadata.uid}
          volumeMounts:
            - {name: notes, mountPath: /notes}
            - {name: ext4, mountPath: /ext4}
          volumeDevices:
            - {name: block, devicePath: /dev/records}
      volumes:
        - name: notes
          hostPath: {path: /lab/notes, type: Directory}
  volumeClaimTemplates:
    - metadata: {name: ext4}
      spec:
        storageClassName: blockhouse
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 256Mi}
    - metadata: {name: block}
      spec:
        storageClassName: blockhouse
        accessModes: [ReadWriteOnce]
        volumeMode: Block
        resources:
          requests: {storage: 256Mi}
