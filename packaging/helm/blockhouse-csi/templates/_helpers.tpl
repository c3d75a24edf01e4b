{{- define "blockhouse.image" -}}
{{ required "image is not set: push the result of \"make csi-image\" to your registry, and add --set image=NAME" .Values.image | quote }}
{{- end }}

{{- define "blockhouse.labels" -}}
{app.kubernetes.io/name: blockhouse-csi, app.kubernetes.io/component: {{ . }}}
{{- end }}

{{- define "blockhouse.unprivileged" -}}
{allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
{{- end }}

{{- define "sidecarRepository" -}}
{{ required "sidecarRepository is not set: add --set sidecarRepository=PREFIX for the images of the CSI sidecars" .Values.sidecarRepository | trimSuffix "/" }}
{{- end }}
