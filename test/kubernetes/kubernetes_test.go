// Package kubernetes_test follows the service-account guide with a real Kubernetes API server.
package kubernetes_test

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v3"

	queuebox "github.com/queuebox/queuebox/client/go"
	"github.com/queuebox/queuebox/test/e2e"
	"github.com/queuebox/queuebox/test/testutil/dbserver"
	"github.com/queuebox/queuebox/test/testutil/need"
)

var enabled = flag.Bool("kubernetes", false, "run the tests, which start a Kubernetes API server")

func TestMain(m *testing.M) {
	if flag.Parse(); !*enabled {
		fmt.Println("skipped: run make test SUITE=kubernetes")
		return
	}
	os.Exit(e2e.Main(m))
}

// hangTimeout limits each wait. It only detects hangs.
const hangTimeout = 3 * time.Minute

func read(t *testing.T, name string) string {
	t.Helper()
	data, err := os.ReadFile(name)
	require.NoError(t, err)
	return string(data)
}

// write replaces a file atomically, as the kubelet does.
func write(t *testing.T, name, text string) string {
	t.Helper()
	require.NoError(t, os.MkdirAll(filepath.Dir(name), 0o700))
	require.NoError(t, os.WriteFile(name+".new", []byte(text), 0o700))
	require.NoError(t, os.Rename(name+".new", name))
	return name
}

func snippet(t *testing.T, kind string) string {
	t.Helper()
	block := regexp.MustCompile("(?s)<!-- doctest: " + kind + " -->\n```yaml\n(.*?)```").FindStringSubmatch(read(t, "../../docs/guides/single-sign-on.md"))
	require.NotNil(t, block, "the guide has no %s block", kind)
	return block[1]
}

type cluster struct {
	*dbserver.Broker
	t      *testing.T
	client *http.Client
}

func startCluster(t *testing.T) *cluster {
	t.Helper()
	api, roots := dbserver.StartKubernetes(t), x509.NewCertPool()
	require.True(t, roots.AppendCertsFromPEM([]byte(read(t, api.CAFile))))
	c := &cluster{api, t, &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}, DisableKeepAlives: true}}}
	for end := time.Now().Add(hangTimeout); ; time.Sleep(100 * time.Millisecond) {
		status, body := c.call(http.MethodGet, "/readyz", dbserver.BrokerPassword, "")
		if status == http.StatusOK {
			return c
		}
		require.True(t, time.Now().Before(end), body)
	}
}

func (c *cluster) call(method, path, token, body string) (int, string) {
	c.t.Helper()
	req, err := http.NewRequestWithContext(c.t.Context(), method, c.URL+path, strings.NewReader(body))
	require.NoError(c.t, err)
	req.Header.Set("Content-Type", "application/json")
	if token != "" {
		req.Header.Set("Authorization", "Bearer "+token)
	}
	resp, err := c.client.Do(req)
	require.NoError(c.t, err)
	defer func() { _ = resp.Body.Close() }()
	data, err := io.ReadAll(resp.Body)
	require.NoError(c.t, err)
	return resp.StatusCode, string(data)
}

// token creates a service account if necessary, and returns the result of a TokenRequest. Without
// audiences, the token is meant for the API server.
func (c *cluster) token(namespace, account string, audiences ...string) string {
	c.t.Helper()
	post := func(path, format string, value any) string {
		encoded, err := json.Marshal(value)
		require.NoError(c.t, err)
		status, body := c.call(http.MethodPost, "/api/v1/namespaces"+path, dbserver.BrokerPassword, fmt.Sprintf(format, encoded))
		require.Contains(c.t, []int{http.StatusCreated, http.StatusConflict}, status, body)
		return body
	}
	post("", `{"metadata":{"name":%s}}`, namespace)
	post("/"+namespace+"/serviceaccounts", `{"metadata":{"name":%s}}`, account)
	var response struct{ Status struct{ Token string } }
	body := post("/"+namespace+"/serviceaccounts/"+account+"/token", `{"spec":{"audiences":%s}}`, audiences)
	require.NoError(c.t, json.Unmarshal([]byte(body), &response))
	return response.Status.Token
}

// startPod starts the server with the variables and files that Kubernetes gives to a pod.
func (c *cluster) startPod(authFile string) *e2e.Server {
	t := c.t
	t.Helper()
	if exec.Command(need.Program(t, "unshare"), "-rm", "true").Run() != nil {
		need.Missing(t, "unshare", "allow user namespaces")
	}
	dir := t.TempDir()
	write(t, dir+"/secrets/kubernetes.io/serviceaccount/ca.crt", read(t, c.CAFile))
	write(t, dir+"/secrets/kubernetes.io/serviceaccount/token", c.token("queuebox", "default"))
	script := fmt.Sprintf(`#!/bin/sh
exec unshare -rm sh -c 'mount --bind "$0" /var/run && exec "$@"' '%s' '%s' "$@"
`, dir, e2e.Binary(t))
	return e2e.Start(t, e2e.Options{
		Storage: e2e.SQLite(t).URL, Binary: write(t, dir+"/server", script), Args: []string{"--auth-file", authFile},
		Env: []string{"QUEUEBOX_HTTP_LISTEN=off", "KUBERNETES_SERVICE_HOST=127.0.0.1", "KUBERNETES_SERVICE_PORT=" + strconv.Itoa(c.Port)},
	})
}

// pod holds the fields of the guide's worker that determine its token.
type pod struct {
	Metadata struct{ Namespace string }
	Spec     struct {
		Account    string `yaml:"serviceAccountName"`
		Containers [1]struct {
			Env    []struct{ Name, Value string }
			Mounts []struct {
				Path string `yaml:"mountPath"`
			} `yaml:"volumeMounts"`
		}
		Volumes [1]struct {
			Projected struct {
				Sources []struct {
					Token struct{ Audience, Path string } `yaml:"serviceAccountToken"`
				}
			}
		}
	}
}

// Rules: A2
func TestKubernetes_ServiceAccountOnADefaultCluster(t *testing.T) {
	c := startCluster(t)
	status, _ := c.call(http.MethodGet, "/.well-known/openid-configuration", "", "")
	require.Equal(t, http.StatusForbidden, status, "discovery needs a credential")
	_, discovery := c.call(http.MethodGet, "/.well-known/openid-configuration", dbserver.BrokerPassword, "")
	require.Contains(t, discovery, `"jwks_uri":"https://127.0.0.2:`, "the keys are advertised at an unreachable address")

	var p pod
	require.NoError(t, yaml.Unmarshal([]byte(snippet(t, "worker-pod")), &p))
	projected, container := p.Spec.Volumes[0].Projected.Sources[0].Token, p.Spec.Containers[0]
	require.Contains(t, container.Env, struct{ Name, Value string }{"QUEUEBOX_TOKEN_FILE", path.Join(container.Mounts[0].Path, projected.Path)})

	dir := t.TempDir()
	s := c.startPod(write(t, dir+"/auth.yaml", snippet(t, "cluster-auth")))
	tokenFile := dir + "/token"
	cli := func(token string, args ...string) (string, int) {
		return e2e.Run(t, []string{"QUEUEBOX_TOKEN_FILE=" + write(t, tokenFile, token)}, append(args, "--server", s.Addr)...)
	}
	enqueue := []string{"enqueue", "mail.welcome", "--payload=hello"}

	out, _ := cli(c.token(p.Metadata.Namespace, p.Spec.Account), enqueue...)
	require.Contains(t, out, "has the audience", "a token for the API server is refused")
	out, _ = cli(c.token("other", p.Spec.Account, projected.Audience), enqueue...)
	require.Contains(t, out, "no principal matches")
	monitor := c.token("monitoring", "any", projected.Audience)
	out, code := cli(monitor, "queues", "list")
	require.Zero(t, code, "the namespace is a group: %s", out)

	// The client starts with a token that may not enqueue, and must notice its replacement.
	client, err := queuebox.Dial(s.Addr, queuebox.WithToken(queuebox.TokenFile(tokenFile)))
	require.NoError(t, err)
	defer func() { require.NoError(t, client.Close()) }()
	ctx, cancel := context.WithTimeout(t.Context(), hangTimeout)
	defer cancel()
	mail := queuebox.NewQueue[string](client, "mail.welcome").WithCodec(queuebox.RawCodec{})
	_, err = mail.Enqueue(ctx, "hello")
	require.ErrorIs(t, err, queuebox.ErrPermissionDenied)
	out, code = cli(c.token(p.Metadata.Namespace, p.Spec.Account, projected.Audience), enqueue...)
	require.Zero(t, code, out)
	require.Eventually(t, func() bool {
		_, err := mail.Enqueue(ctx, "hello")
		return err == nil
	}, hangTimeout, 50*time.Millisecond)

	worker, received := queuebox.NewWorker(client, queuebox.WorkerConfig{}), make(chan string, 2)
	mail.Handle(worker, func(_ context.Context, job *queuebox.Job[string]) error {
		received <- job.Data
		cancel()
		return nil
	})
	require.NoError(t, worker.Run(ctx))
	require.NotEmpty(t, received)
	require.Equal(t, "hello", <-received)
}
