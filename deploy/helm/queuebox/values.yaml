# No image is published. Build one from the Dockerfile and push it to your registry.
image: localhost/queuebox-server:dev
imagePullSecrets: []
# Set it to null to leave the number to an autoscaler.
# Helm 4.2 ignores a null in a parent chart's values.yaml, so pass it with --set or --values.
replicas: 2

# Names of Secrets that must exist before the chart is installed.
secrets:
  # The key "url" holds the database URL. Do not use SQLite: the pods have no persistent volume.
  # For another key, such as CloudNativePG's "uri", set options.storage-file to /etc/queuebox/storage/uri.
  # If options or env supply the URL without this Secret, set it to "".
  storage: queuebox-storage
  # Like storage, for a database user that may change the schema. Defaults to storage.
  migration: ""
  # The keys "tls.crt" and "tls.key" hold the certificate and its key. Other keys, such as "ca.crt",
  # are also mounted in /etc/queuebox/tls. If empty, set options.behind-tls-proxy or options.insecure.
  tls: queuebox-tls
  # The key "auth.yaml" holds the file for --auth-file. If empty, set options.insecure.
  auth: queuebox-auth
  # The key "queuebox.yaml" holds the file for --config; other keys can hold the secrets that it
  # names as files. If set, the Service has port 7423 for webhook sources. Restart the pods after a change.
  config: ""

# Give the server its pod's token, which an issuer with "kubernetes: true" in the auth file needs.
mountServiceAccountToken: false

http:
  # Serve the HTTP/JSON API and the console on port 7422 of the Service, with the same TLS and
  # authentication as gRPC. Otherwise they are reachable only with "kubectl port-forward".
  expose: false
  # Host names that clients may use, in addition to the Service's names and those in the certificate.
  hosts: []

# Server options by flag name; see docs/reference/configuration.md. Do not put passwords here.
# An option replaces the value that the chart would give it. If you change a listen address, keep its
# port, which the Service and the probes use.
options:
  log-format: json
# Additional environment variables in the Kubernetes format, such as OTEL_EXPORTER_OTLP_ENDPOINT.
# A variable replaces the option that it stands for.
env: []
# Must be at least 10 s longer than options.drain-timeout, which defaults to 20 s.
terminationGracePeriodSeconds: 35

migration:
  # Run "queuebox-server migrate" before each install and upgrade.
  enabled: true

# The remaining values apply to the server's pods and to the migration's pod.

# A ServiceAccount that exists before the chart is installed. Defaults to the namespace's own.
serviceAccountName: ""
resources:
  requests: {cpu: 100m, memory: 256Mi}
  limits: {memory: 1Gi}
podLabels: {}
podAnnotations:
  # The migration serves no metrics, so its pod does not get these two.
  prometheus.io/scrape: "true"
  prometheus.io/port: "7421"
nodeSelector: {}
affinity: {}
tolerations: []
# Your keys are merged with these. To remove one, set it to null.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  seccompProfile: {type: RuntimeDefault}
# The security context of QueueBox's own container.
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
# Containers, such as a database proxy, that start before QueueBox and stop after it.
# Give a proxy a startupProbe that passes once it listens, because the migration does not wait for it.
sidecars: []
# Additional volumes of the pod, and their mounts in QueueBox's own container. A mount replaces
# the chart's own at the same path, such as /etc/queuebox/tls.
volumes: []
volumeMounts: []
