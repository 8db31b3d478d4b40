package deploy_test

import (
	"encoding/json"
	"net/http"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v3"

	"github.com/queuebox/queuebox/internal/config"
	"github.com/queuebox/queuebox/test/e2e"
	"github.com/queuebox/queuebox/test/testutil/need"
)

// manifest holds the fields of an object that the tests inspect.
type manifest struct {
	Kind     string
	Metadata struct {
		Name        string
		Annotations map[string]string
	}
	Spec struct {
		Selector map[string]any
		Template struct {
			Metadata struct{ Labels, Annotations map[string]string }
			Spec     pod
		}
		Other map[string]any `yaml:",inline"`
	}
}

// selects reports whether m's selector matches the pods of workload.
func (m manifest) selects(workload manifest) bool {
	selector := m.Spec.Selector
	if labels, ok := selector["matchLabels"].(map[string]any); ok {
		selector = labels
	}

	for name, value := range selector {
		if workload.Spec.Template.Metadata.Labels[name] != value {
			return false
		}
	}
	return len(selector) > 0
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

// renderRelease runs "helm template" and returns the manifests. It fails if a pod lists a variable,
// a volume or a mount path twice, which Helm reports only when it installs the chart.
func renderRelease(t *testing.T, release, chart, flags string) (manifests []manifest) {
	t.Helper()
	need.Program(t, "helm")

	out := shell(t, ".", `helm template "$1" "$2" --kube-version 1.30.0 `+flags, release, chart)
	for document := range strings.SplitSeq(strings.TrimPrefix(out, "---\n"), "---\n") {
		var m manifest
		require.NoError(t, yaml.Unmarshal([]byte(document), &m), document)
		manifests = append(manifests, m)

		var entries []string
		p := m.Spec.Template.Spec
		for _, v := range p.Containers[0].Env {
			entries = append(entries, "variable "+v.Name)
		}
		for _, mount := range p.Containers[0].Mounts {
			entries = append(entries, "mount path "+mount["mountPath"])
		}
		for _, volume := range p.Volumes {
			entries = append(entries, "volume "+volume.Name)
		}
		requireDistinct(t, entries)
	}
	return manifests
}

func requireDistinct(t *testing.T, entries []string) {
	t.Helper()
	for i, entry := range entries {
		require.NotContains(t, entries[:i], entry, "%s is listed twice", entry)
	}
}

// render returns the manifests of the release "queuebox" by kind.
func render(t *testing.T, flags string) map[string]manifest {
	t.Helper()
	manifests := map[string]manifest{}
	for _, m := range renderRelease(t, "queuebox", "helm/queuebox", flags) {
		manifests[m.Kind] = m
	}
	return manifests
}

// parentChart runs "helm create" and returns the new chart's directory. The chart depends on
// QueueBox's chart, once for each alias if there are any.
func parentChart(t *testing.T, name string, aliases ...string) string {
	t.Helper()
	need.Program(t, "helm")

	dir := filepath.Join(t.TempDir(), name)
	shell(t, ".", `helm create "$1"; cp -R helm/queuebox "$1/charts/"; echo dependencies: >>"$1/Chart.yaml"`, dir)
	for _, alias := range aliases {
		shell(t, dir, `echo "- {name: queuebox, version: '*', alias: $1}" >>Chart.yaml`, alias)
	}
	return dir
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

func TestHelm_UsersStorageReplacesTheCharts(t *testing.T) {
	const uri = "/etc/queuebox/storage/uri"
	for flags, want := range map[string]struct{ url, file string }{
		"--set secrets.storage=db-app,options.storage-file=" + uri:                             {file: "db-app/uri"},
		"--set secrets.storage=db-app,env[0].name=QUEUEBOX_STORAGE_FILE,env[0].value=" + uri:   {file: "db-app/uri"},
		"--set options.storage=postgres://db/q":                                                {url: "postgres://db/q"},
		"--set secrets.storage=,env[0].name=QUEUEBOX_STORAGE,env[0].value=postgres://db/other": {url: "postgres://db/other"},
	} {
		t.Run(flags, func(t *testing.T) {
			manifests := render(t, flags)
			for _, kind := range []string{"Deployment", "Job"} {
				p := manifests[kind].Spec.Template.Spec
				o := parseServe(t, p.env(t), []string{"serve", "--insecure"})
				if want.url != "" {
					require.Equal(t, want.url, o.Storage, kind)
					require.Empty(t, o.StorageFile, kind)
				}
				require.Equal(t, want.file, p.source(o.StorageFile), kind)

				for _, volume := range p.Volumes {
					require.NotEmpty(t, volume.Secret["secretName"], kind)
				}
			}
		})
	}
}

func TestHelm_MigrationUsesItsOwnSecret(t *testing.T) {
	const ownMount = "volumes[0].name=vault,volumeMounts[0].name=vault,volumeMounts[0].mountPath=/etc/queuebox/storage"
	for option, want := range map[string]string{
		"options.storage=postgres://db/q":                "owner/url",
		"options.storage-file=/vault/url":                "owner/url",
		"options.storage-file=/etc/queuebox/storage/uri": "owner/uri",
		ownMount: "owner/url",
	} {
		p := render(t, "--set secrets.migration=owner,"+option)["Job"].Spec.Template.Spec
		o := parseServe(t, p.env(t), append([]string{"serve", "--insecure"}, p.Containers[0].Args[1:]...))
		require.Equal(t, want, p.source(o.StorageFile), option)
	}
}

func TestHelm_UsersOptionReplacesTheChartsFlag(t *testing.T) {
	const everyFlag = "--set secrets.config=relay,http.expose=true"
	args := render(t, everyFlag)["Deployment"].Spec.Template.Spec.Containers[0].Args
	require.Greater(t, len(args), 1)

	// A flag would override the variable that holds the user's value.
	for _, arg := range args[1:] {
		flag, _, _ := strings.Cut(strings.TrimPrefix(arg, "--"), "=")
		others := slices.DeleteFunc(slices.Clone(args), func(other string) bool { return other == arg })
		for _, value := range []string{"options." + flag, "env[0].name=" + config.EnvName(flag) + ",env[0].value"} {
			p := render(t, everyFlag+","+value+"=mine")["Deployment"].Spec.Template.Spec
			require.Equal(t, others, p.Containers[0].Args, value)
			require.Contains(t, p.env(t), config.EnvName(flag)+"=mine", value)
		}
	}
}

func TestHelm_EnvReplacesOptionsAndKeepsItsOrder(t *testing.T) {
	manifests := render(t, `--set options.max-conns=5 --set-json 'env=[
		{"name": "Z", "value": "first"}, {"name": "Z", "value": "7"},
		{"name": "QUEUEBOX_MAX_CONNS", "value": "$(Z)"}, {"name": "QUEUEBOX_LOG_FORMAT", "value": "text"}]'`)
	for _, kind := range []string{"Deployment", "Job"} {
		env := manifests[kind].Spec.Template.Spec.env(t)
		require.Equal(t, []string{"Z=7", "QUEUEBOX_MAX_CONNS=$(Z)", "QUEUEBOX_LOG_FORMAT=text"}, env[len(env)-3:], kind)
	}
}

func TestHelm_UsersFilesNeedNoSecrets(t *testing.T) {
	manifests := render(t, "--set secrets.storage=,secrets.tls=,secrets.auth= "+
		"--set options.storage-file=/v/url,options.tls-cert=/v/crt,options.tls-key=/v/key,options.auth-file=/v/auth")
	require.Empty(t, manifests["Deployment"].Spec.Template.Spec.Volumes)
	require.Empty(t, manifests["Job"].Spec.Template.Spec.Volumes)
	require.Equal(t, []any{map[string]any{"name": "tls", "port": 7420, "targetPort": "grpc"}}, manifests["Service"].Spec.Other["ports"])
}

func TestHelm_UsersVolumeReplacesTheCharts(t *testing.T) {
	const mine = "--set volumes[0].secret.secretName=mine,volumes[0].name="
	for flags, want := range map[string]string{
		mine + "queuebox-storage": "mine/url",
		mine + "db,volumeMounts[0].name=db,volumeMounts[0].mountPath=/etc/queuebox/storage": "mine/url",
		mine + "storage,volumeMounts[0].name=storage,volumeMounts[0].mountPath=/data":       "queuebox-storage/url",
	} {
		t.Run(flags, func(t *testing.T) {
			manifests := render(t, flags)
			for _, kind := range []string{"Deployment", "Job"} {
				require.Equal(t, want, manifests[kind].Spec.Template.Spec.source("/etc/queuebox/storage/url"), kind)
			}
		})
	}
}

func TestHelm_UsersPodValuesReplaceTheCharts(t *testing.T) {
	manifests := render(t, `--set-string 'podAnnotations.prometheus\.io/scrape=false,sidecars[0].name=setup,sidecars[0].restartPolicy=Never'`)
	template := manifests["Deployment"].Spec.Template
	require.Equal(t, "false", template.Metadata.Annotations["prometheus.io/scrape"])
	require.Equal(t, []any{map[string]any{"name": "setup", "restartPolicy": "Never"}}, template.Spec.Other["initContainers"])
}

func TestHelm_NullLeavesReplicasToAnAutoscaler(t *testing.T) {
	require.NotContains(t, render(t, "--set replicas=null")["Deployment"].Spec.Other, "replicas")
	require.Equal(t, 0, render(t, "--set replicas=0")["Deployment"].Spec.Other["replicas"])
	require.Equal(t, 2, render(t, "")["Deployment"].Spec.Other["replicas"])
}

func TestHelm_NamesObjectsAfterTheRelease(t *testing.T) {
	for release, want := range map[string]string{"queuebox": "queuebox", "queuebox-eu": "queuebox-eu", "mail": "mail-queuebox"} {
		for _, m := range renderRelease(t, release, "helm/queuebox", "--namespace ns --set http.expose=true") {
			if m.Kind == "Job" {
				require.Equal(t, want+"-migrate", m.Metadata.Name)
				continue
			}
			require.Equal(t, want, m.Metadata.Name, m.Kind)

			if p := m.Spec.Template.Spec; m.Kind == "Deployment" {
				hosts := []string{want, want + ".ns", want + ".ns.svc", want + ".ns.svc.cluster.local"}
				require.Equal(t, strings.Join(hosts, ","), parseServe(t, p.env(t), p.Containers[0].Args).HTTPHosts)
			}
		}
	}
}

func TestHelm_LongReleaseNamesGiveValidDistinctNames(t *testing.T) {
	// Helm allows 53 characters. The last two releases differ only in the last one.
	var objects []string
	for _, release := range []string{strings.Repeat("a", 46), strings.Repeat("a", 47), strings.Repeat("a", 53), strings.Repeat("a", 52) + "b"} {
		for _, m := range renderRelease(t, release, "helm/queuebox", "") {
			require.Regexp(t, `^[a-z]([-a-z0-9]{0,61}[a-z0-9])?$`, m.Metadata.Name)
			objects = append(objects, m.Kind+" "+m.Metadata.Name)
		}
	}
	requireDistinct(t, objects)
}

func TestHelm_SharesNoNameOrPodWithAParentChart(t *testing.T) {
	for _, c := range []struct {
		parent, release string
		aliases, want   []string
	}{
		{parent: "shop", release: "shop", want: []string{"shop", "shop-queuebox"}},
		{parent: "shop", release: "shop-queuebox", want: []string{"shop-queuebox", "shop-queuebox-queuebox"}},
		{parent: "shop", release: "shop", aliases: []string{"mail", "Bulk_Jobs"}, want: []string{"shop", "shop-mail", "shop-bulk-jobs"}},
		// This parent also defines named templates that start with "queuebox.".
		{parent: "queuebox", release: "eu", aliases: []string{"server"}, want: []string{"eu-queuebox", "eu-server"}},
	} {
		t.Run(strings.Join(c.want, ","), func(t *testing.T) {
			manifests := renderRelease(t, c.release, parentChart(t, c.parent, c.aliases...), "")

			var objects, services []string
			for _, m := range manifests {
				objects = append(objects, m.Kind+" "+m.Metadata.Name)
				if m.Kind == "Service" {
					services = append(services, m.Metadata.Name)
				}
			}
			requireDistinct(t, objects)
			require.ElementsMatch(t, c.want, services)

			for _, m := range manifests {
				for _, workload := range manifests {
					own := m.Spec.Selector != nil && workload.Kind == "Deployment" && workload.Metadata.Name == m.Metadata.Name
					require.Equal(t, own, m.selects(workload), "%s %s selects %s %s", m.Kind, m.Metadata.Name, workload.Kind, workload.Metadata.Name)
				}
			}
		})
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

	// The migration gets the user's options too, and fails if it cannot read this file.
	const other = "/etc/queuebox/config/other.yaml"
	p = render(t, "--set secrets.config=relay,options.config="+other)["Job"].Spec.Template.Spec
	require.Equal(t, "relay/other.yaml", p.source(other))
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
