{{/* All charts of a release share their named templates, so these avoid the names from "helm create". */}}

{{/* Names the objects. In a dependency, the bare release name belongs to the parent chart. */}}
{{- define "queuebox.objectName" -}}
{{- $name := .Release.Name }}
{{- if not (and .Chart.IsRoot (contains .Chart.Name $name)) }}
{{- $name = printf "%s-%s" $name .Chart.Name | lower | replace "_" "-" }}
{{- end }}
{{- /* With "-migrate", a name must fit in 63 characters. The hash keeps long names distinct. */}}
{{- if gt (len $name) 55 }}
{{- $name = printf "%s-%s" (trunc 46 $name) (sha256sum $name | trunc 8) }}
{{- end }}
{{- $name }}
{{- end }}

{{/* Selects the server pods. The migration pod must not match, nor the pods of another alias. */}}
{{- define "queuebox.serverLabels" -}}
app.kubernetes.io/name: {{ .Chart.Name | quote }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* The environment variable of a flag. */}}
{{- define "queuebox.variable" -}}
QUEUEBOX_{{ . | upper | replace "-" "_" }}
{{- end }}

{{/* The variables from options and env, as a JSON object by name. The last one of a name wins. */}}
{{- define "queuebox.userEnv" -}}
{{- $env := dict }}
{{- range $flag, $value := .Values.options }}
{{- $name := include "queuebox.variable" $flag }}
{{- /* Without toJson, Helm prints 1000000 as 1e+06. */}}
{{- $text := kindIs "string" $value | ternary $value (toJson $value) }}
{{- $_ := set $env $name (dict "name" $name "value" $text) }}
{{- end }}
{{- range .Values.env }}
{{- $_ := set $env .name . }}
{{- end }}
{{- toJson $env }}
{{- end }}

{{/* The flags that the chart passes to the server, unless the user sets the same option. */}}
{{- define "queuebox.serverFlags" -}}
{{- if .Values.secrets.tls }}
tls-cert: /etc/queuebox/tls/tls.crt
tls-key: /etc/queuebox/tls/tls.key
{{- end }}
{{- if .Values.secrets.auth }}
auth-file: /etc/queuebox/auth/auth.yaml
{{- end }}
{{- if .Values.secrets.config }}
config: /etc/queuebox/config/queuebox.yaml
inbox-listen: 0.0.0.0:7423
{{- end }}
{{- if .Values.http.expose }}
{{- $service := include "queuebox.objectName" . }}
{{- $host := printf "%s.%s" $service .Release.Namespace }}
http-listen: 0.0.0.0:7422
http-hosts: {{ concat (list $service $host (print $host ".svc") (print $host ".svc.cluster.local")) .Values.http.hosts | join "," | quote }}
{{- end }}
{{- end }}

{{/* Pod settings that the server and the migration share. */}}
{{- define "queuebox.pod" -}}
{{- with .Values.serviceAccountName -}}
serviceAccountName: {{ quote . }}
{{ end -}}
securityContext: {{ toJson .Values.podSecurityContext }}
imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
nodeSelector: {{ toJson .Values.nodeSelector }}
affinity: {{ toJson .Values.affinity }}
tolerations: {{ toJson .Values.tolerations }}
{{- with .Values.sidecars }}
{{- /* An ordinary container would keep the migration's Job from finishing. */}}
initContainers:
  {{- range . }}
  - {{ mergeOverwrite (dict "restartPolicy" "Always") . | toJson }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Container settings that the server and the migration share. */}}
{{- define "queuebox.container" -}}
image: {{ .Values.image | quote }}
resources: {{ toJson .Values.resources }}
securityContext: {{ toJson .Values.securityContext }}
{{- $env := include "queuebox.userEnv" . | fromJson }}
{{- /* The entries of env keep their order, because a value can refer to an earlier variable. */}}
{{- $names := keys $env | sortAlpha }}
{{- range .Values.env }}
{{- $names = append (without $names .name) .name }}
{{- end }}
env:
  {{- if not (or $env.QUEUEBOX_STORAGE $env.QUEUEBOX_STORAGE_FILE) }}
  - {name: QUEUEBOX_STORAGE_FILE, value: /etc/queuebox/storage/url}
  {{- end }}
  {{- range $names }}
  - {{ get $env . | toJson }}
  {{- end }}
{{- end }}

{{/*
The mounts of .secrets and the user's mounts, which replace those at the same path, except at .keep.
Secrets are mounted whole, because Kubernetes does not update a file that is mounted with subPath.
*/}}
{{- define "queuebox.mounts" -}}
{{- $mounts := dict }}
{{- range $name, $secret := .secrets }}
{{- if $secret }}
{{- $path := print "/etc/queuebox/" $name }}
{{- $_ := set $mounts $path (dict "name" (print "queuebox-" $name) "mountPath" $path "readOnly" true) }}
{{- end }}
{{- end }}
{{- range .Values.volumeMounts }}
{{- if ne .mountPath ($.keep | default "") }}
{{- $_ := set $mounts .mountPath . }}
{{- end }}
{{- end }}
{{- range $mounts }}
- {{ toJson . }}
{{- end }}
{{- end }}

{{/* The volumes of .secrets and the user's volumes, which replace those of the same name. */}}
{{- define "queuebox.volumes" -}}
{{- $names := list }}
{{- range .Values.volumes }}
{{- $names = append $names .name }}
- {{ toJson . }}
{{- end }}
{{- range $name, $secret := .secrets }}
{{- if and $secret (not (has (print "queuebox-" $name) $names)) }}
- name: queuebox-{{ $name }}
  secret: {secretName: {{ quote $secret }}, defaultMode: 0440}
{{- end }}
{{- end }}
{{- end }}
