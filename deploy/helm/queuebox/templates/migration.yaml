{{- if .Values.migration.enabled }}
{{- $env := include "queuebox.userEnv" . | fromJson }}
{{- $secrets := dict "storage" (.Values.secrets.migration | default .Values.secrets.storage) }}
{{- if $env.QUEUEBOX_CONFIG }}
{{- $_ := set $secrets "config" .Values.secrets.config }}
{{- end }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "queuebox.objectName" . }}-migrate
  labels: {{- include "queuebox.serverLabels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    # Keep a failed Job so that its log can be read.
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 3
  template:
    metadata:
      labels: {{ toJson .Values.podLabels }}
      annotations: {{ omit (.Values.podAnnotations | default dict) "prometheus.io/scrape" "prometheus.io/port" | toJson }}
    spec:
      {{- include "queuebox.pod" . | nindent 6 }}
      automountServiceAccountToken: false
      restartPolicy: Never
      containers:
        - name: migrate
          {{- include "queuebox.container" . | nindent 10 }}
          args:
            - migrate
            {{- /* secrets.migration also applies if the server's URL does not come from secrets.storage. */}}
            {{- $file := dig "QUEUEBOX_STORAGE_FILE" "value" "/etc/queuebox/storage/url" $env }}
            {{- $elsewhere := or $env.QUEUEBOX_STORAGE (ne (dir $file) "/etc/queuebox/storage") }}
            {{- if and .Values.secrets.migration $elsewhere }}
            - --storage-file=/etc/queuebox/storage/url
            {{- end }}
          {{- $keep := and .Values.secrets.migration "/etc/queuebox/storage" }}
          volumeMounts: {{- include "queuebox.mounts" (dict "Values" .Values "secrets" $secrets "keep" $keep) | trim | nindent 12 }}
      volumes: {{- include "queuebox.volumes" (dict "Values" .Values "secrets" $secrets) | trim | nindent 8 }}
{{- end }}
