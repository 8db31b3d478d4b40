package server

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/dynamicpb"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/server/authn"
	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/admin"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/broker"
	"github.com/queuebox/queuebox/server/internal/diagnosis"
	"github.com/queuebox/queuebox/server/internal/schedule"
	"github.com/queuebox/queuebox/server/internal/telemetry/fault"
	"github.com/queuebox/queuebox/server/relay"
	"github.com/queuebox/queuebox/server/relay/webhook"
	"github.com/queuebox/queuebox/storage"
)

// TestAccess_RoleMatrix calls every RPC in the service descriptors with every role. Each role is granted
// on "mine.*". The table in docs/reference/access.md gives the expected outcomes.
//
// Rules: A5
func TestAccess_RoleMatrix(t *testing.T) {
	t.Parallel()
	for _, transport := range []string{"gRPC", "JSON", "raw"} {
		t.Run(transport, func(t *testing.T) {
			t.Parallel()
			testRoleMatrix(t, transport)
		})
	}
}

func testRoleMatrix(t *testing.T, transport string) {
	t.Helper()
	// ReplayRejectedEvents succeeds only on the queue of a source.
	sources, err := relay.Parse([]byte(`sources:
  a: {queue: mine.ReplayRejectedEvents.operator, http: {verify: {scheme: none}}, idempotency-key: body.id}
  b: {queue: mine.ReplayRejectedEvents.admin, http: {verify: {scheme: none}}, idempotency-key: body.id}
`), relay.ParseOptions{Protocols: []relay.Protocol{webhook.Protocol()}})
	require.NoError(t, err)
	h, documented := serveRoles(t, func(c *Config) { c.Relay = sources }), documentedRoles(t)
	h.transport = transport
	mine, other := h.newTarget("mine.existing"), h.newTarget("other.existing")
	for _, rpc := range h.rpcs() {
		name := string(rpc.Name())
		roles := documented[name]
		delete(documented, name)
		if transport == "JSON" && rpc.IsStreamingServer() || transport == "raw" && name != "Enqueue" {
			continue
		}
		t.Run(name, func(t *testing.T) {
			require.NotEmpty(t, roles, "add the RPC to the table in docs/reference/access.md")
			require.Regexp(t, "code = (?i:Unauthenticated).*UNAUTHENTICATED", h.invoke(t, "", rpc, mine))
			for _, role := range []string{"none", "producer", "worker", "observer", "operator", "admin"} {
				if strings.Contains(requestJSON(rpc.Input(), other), other.queue) {
					h.requireDenied(t, role, rpc, other)
				}
				if role != "admin" && roles[0] != "None" && !slices.Contains(roles, role) && (role != "operator" || !slices.Contains(roles, "observer")) {
					h.requireDenied(t, role, rpc, mine)
					continue
				}
				allowed := target{queue: "mine." + name + "." + role}
				if name != "CreateQueue" {
					allowed = h.newTarget(allowed.queue)
				}
				got := h.invoke(t, role, rpc, allowed)
				require.NotRegexp(t, `rpc error|ERROR_REASON|other\.existing`, got, role)
				if role == "observer" || role == "operator" {
					require.NotRegexp(t, `"(payload|result|checkpoint)"`, got)
				}
				if roles[0] == "admin" || slices.Contains(roles, "operator") || len(roles) == 1 && (role == "admin" && strings.HasSuffix(name, "Schedule") || strings.HasSuffix(name, "Batch")) {
					require.Regexp(t, "msg=audit action="+name+" outcome=ok principal="+role+" queue="+allowed.queue+
						` peer=127\S+ request_id=\S+ credential=token:`+authn.TokenID(h.tokens[role]), h.log.String())
				}
				allowed.queue += ".missing"
				require.NotRegexp(t, "PERMISSION_DENIED|INTERNAL", h.invoke(t, role, rpc, allowed), role)
			}
		})
	}
	require.Empty(t, documented, "the table lists RPCs that do not exist")
	require.NotRegexp(t, `level=(INFO|WARN) msg="finished call".*(PermissionDenied|Unauthenticated)`, h.log.String(), "only the audit log is rate limited")
}

func TestAccess_WhoAmIDescribesTheCaller(t *testing.T) {
	t.Parallel()
	h := serveRoles(t, func(c *Config) { c.PrincipalLimits = auth.Limits{Rate: 1000, Waiters: 7} })
	for role, grants := range map[string]string{"none": "", "operator": `"grants": ["operator:mine.*"],`} {
		var want, overHTTP queueboxv1.WhoAmIResponse
		require.NoError(t, protojson.Unmarshal(fmt.Appendf(nil, `{"principal": %q, "credential_id": "token:%s", %s "limits": {"rate": 1000, "waiters": 7}}`,
			role, authn.TokenID(h.tokens[role]), grants), &want))
		got, err := h.WhoAmI(h.as(role), &queueboxv1.WhoAmIRequest{})
		require.NoError(t, err)
		require.Equal(t, protojson.Format(&want), protojson.Format(got))
		body := h.post("/queuebox.v1.AdminService/WhoAmI", "{}", "Authorization", "Bearer "+h.tokens[role]).body
		require.NoError(t, protojson.Unmarshal([]byte(body), &overHTTP))
		require.Equal(t, protojson.Format(&want), protojson.Format(&overHTTP))
	}
}

func TestAccess_AuthFileChangeIsAudited(t *testing.T) {
	t.Parallel()
	h := serveRoles(t)
	require.NotContains(t, h.log.String(), "ChangeAccess")
	token, err := authn.CreateToken(h.server.cfg.Security.AuthFile, "eve", []auth.Grant{{Role: auth.Admin, Pattern: "*"}}, time.Time{})
	require.NoError(t, err)
	require.Eventually(t, func() bool { return strings.Contains(h.log.String(), "reloaded credentials") }, time.Minute, 10*time.Millisecond)
	for _, added := range []string{"principal", `"grant admin:*"`, "token:" + authn.TokenID(token)} {
		require.Contains(t, h.log.String(), "msg=audit action=ChangeAccess outcome=ok params.principal=eve params.added="+added)
	}
}

func TestAccess_RateLimitErrorHasRetryInfo(t *testing.T) {
	h := serveRoles(t, func(c *Config) { c.PrincipalLimits.Rate = 1e-6 })
	_, err := h.GetServerInfo(h.as("worker"), &queueboxv1.GetServerInfoRequest{})
	require.NoError(t, err)
	_, err = h.GetServerInfo(h.as("worker"), &queueboxv1.GetServerInfoRequest{})
	require.Equal(t, time.Hour, requireReason(t, err, codes.ResourceExhausted, "PRINCIPAL_LIMIT").retry, "the longest retry delay")
	require.Equal(t, 1, h.value(`queuebox_audit_events_total{outcome="limited"}`))
	require.NotContains(t, h.log.String(), `level=WARN msg="finished call"`)
}

// roleHarness is a server with one principal for each role, named after the role. The principal
// "none" has no grants.
type roleHarness struct {
	*harness
	tokens map[string]string
	root   access.Caller
	// transport selects how invoke sends a request: "gRPC", "JSON" or, for Enqueue, "raw".
	transport string
}

func serveRoles(t *testing.T, change ...func(*Config)) *roleHarness {
	t.Helper()
	path := filepath.Join(t.TempDir(), "auth.yaml")
	require.NoError(t, os.WriteFile(path, []byte("principals:\n  none:\n    grants: []\n"), 0o600))
	none, err := authn.CreateToken(path, "none", nil, time.Time{})
	require.NoError(t, err)
	tokens := map[string]string{"none": none}
	for _, role := range []auth.Role{auth.Producer, auth.Worker, auth.Observer, auth.Operator, auth.Admin} {
		token, err := authn.CreateToken(path, string(role), []auth.Grant{{Role: role, Pattern: "mine.*"}}, time.Time{})
		require.NoError(t, err)
		tokens[string(role)] = token
	}
	h := serve(t, append(change, func(c *Config) { c.Security.AuthFile = path })...)
	return &roleHarness{h, tokens, access.Caller{Principal: auth.Unrestricted("root")}, "gRPC"}
}

// as returns a context with the token of a role. The empty role has no token.
func (h *roleHarness) as(role string) context.Context {
	if role == "" {
		return h.ctx()
	}
	return metadata.AppendToOutgoingContext(h.ctx(), "authorization", "Bearer "+h.tokens[role])
}

// documentedRoles maps each RPC name to the roles that the reference page lists for it.
func documentedRoles(t *testing.T) map[string][]string {
	t.Helper()
	page, err := os.ReadFile("../docs/reference/access.md")
	require.NoError(t, err)
	_, table, _ := strings.Cut(string(page), "| Role | RPCs |\n")
	table, _, _ = strings.Cut(table, "\n\n")
	roles, word := map[string][]string{}, regexp.MustCompile(`\w+`)
	for row := range strings.Lines(table) {
		cells := strings.Split(row, "|")
		for _, rpc := range word.FindAllString(cells[2], -1) {
			roles[rpc] = append(roles[rpc], word.FindAllString(cells[1], -1)...)
		}
	}
	return roles
}

// rpcs returns every method that the server has registered, except for health and reflection.
func (h *roleHarness) rpcs() (out []protoreflect.MethodDescriptor) {
	for service := range h.server.grpc.GetServiceInfo() {
		if strings.HasPrefix(service, "grpc.") {
			continue
		}
		d, err := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(service))
		require.NoError(h.t, err)
		methods := d.(protoreflect.ServiceDescriptor).Methods()
		for i := range methods.Len() {
			out = append(out, methods.Get(i))
		}
	}
	return out
}

// target holds the queue name and the claim that a request refers to.
type target struct {
	queue     string
	claim     api.ClaimRef
	claimTime time.Time
}

// newTarget creates a queue with a schedule and one claimed, one dead and one pending message,
// which are members of one batch. The claimed message has a checkpoint.
func (h *roleHarness) newTarget(queue string) target {
	b, ctx := h.server.replica, h.ctx()
	member := storage.NewMessage{Queue: queue, Payload: []byte("x"), Batch: storage.BatchRef{Key: "b"}}
	_, err := b.Broker.Enqueue(ctx, h.root, slices.Repeat([]storage.NewMessage{member}, 3))
	require.NoError(h.t, err)
	res, err := b.Broker.Claim(ctx, h.root, broker.ClaimRequest{Queue: queue, MaxMessages: 2, Lease: time.Hour})
	require.NoError(h.t, err)
	require.Len(h.t, res.Messages, 2)
	_, _, err = b.Broker.SettleOne(ctx, h.root, broker.Settlement{Queue: queue, Claim: api.RefOf(res.Messages[1]), Action: storage.ActionDeadLetter})
	require.NoError(h.t, err)
	_, err = b.Broker.Renew(ctx, h.root, queue, []broker.Renewal{{Claim: api.RefOf(res.Messages[0]), Lease: time.Hour, Checkpoint: storage.Checkpoint{Data: []byte("x"), HasData: true}}})
	require.NoError(h.t, err)
	_, err = b.Scheduler.PutSchedule(ctx, h.root, schedule.Spec{Queue: queue, Name: "s", Cron: "0 0 29 2 *", Payload: []byte("x")})
	require.NoError(h.t, err)
	return target{queue, api.RefOf(res.Messages[0]), res.Messages[0].Message.ClaimTime}
}

// requireDenied checks that a request is denied and changes nothing. The response must be the same
// for a queue that does not exist (A6).
func (h *roleHarness) requireDenied(t *testing.T, role string, rpc protoreflect.MethodDescriptor, existing target) {
	t.Helper()
	b, missing := h.server.replica, target{existing.queue + ".not", existing.claim, existing.claimTime}
	state := func() []any {
		q, err := b.Admin.GetQueue(t.Context(), h.root, existing.queue)
		require.NoError(t, err)
		ms, _, err := b.Admin.ListMessages(t.Context(), h.root, admin.ListRequest{Queue: existing.queue})
		require.NoError(t, err)
		_, err = b.Admin.GetQueue(t.Context(), h.root, missing.queue)
		require.ErrorContains(t, err, "QUEUE_NOT_FOUND")
		schedule, err := b.Scheduler.GetSchedule(t.Context(), h.root, existing.queue, "s", true)
		require.NoError(t, err)
		return []any{q, ms, schedule}
	}
	before, got := state(), h.invoke(t, role, rpc, existing)
	require.Contains(t, got, "PERMISSION_DENIED", "%s on %s", role, existing.queue)
	require.Equal(t, got, strings.ReplaceAll(h.invoke(t, role, rpc, missing), missing.queue, existing.queue), role)
	require.Equal(t, before, state(), role)
}

// invoke sends one request. It returns the error with its details, or the first response as JSON
// without the server time.
func (h *roleHarness) invoke(t *testing.T, role string, rpc protoreflect.MethodDescriptor, to target) string {
	t.Helper()
	req, resp := dynamicpb.NewMessage(rpc.Input()), dynamicpb.NewMessage(rpc.Output())
	require.NoError(t, protojson.Unmarshal([]byte(requestJSON(rpc.Input(), to)), req))
	path := fmt.Sprintf("/%s/%s", rpc.Parent().FullName(), rpc.Name())
	if h.transport == "gRPC" {
		ctx, cancel := context.WithCancel(h.as(role))
		defer cancel()
		stream, err := h.conn.NewStream(ctx, &grpc.StreamDesc{ClientStreams: rpc.IsStreamingClient(), ServerStreams: rpc.IsStreamingServer()}, path)
		require.NoError(t, err)
		_ = stream.SendMsg(req) // RecvMsg returns the error
		if err := stream.RecvMsg(resp); err != nil {
			return fmt.Sprint(err, status.Convert(err).Details())
		}
	} else {
		if h.transport == "raw" {
			path = "/v1/queues/" + to.queue + "/messages"
		}
		var header []string
		if role != "" {
			header = []string{"Authorization", "Bearer " + h.tokens[role]}
		}
		got := h.post(path, requestJSON(rpc.Input(), to), header...)
		if got.status != http.StatusOK {
			return fmt.Sprintf("rpc error: code = %s, %+v", got.Code, got.httpError)
		}
		require.NoError(t, protojson.Unmarshal([]byte(got.body), resp))
	}
	if f := rpc.Output().Fields().ByName("server_time"); f != nil {
		resp.Clear(f)
	}
	return protojson.Format(resp)
}

// requestJSON returns a valid request of the given type. It chooses each field's value by the
// field's name.
func requestJSON(d protoreflect.MessageDescriptor, to target) string {
	values := map[protoreflect.Name]string{
		"queue": `"` + to.queue + `"`, "message_id": `"` + to.claim.MessageID + `"`, "claim_token": `"` + to.claim.Token + `"`,
		"sequence": "1", "wait_ms": "1", "force": "true", "all": "true", "paused": "true", "reset_settings": `"max_attempts"`,
		"name": `"s"`, "cron": `"@yearly"`, "batch_key": `"b"`,
		"claim_time": `"` + api.FormatTime(to.claimTime) + `"`,
	}
	nested := []protoreflect.Name{"queue", "requests", "items", "renewals", "complete", "schedule"}
	var fields []string
	for i := range d.Fields().Len() {
		f := d.Fields().Get(i)
		value := values[f.Name()]
		if f.Message() != nil && slices.Contains(nested, f.Name()) {
			value = requestJSON(f.Message(), to)
		}
		if value == "" {
			continue
		}
		if f.IsList() {
			value = "[" + value + "]"
		}
		fields = append(fields, fmt.Sprintf("%q: %s", f.Name(), value))
	}
	return "{" + strings.Join(fields, ",") + "}"
}

func TestAccess_FailedReloadOfTheAuthFileIsExplained(t *testing.T) {
	path := filepath.Join(t.TempDir(), "auth.yaml")
	_, err := authn.CreateToken(path, "eve", []auth.Grant{{Role: auth.Admin, Pattern: "*"}}, time.Time{})
	require.NoError(t, err)
	valid, err := os.ReadFile(path)
	require.NoError(t, err)
	withFakeClock(t, func(t *testing.T, h *harness) {
		root := access.Caller{Principal: auth.Unrestricted("root")}
		_, err := h.server.replica.Admin.CreateQueue(t.Context(), root, api.QueueSpec{Name: "q"})
		require.NoError(t, err)
		after := func(content []byte) diagnosis.QueueFinding {
			require.NoError(t, os.WriteFile(path, content, 0o600))
			time.Sleep(fault.UsualGrace + 5*time.Second)
			x, err := h.server.replica.Diagnoser.ExplainQueue(t.Context(), root, "q")
			require.NoError(t, err)
			return x.Findings[0]
		}
		f := after([]byte("other-tenant: 1"))
		require.Equal(t, api.CauseReloadFailed, f.Cause)
		require.Contains(t, f.Description, "The auth file could not be reloaded")
		require.NotContains(t, f.Description, "other-tenant")
		require.False(t, after(valid).Problem)
	}, func(c *Config) { c.Security.AuthFile, c.Security.Insecure = path, true })
}
