package deploy_test

import (
	"encoding/json"
	"net/http"
	"os"
	"path"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v3"

	"github.com/queuebox/queuebox/test/e2e"
	"github.com/queuebox/queuebox/test/testutil/need"
)

// manifest holds the fields of a Deployment or Job that the tests inspect.
type manifest struct {
	Kind     string
	Metadata struct{ Annotations map[string]string }
	Spec     struct {
		Template struct {
			Metadata struct{ Labels, Annotations map[string]string }
			Spec     pod
		}
	}
}

type pod struct {
	MountToken   *bool   `yaml:"automountServiceAccountToken"`
	GraceSeconds float64 `yaml:"terminationGracePeriodSeconds"`
	Containers   [1]struct {
		Args   []string
		Env    []struct{ Name, Value string }
		Mounts []map[string]string `yaml:"volumeMounts"`
		Other  map[string]any      `yaml:",inline"`
	}
	Volumes []struct {
		Name   string
		Secret map[string]string
	}
	Other map[string]any `yaml:",inline"`
}

// render runs "helm template" and returns the manifests by kind.
func render(t *testing.T, flags string) map[string]manifest {
	t.Helper()
	need.Program(t, "helm")
	manifests := map[string]manifest{}
	for document := range strings.SplitSeq(shell(t, ".", "helm template queuebox helm/queuebox --kube-version 1.30.0 "+flags), "---\n") {
		var m manifest
		require.NoError(t, yaml.Unmarshal([]byte(document), &m), document)
		manifests[m.Kind] = m
	}
	return manifests
}

// env returns the container's environment, including the image's variables.
func (p pod) env(t *testing.T) []string {
	t.Helper()
	env := imageEnv(t)
	for _, v := range p.Containers[0].Env {
		env = append(env, v.Name+"="+v.Value)
	}
	return env
}

// source returns "SECRET/KEY" for a file that Kubernetes keeps up to date, and "" for other paths.
func (p pod) source(file string) string {
	for _, mount := range p.Containers[0].Mounts {
		for _, volume := range p.Volumes {
			if mount["name"] == volume.Name && mount["mountPath"] == path.Dir(file) && mount["subPath"] == "" {
				return volume.Secret["secretName"] + "/" + path.Base(file)
			}
		}
	}
	return ""
}

func TestHelmLint(t *testing.T) {
	need.Program(t, "helm")
	shell(t, ".", "helm lint --strict helm/queuebox")
}

func TestHelm_DefaultsAreSecure(t *testing.T) {
	manifests := render(t, "")
	require.Contains(t, manifests, "Service")
	require.Contains(t, manifests, "PodDisruptionBudget")
	p := manifests["Deployment"].Spec.Template.Spec
	o := parseServe(t, p.env(t), p.Containers[0].Args)
	require.False(t, o.Insecure)
	require.Equal(t, "0.0.0.0:7420", o.Listen)
	require.Equal(t, "0.0.0.0:7421", o.MetricsListen, "the kubelet must reach the probes")
	require.Equal(t, "127.0.0.1:7422", o.HTTPListen)
	require.Equal(t, "queuebox-storage/url", p.source(o.StorageFile))
	require.Equal(t, "queuebox-tls/tls.crt", p.source(o.TLSCert))
	require.Equal(t, "queuebox-tls/tls.key", p.source(o.TLSKey))
	require.Equal(t, "queuebox-auth/auth.yaml", p.source(o.AuthFile))
	require.GreaterOrEqual(t, p.GraceSeconds, o.DrainTimeout.Seconds()+10)

	for _, secret := range []string{"secrets.tls", "secrets.auth", "secrets.storage"} {
		require.Contains(t, shell(t, ".", `! helm template q helm/queuebox --kube-version 1.30.0 --set "$1="`, secret), secret+" is empty")
	}
}

func TestHelm_RejectsImageTag(t *testing.T) {
	render(t, "--set image=queuebox:v1")
	require.Contains(t, shell(t, ".", `! helm template q helm/queuebox --kube-version 1.30.0 --set image.tag=v1`), "image must be a string")
}

func TestHelmOptions(t *testing.T) {
	for _, security := range []string{"secrets.tls=,options.behind-tls-proxy=true", "secrets.tls=,secrets.auth=,options.insecure=true"} {
		p := render(t, "--set "+security+` --set-json 'options.max-queues=1000000,env=[{"name":"A","value":"b"}]'`)["Deployment"].Spec.Template.Spec
		o := parseServe(t, p.env(t), p.Containers[0].Args)
		require.Empty(t, o.TLSCert)
		require.Equal(t, 1_000_000, o.MaxQueues)
		require.Contains(t, p.env(t), "A=b")
	}
}

func TestHelm_PassesPodValuesToBothPods(t *testing.T) {
	values := filepath.Join(t.TempDir(), "values.yaml")
	require.NoError(t, os.WriteFile(values, []byte(`
serviceAccountName: database-user
podLabels: {team: mail}
podAnnotations: {mesh: "off"}
affinity: {nodeAffinity: {}}
tolerations: [{key: dedicated}]
podSecurityContext: {runAsUser: 1000, runAsGroup: null, fsGroup: null, seccompProfile: null}
securityContext: {readOnlyRootFilesystem: false}
sidecars: [{name: proxy, image: proxy}]
volumes: [{name: ca, secret: {secretName: database-ca}}]
volumeMounts: [{name: ca, mountPath: /ca}]
`), 0o600))
	type object = map[string]any
	manifests := render(t, "--values "+values)
	for _, kind := range []string{"Deployment", "Job"} {
		template := manifests[kind].Spec.Template
		require.Equal(t, "mail", template.Metadata.Labels["team"], kind)
		require.Equal(t, "off", template.Metadata.Annotations["mesh"], kind)
		require.Subset(t, template.Spec.Other, object{
			"serviceAccountName": "database-user",
			"affinity":           object{"nodeAffinity": object{}},
			"tolerations":        []any{object{"key": "dedicated"}},
			"securityContext":    object{"runAsNonRoot": true, "runAsUser": 1000},
			"initContainers":     []any{object{"name": "proxy", "image": "proxy", "restartPolicy": "Always"}},
		}, kind)
		require.Subset(t, template.Spec.Containers[0].Other["securityContext"],
			object{"readOnlyRootFilesystem": false, "allowPrivilegeEscalation": false}, kind)
		require.Equal(t, "database-ca/ca.crt", template.Spec.source("/ca/ca.crt"), kind)

		isServer := kind == "Deployment"
		require.Equal(t, isServer, template.Metadata.Labels["app.kubernetes.io/name"] == "queuebox", kind)
		require.Equal(t, isServer, template.Metadata.Annotations["prometheus.io/scrape"] == "true", kind)
	}
}

func TestHelm_RefusesUnknownValues(t *testing.T) {
	need.Program(t, "helm")
	for value, want := range map[string]string{
		"replicaCount=3":                           "replicaCount",
		"secrets.database=x":                       "database",
		"http.exposed=true":                        "exposed",
		"migration.enable=false":                   "enable",
		`podLabels.app\.kubernetes\.io/name=other`: "podLabels must not set",
	} {
		require.Contains(t, shell(t, ".", `! helm template q helm/queuebox --kube-version 1.30.0 --set "$1"`, value), want)
	}
}

func TestHelm_ExposesHTTP(t *testing.T) {
	p := render(t, "--namespace ns --set 'http.expose=true,http.hosts={queue.example}'")["Deployment"].Spec.Template.Spec
	o := parseServe(t, p.env(t), p.Containers[0].Args)
	require.Equal(t, "0.0.0.0:7422", o.HTTPListen)
	require.Regexp(t, `,\w+\.ns\.svc,.*,queue\.example$`, o.HTTPHosts)
}

func TestHelm_MountsServiceAccountTokenOnRequest(t *testing.T) {
	for flags, want := range map[string]bool{"": false, "--set mountServiceAccountToken=true": true} {
		manifests := render(t, flags)
		require.Equal(t, &want, manifests["Deployment"].Spec.Template.Spec.MountToken)
		require.Equal(t, new(false), manifests["Job"].Spec.Template.Spec.MountToken)
	}
}

func TestHelm_MountsRelayConfig(t *testing.T) {
	const file = "/etc/queuebox/config/queuebox.yaml"
	p := render(t, "--set secrets.config=relay")["Deployment"].Spec.Template.Spec
	require.Subset(t, p.Containers[0].Args, []string{"--config=" + file, "--inbox-listen=0.0.0.0:7423"})
	require.Equal(t, "relay/queuebox.yaml", p.source(file))
}

func TestHelm_MigrationJob(t *testing.T) {
	need.Slow(t, "builds the server")
	job := render(t, "--set secrets.migration=owner,options.max-conns=5")["Job"]
	require.Equal(t, "pre-install,pre-upgrade", job.Metadata.Annotations["helm.sh/hook"])
	p := job.Spec.Template.Spec
	require.Equal(t, "owner/url", p.source(matches(t, `^QUEUEBOX_STORAGE_FILE=(.*)`, strings.Join(p.env(t), "\n"))[0]))

	file := filepath.Join(t.TempDir(), "url")
	require.NoError(t, os.WriteFile(file, []byte(e2e.SQLite(t).URL), 0o600))
	out, code := e2e.Run(t, append(p.env(t), "QUEUEBOX_STORAGE_FILE="+file), p.Containers[0].Args...)
	require.Zero(t, code, out)
	require.Contains(t, out, "schema version 0 ->")
}

func TestHelm_KEDAExampleReadsTheDemandOfAnyQueue(t *testing.T) {
	need.Slow(t, "builds the server")
	example := read(t, "deploy/helm/keda.yaml")
	require.NoError(t, yaml.Unmarshal([]byte(example), new(manifest)))
	addr := e2e.FreeAddr(t)
	s := e2e.SQLite(t).Start(t, "--queue-labels=1", "--http-listen="+addr)
	for _, queue := range []string{"larger", "larger", "mail"} {
		out, code := e2e.Run(t, nil, "enqueue", queue, "--payload=x", "--server="+s.Addr)
		require.Zero(t, code, out)
	}
	url := "http://" + addr + matches(t, `url: http://.*?(/.*)`, example)[0]
	req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, url, http.NoBody)
	require.NoError(t, err)
	resp, err := http.DefaultClient.Do(req)
	require.NoError(t, err)
	defer func() { _ = resp.Body.Close() }()
	var stats map[string]any
	require.NoError(t, json.NewDecoder(resp.Body).Decode(&stats))
	require.Equal(t, "1", stats[matches(t, `valueLocation: (.*)`, example)[0]])
}
