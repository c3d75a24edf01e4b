{{- $sidecars := dict
  "provisioner" (list "--worker-threads=8" "--extra-create-metadata" "--default-fstype=ext4")
  "attacher" (list "--worker-threads=8")
  "resizer" (list "--workers=8" "--handle-volume-inuse-error=false") }}
{{- if .Values.snapshots }}
{{- $_ := set $sidecars "snapshotter" (list "--worker-threads=8" "--extra-create-metadata" "--feature-gates=CSIVolumeGroupSnapshot=false") }}
{{- end -}}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: blockhouse-csi-controller
  namespace: {{ quote .Release.Namespace }}
spec:
  replicas: {{ .Values.controller.replicas }}
  selector:
    matchLabels: {{ include "blockhouse.labels" "controller" }}
  template:
    metadata:
      labels: {{ include "blockhouse.labels" "controller" }}
    spec:
      serviceAccountName: blockhouse-csi-controller
      priorityClassName: system-cluster-critical
      imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
      nodeSelector: {{ toJson .Values.controller.nodeSelector }}
      tolerations: {{ toJson .Values.controller.tolerations }}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{ include "blockhouse.labels" "controller" }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 65534
        runAsGroup: 65534
        fsGroup: 65534
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: driver
          image: {{ include "blockhouse.image" . }}
          args: [controller{{ with .Values.controller.hostRetention }}, {{ print "--host-retention=" . | quote }}{{ end }}]
          securityContext: {{ include "blockhouse.unprivileged" . }}
          resources: {{ toJson .Values.resources }}
          terminationMessagePolicy: FallbackToLogsOnError
          volumeMounts:
            - {name: socket, mountPath: /csi}
            - {name: token, mountPath: /etc/blockhouse-csi, readOnly: true}
        {{- range $name, $args := $sidecars }}
        - name: {{ $name }}
          image: {{ printf "%s/%s" (include "sidecarRepository" $) (get $.Values.sidecars $name) | quote }}
          args:
            - --csi-address=/csi/csi.sock
            - --timeout=60s
            - --leader-election
            - --leader-election-namespace={{ $.Release.Namespace }}
            {{- toYaml $args | nindent 12 }}
          securityContext: {{ include "blockhouse.unprivileged" $ }}
          resources: {{ toJson $.Values.resources }}
          volumeMounts:
            - {name: socket, mountPath: /csi}
        {{- end }}
      volumes:
        - name: socket
          emptyDir: {}
        - name: token
          secret:
            secretName: {{ quote .Values.tokenSecret }}
