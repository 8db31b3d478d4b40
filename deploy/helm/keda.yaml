# Scales the Deployment "mail-worker" with the work in the queue "mail", down to zero. It requires
# KEDA (https://keda.sh/docs/latest/scalers/metrics-api/) and the chart value http.expose=true.
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata:
  name: mail-worker
spec:
  scaleTargetRef:
    name: mail-worker
  # For a steady stream of short jobs, use 1: demand is mostly 0 while a worker keeps up.
  minReplicaCount: 0
  maxReplicaCount: 20
  triggers:
    - type: metrics-api
      metadata:
        # The Service "queuebox" in the namespace "default". Use https if it has a certificate.
        url: http://queuebox.default.svc:7422/v1/queues/mail/stats
        # The running messages and, unless the queue is paused, those that wait for a worker or for
        # ingestion. It is at least 1 while messages wait for a slot in their group.
        # A rate limit does not lower it, so give a rate-limited queue a max_in_flight, which does.
        valueLocation: demand
        # The target number of messages per worker pod.
        targetValue: "50"
        authMode: bearer
      authenticationRef:
        name: queuebox-observer
---
# The Secret holds a token with the observer role. If the server has no auth file, remove this
# object, authMode and authenticationRef.
apiVersion: keda.sh/v1alpha1
kind: TriggerAuthentication
metadata:
  name: queuebox-observer
spec:
  secretTargetRef:
    - {parameter: token, name: queuebox-observer, key: token}
