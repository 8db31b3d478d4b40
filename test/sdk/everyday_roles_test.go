//go:build unix

package sdk

import (
	"bytes"
	"crypto/tls"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/status"

	pb "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/server/authn"
	"github.com/queuebox/queuebox/test/e2e"
	"github.com/queuebox/queuebox/test/testutil/testcert"
)

// everydayRoles has one principal for each role, which is confined to the guide's queues.
const everydayRoles = `principals:
  harness: {grants: ['admin:*'], certificates: [harness.test]}
  producer: {grants: ['producer:reports', 'producer:mail']}
  worker: {grants: ['worker:reports']}
  observer: {grants: ['observer:reports']}
  operator: {grants: ['operator:reports']}
  admin: {grants: ['admin:reports']}
`

// securedGuide runs the guide's examples against a server with TLS and tokens.
type securedGuide struct {
	t        *testing.T
	examples everyday
	project  string
	env      []string
	tokens   map[string]string
	api      *e2e.Client
}

// runEverydayWithRoles runs each example with only the role that its section names.
func runEverydayWithRoles(t *testing.T, examples everyday, project, engine string) {
	t.Helper()
	g := startSecuredGuide(t, examples, project, engine)

	reminder := g.enqueue(&pb.EnqueueRequest{OrderingKey: "remind-7", ReplacePending: true})
	weekly := &pb.Schedule{Queue: "reports", Name: "weekly", Cron: "0 9 29 2 *", Payload: []byte(`""`)}
	_, err := g.api.Admin.PutSchedule(t.Context(), &pb.PutScheduleRequest{Schedule: weekly})
	require.NoError(t, err)
	g.run("producer")
	require.Equal(t, "CANCELLED", state(g.message(reminder)))
	_, err = g.api.Admin.GetSchedule(t.Context(), &pb.GetScheduleRequest{Queue: "reports", Name: "weekly"})
	require.Equal(t, codes.NotFound, status.Code(err))

	invoice := map[string]string{taskAttribute: "invoice"}
	acme := g.enqueue(&pb.EnqueueRequest{Attributes: invoice, GroupKey: "acme"})
	other := g.enqueue(&pb.EnqueueRequest{Attributes: invoice})
	g.workUntilDead(acme, other)
	dead := g.message(acme)
	require.EqualValues(t, 3, dead.GetAttempt())
	require.Equal(t, "attempts_exhausted", dead.GetReasonCode())
	require.Regexp(t, `(?s)waiting for the bank.*the bank is offline`, dead.GetLastError())

	require.Contains(t, g.run("observer"), acme+" invoice ")
	require.Contains(t, g.run("operator"), "1 redriven")

	out := g.run("admin")
	require.Contains(t, out, "DEAD from the harness")
	require.Contains(t, out, "1 purged")
	require.Equal(t, pb.MessageState_MESSAGE_STATE_PENDING, g.message(acme).GetState())
}

func startSecuredGuide(t *testing.T, examples everyday, project, engine string) *securedGuide {
	t.Helper()
	database := e2e.EngineNamed(engine).NewDatabase(t)
	g := &securedGuide{t: t, examples: examples, project: project, tokens: map[string]string{}}

	authFile := filepath.Join(t.TempDir(), "auth.yaml")
	require.NoError(t, os.WriteFile(authFile, []byte(everydayRoles), 0o600))
	require.ElementsMatch(t, []string{"producer", "worker", "observer", "operator", "admin"}, slices.Collect(maps.Keys(examples.byRole)))
	for role := range examples.byRole {
		token, err := authn.CreateToken(authFile, role, nil, time.Time{})
		require.NoError(t, err)
		g.tokens[role] = token
	}

	ca := testcert.NewCA(t)
	cert := ca.Issue(t, "127.0.0.1")
	server := startServerOn(t, database.URL,
		"--auth-file", authFile, "--tls-cert", cert.CertFile, "--tls-key", cert.KeyFile, "--tls-client-ca", ca.CertFile)
	g.env = append(cleanEnvironment(), "QUEUEBOX_SERVER="+server.address, "QUEUEBOX_CA_CERT="+ca.CertFile, shortLivedJVM())

	config := ca.ClientConfig()
	config.Certificates = []tls.Certificate{ca.Issue(t, "harness.test").Certificate}
	g.api = dial(t, server.address, grpc.WithTransportCredentials(credentials.NewTLS(config)))
	return g
}

func (g *securedGuide) enqueue(r *pb.EnqueueRequest) string {
	r.Queue = "reports"
	r.Payload = []byte(`"from the harness"`)
	r.ContentType = "application/json"
	out, err := g.api.Enqueue(g.t.Context(), r)
	require.NoError(g.t, err)
	return out.GetMessageId()
}

func (g *securedGuide) message(id string) *pb.Message {
	out, err := g.api.Admin.GetMessage(g.t.Context(), &pb.GetMessageRequest{Queue: "reports", MessageId: id})
	require.NoError(g.t, err)
	return out.GetMessage()
}

// command returns a command that runs a role's examples, and then the extra code.
func (g *securedGuide) command(role, extra string) *exec.Cmd {
	cmd := groupCommand(g.t, "bash", "-eo", "pipefail", "-c", g.examples.script(g.examples.byRole[role]+extra))
	cmd.Dir = g.project
	cmd.Env = append(slices.Clone(g.env), "QUEUEBOX_TOKEN="+g.tokens[role])
	return cmd
}

func (g *securedGuide) run(role string) string {
	out, err := g.command(role, "").CombinedOutput()
	require.NoError(g.t, err, "the examples for the role %s:\n%s", role, out)
	return string(out)
}

// workUntilDead runs the guide's worker until it has dead-lettered the messages.
func (g *securedGuide) workUntilDead(ids ...string) {
	var out bytes.Buffer
	cmd := g.command("worker", everydayLanguages[g.examples.lang].work)
	cmd.Stdout = &out
	cmd.Stderr = &out
	require.NoError(g.t, cmd.Start())
	exited := make(chan error, 1)
	go func() { exited <- cmd.Wait() }()

	alive := func(id string) bool { return g.message(id).GetState() != pb.MessageState_MESSAGE_STATE_DEAD }
	for slices.ContainsFunc(ids, alive) {
		select {
		case err := <-exited:
			require.FailNow(g.t, fmt.Sprintf("the worker ended (%v):\n%s", err, &out))
		case <-time.After(200 * time.Millisecond):
		}
	}

	require.NoError(g.t, cmd.Cancel())
	g.t.Logf("the worker was stopped: %v", <-exited)
}
