{{- $secrets := pick .Values.secrets "storage" "tls" "auth" "config" }}
{{- $env := include "queuebox.userEnv" . | fromJson }}
{{- if not (kindIs "string" .Values.image) }}
{{- fail "image must be a string that includes the tag, as in --set image=registry.example.com/queuebox-server:v1" }}
{{- end }}
{{- if not (or $secrets.tls $env.QUEUEBOX_TLS_CERT (index .Values.options "behind-tls-proxy") .Values.options.insecure) }}
{{- fail "secrets.tls is empty; set it, options.behind-tls-proxy=true or options.insecure=true" }}
{{- end }}
{{- if not (or $secrets.auth $env.QUEUEBOX_AUTH_FILE .Values.options.insecure) }}
{{- fail "secrets.auth is empty; set it or options.insecure=true" }}
{{- end }}
{{- if not (or $secrets.storage $env.QUEUEBOX_STORAGE $env.QUEUEBOX_STORAGE_FILE) }}
{{- fail "secrets.storage is empty; set it to the name of the Secret that holds the database URL" }}
{{- end }}
{{- $labels := include "queuebox.serverLabels" . | fromYaml }}
{{- range $name, $_ := .Values.podLabels }}
{{- if hasKey $labels $name }}
{{- fail (printf "podLabels must not set %s, by which the Service finds the server's pods" $name) }}
{{- end }}
{{- end }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ include "queuebox.objectName" . }}
  labels: {{- include "queuebox.serverLabels" . | nindent 4 }}
spec:
  {{- if ne (toJson .Values.replicas) "null" }}
  replicas: {{ .Values.replicas }}
  {{- end }}
  minReadySeconds: 5
  strategy:
    rollingUpdate: {maxUnavailable: 0, maxSurge: 1}
  selector:
    matchLabels: {{- include "queuebox.serverLabels" . | nindent 6 }}
  template:
    metadata:
      labels: {{ merge $labels (.Values.podLabels | default dict) | toJson }}
      annotations: {{ toJson .Values.podAnnotations }}
    spec:
      {{- include "queuebox.pod" . | nindent 6 }}
      automountServiceAccountToken: {{ .Values.mountServiceAccountToken }}
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
      containers:
        - name: server
          {{- include "queuebox.container" . | nindent 10 }}
          args:
            - serve
            {{- range $flag, $value := include "queuebox.serverFlags" . | fromYaml }}
            {{- if not (hasKey $env (include "queuebox.variable" $flag)) }}
            - --{{ $flag }}={{ $value }}
            {{- end }}
            {{- end }}
          ports:
            - {name: grpc, containerPort: 7420}
            - {name: metrics, containerPort: 7421}
            - {name: http, containerPort: 7422}
          startupProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 2
            failureThreshold: 60
          livenessProbe:
            httpGet: {path: /livez, port: metrics}
            timeoutSeconds: 5
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 5
            timeoutSeconds: 5
          lifecycle:
            # Keep serving until the Service has stopped sending new connections to this pod.
            preStop:
              sleep: {seconds: 5}
          volumeMounts: {{- include "queuebox.mounts" (dict "Values" .Values "secrets" $secrets) | trim | nindent 12 }}
      volumes: {{- include "queuebox.volumes" (dict "Values" .Values "secrets" $secrets) | trim | nindent 8 }}
