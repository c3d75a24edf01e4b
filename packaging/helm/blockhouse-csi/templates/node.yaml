{{- $kubelet := clean .Values.node.kubeletDir -}}
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: blockhouse-csi-node
  namespace: {{ quote .Release.Namespace }}
spec:
  selector:
    matchLabels: {{ include "blockhouse.labels" "node" }}
  template:
    metadata:
      labels: {{ include "blockhouse.labels" "node" }}
    spec:
      automountServiceAccountToken: false
      priorityClassName: system-node-critical
      imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
      nodeSelector: {{ toJson .Values.node.nodeSelector }}
      tolerations:
        - operator: Exists
      hostNetwork: true # iscsid and multipathd listen on abstract sockets.
      hostIPC: true # The device mapper waits for udev on a semaphore.
      hostPID: true # The plugin uses the host's /proc and systemctl.
      containers:
        - name: driver
          image: {{ include "blockhouse.image" . }}
          args:
            - node
            - --name=$(NODE_NAME)
            - --max-volumes={{ int .Values.node.maxVolumes }}
            {{- with .Values.node.trimInterval }}
            - {{ print "--trim-interval=" . | quote }}
            {{- end }}
          env:
            - name: NODE_NAME
              valueFrom:
                fieldRef: {fieldPath: spec.nodeName}
          securityContext: {privileged: true}
          resources: {{ toJson .Values.resources }}
          terminationMessagePolicy: FallbackToLogsOnError
          volumeMounts:
            - {name: socket, mountPath: /csi}
            - {name: host, mountPath: /host, mountPropagation: Bidirectional}
        - name: registrar
          image: {{ printf "%s/%s" (include "sidecarRepository" .) .Values.sidecars.registrar | quote }}
          args:
            - --csi-address=/csi/csi.sock
            - {{ printf "--kubelet-registration-path=%s/plugins/csi.blockhouse.io/csi.sock" $kubelet | quote }}
          securityContext: {{ include "blockhouse.unprivileged" . }}
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            - {name: socket, mountPath: /csi}
            - {name: registration, mountPath: /registration}
      volumes:
        - name: host
          hostPath: {path: /, type: Directory}
        - name: socket
          hostPath: {path: {{ print $kubelet "/plugins/csi.blockhouse.io" | quote }}, type: DirectoryOrCreate}
        - name: registration
          hostPath: {path: {{ print $kubelet "/plugins_registry" | quote }}, type: Directory}
