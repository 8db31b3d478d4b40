{{- $env := include "queuebox.userEnv" . | fromJson }}
{{- $tls := or .Values.secrets.tls $env.QUEUEBOX_TLS_CERT }}
apiVersion: v1
kind: Service
metadata:
  name: {{ include "queuebox.objectName" . }}
  labels: {{- include "queuebox.serverLabels" . | nindent 4 }}
spec:
  selector: {{- include "queuebox.serverLabels" . | nindent 4 }}
  ports:
    # Service meshes infer the protocol from the port's name.
    - {name: {{ if $tls }}tls{{ else }}grpc{{ end }}, port: 7420, targetPort: grpc}
    {{- if .Values.http.expose }}
    - {name: {{ if $tls }}https{{ else }}http{{ end }}, port: 7422, targetPort: http}
    {{- end }}
    {{- if .Values.secrets.config }}
    - {name: {{ if $tls }}https{{ else }}http{{ end }}-inbox, port: 7423, targetPort: 7423}
    {{- end }}
