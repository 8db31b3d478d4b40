{{/* Selects the server pods. The migration pod must not match. */}}
{{- define "queuebox.labels" -}}
app.kubernetes.io/name: queuebox
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* Pod settings that the server and the migration share. */}}
{{- define "queuebox.pod" -}}
securityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  seccompProfile: {type: RuntimeDefault}
imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
nodeSelector: {{ toJson .Values.nodeSelector }}
tolerations: {{ toJson .Values.tolerations }}
{{- end }}

{{/* Container settings that the server and the migration share. */}}
{{- define "queuebox.container" -}}
image: {{ .Values.image | quote }}
resources: {{ toJson .Values.resources }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
env:
  - name: QUEUEBOX_STORAGE_FILE
    value: /etc/queuebox/storage/url
  {{- range $flag, $value := .Values.options }}
  - name: QUEUEBOX_{{ $flag | upper | replace "-" "_" }}
    {{- /* Without toJson, Helm prints 1000000 as 1e+06. */}}
    value: {{ kindIs "string" $value | ternary $value (toJson $value) | quote }}
  {{- end }}
  {{- range .Values.env }}
  - {{ toJson . }}
  {{- end }}
{{- end }}
