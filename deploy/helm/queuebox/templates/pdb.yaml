apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "queuebox.objectName" . }}
  labels: {{- include "queuebox.serverLabels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  # No replica is ready during a database outage. That must not block a node drain.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {{- include "queuebox.serverLabels" . | nindent 6 }}
