package relay

import (
	"bytes"
	"context"
	"database/sql/driver"
	"log/slog"
	"net/http"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"
	driversqlite "modernc.org/sqlite"

	"github.com/queuebox/queuebox/internal/wireid"
	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/admin"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/replica"
	"github.com/queuebox/queuebox/server/options"
	"github.com/queuebox/queuebox/server/relay/expr"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/sqlite"
	"github.com/queuebox/queuebox/test/testutil/faults"
	"github.com/queuebox/queuebox/test/testutil/leaktest"
)

func TestMain(m *testing.M) { leaktest.Main(m) }

// The SQL function fake_now lets SQLite use the fake clock of testing/synctest.
var errFakeNow = driversqlite.RegisterScalarFunction("fake_now", 0, func(*driversqlite.FunctionContext, []driver.Value) (driver.Value, error) {
	return time.Now().UnixMicro(), nil
})

// testSecret is the value of the variable SECRET in test configurations.
const testSecret = "hunter2"

// memPeer implements the protocol "mem". It records deliveries and the log.
type memPeer struct {
	mu     sync.Mutex
	sent   []*Delivery
	log    bytes.Buffer
	closed int
	// respond and consume, if set, implement Send and Consume.
	respond func(context.Context, *Delivery) error
	consume func(context.Context, *Source) error
}

type memEndpoint struct {
	*memPeer

	address *expr.Template
}

type memWebhook struct{ idHeader string }

func (memWebhook) Verifies() bool { return false }

func (memWebhook) ServeWebhook(w http.ResponseWriter, _ *http.Request, _ *Source) {
	w.WriteHeader(http.StatusAccepted)
}

// Identify behaves like a preset if the source has the option address, which then names a header.
func (w memWebhook) Identify(e *Event) (id, topic string) { return e.Headers[w.idHeader], w.idHeader }

func (p *memPeer) parse(text string) (*Config, error) {
	endpoint := func(s *Section) (e memEndpoint, webhook bool, err error) {
		var spec struct {
			Address string `yaml:"address"`
			Webhook bool   `yaml:"webhook"`
			Token   Secret `yaml:"token"`
			TLS     *TLS   `yaml:"tls"`
		}
		if err := s.Decode(&spec); err != nil {
			return e, false, err
		}
		if _, err := s.TLS(spec.TLS); err != nil {
			return e, false, err
		}
		address, err := s.Template("address", spec.Address)
		return memEndpoint{p, address}, spec.Webhook, err
	}
	return Parse([]byte(text), ParseOptions{
		Getenv:    func(name string) string { return map[string]string{"SECRET": testSecret, "BLANK": "\n"}[name] },
		OtherKeys: []string{"listen"},
		Protocols: []Protocol{{
			Name: "mem", TextHeaders: true, CloudEventsPrefix: "ce-",
			NewSender: func(s *Section) (Sender, error) {
				e, _, err := endpoint(s)
				return e, err
			},
			NewReceiver: func(s *Section) (Receiver, error) {
				e, webhook, err := endpoint(s)
				if webhook {
					return memWebhook{e.address.String()}, err
				}
				return e, err
			},
		}},
	})
}

func (e memEndpoint) Address(d *Delivery) (string, error) { return e.address.Render(d.Input, nil) }

func (e memEndpoint) AddressKey(d *Delivery) string { return e.address.Key(d.Input) }

func (p *memPeer) Send(ctx context.Context, d *Delivery) error {
	p.mu.Lock()
	p.sent = append(p.sent, d)
	respond := p.respond
	p.mu.Unlock()
	if respond == nil {
		return nil
	}
	return respond(ctx, d)
}

func (p *memPeer) Close() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.closed++
}

func (p *memPeer) Consume(ctx context.Context, s *Source) error {
	p.mu.Lock()
	consume := p.consume
	p.mu.Unlock()
	if consume == nil {
		return hang(ctx, nil)
	}
	return consume(ctx, s)
}

func (p *memPeer) Write(line []byte) (int, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.log.Write(line)
}

func (p *memPeer) logged() string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.log.String()
}

func (p *memPeer) onSend(respond func(context.Context, *Delivery) error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.respond = respond
}

func (p *memPeer) deliveries() []*Delivery {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Clone(p.sent)
}

// bodies returns the body of every send so far, in order.
func (p *memPeer) bodies() (bodies []string) {
	for _, d := range p.deliveries() {
		bodies = append(bodies, string(d.Body))
	}
	return bodies
}

func hang(ctx context.Context, _ *Delivery) error {
	<-ctx.Done()
	return ctx.Err()
}

func failWith(err error) func(context.Context, *Delivery) error {
	return func(context.Context, *Delivery) error { return err }
}

// advance moves the fake clock, and waits until every goroutine is blocked.
func advance(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

// testReplica is a broker with a running relay.
type testReplica struct {
	*Relay
	*memPeer

	t        *testing.T
	store    *faults.Store
	registry *prometheus.Registry
}

// withRelay runs test with a new SQLite database and a fake clock.
func withRelay(t *testing.T, config string, test func(t *testing.T, r *testReplica)) {
	t.Helper()
	require.NoError(t, errFakeNow)
	synctest.Test(t, func(t *testing.T) {
		store, err := sqlite.Open(t.Context(), sqlite.Config{Path: filepath.Join(t.TempDir(), "q.db"), ClockExpr: "fake_now()"})
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, store.Close()) })
		test(t, startReplica(t, store, config))
	})
}

func startReplica(t *testing.T, store storage.Store, config string, configure ...func(*options.Options)) *testReplica {
	t.Helper()
	r := &testReplica{t: t, memPeer: &memPeer{}, store: faults.Wrap(store), registry: prometheus.NewRegistry()}
	cfg := options.Default()
	cfg.Store, cfg.Registry, cfg.MaxPayloadBytes, cfg.Logger = r.store, r.registry, 1000, slog.New(slog.NewTextHandler(r.memPeer, nil))
	for _, f := range configure {
		f(&cfg)
	}
	b, err := replica.New(cfg, replica.Transport{})
	require.NoError(t, err)
	b.Broker.Jobs.SetIdlePause(15 * time.Second)
	r.Relay, err = New(r.mustParse(config), b, Options{
		Logger: cfg.Logger, Registry: r.registry,
		QueueDefaults: cfg.QueueDefaults, MaxPayloadBytes: cfg.MaxPayloadBytes, StopTimeout: 10 * time.Second,
	})
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(context.WithoutCancel(t.Context()))
	var wg sync.WaitGroup
	wg.Go(func() { b.Run(ctx) })
	t.Cleanup(func() {
		r.Stop()
		cancel()
		wg.Wait()
	})
	require.NoError(t, r.Start(ctx))
	synctest.Wait()
	return r
}

func (r *testReplica) mustParse(config string) *Config {
	r.t.Helper()
	c, err := r.parse(config)
	require.NoError(r.t, err)
	return c
}

// add enqueues messages and gives the stages 100 ms to process them.
func (r *testReplica) add(queue string, ms ...storage.NewMessage) {
	r.t.Helper()
	for i := range ms {
		ms[i].Queue = queue
	}
	for batch := range slices.Chunk(ms, api.MaxBatchItems) {
		_, err := r.broker.Enqueue(r.t.Context(), access.Caller{}, batch)
		require.NoError(r.t, err)
	}
	advance(100 * time.Millisecond)
}

func withPayloads(payloads ...string) []storage.NewMessage {
	ms := make([]storage.NewMessage, len(payloads))
	for i, p := range payloads {
		ms[i].Payload = []byte(p)
	}
	return ms
}

// messages returns the messages of a queue in all states, oldest first.
func (r *testReplica) messages(queue string) []storage.Message {
	r.t.Helper()
	var ms []storage.Message
	for list := (admin.ListRequest{Queue: queue, IncludePayload: true}); ; {
		page, next, err := r.admin.ListMessages(r.t.Context(), access.Caller{}, list)
		require.NoError(r.t, err)
		if ms, list.Page.Token = append(ms, page...), next; next == "" {
			break
		}
	}
	slices.SortFunc(ms, func(a, b storage.Message) int { return int(a.Ref.Position - b.Ref.Position) })
	return ms
}

func (r *testReplica) payloads(queue string) (payloads []string) {
	r.t.Helper()
	for _, m := range r.messages(queue) {
		payloads = append(payloads, string(m.Payload))
	}
	return payloads
}

// only returns the single message of a queue.
func (r *testReplica) only(queue string) storage.Message {
	r.t.Helper()
	ms := r.messages(queue)
	require.Len(r.t, ms, 1)
	return ms[0]
}

func (r *testReplica) settings(queue string) storage.QueueSettings {
	r.t.Helper()
	q, err := r.admin.GetQueue(r.t.Context(), access.Caller{}, queue)
	require.NoError(r.t, err)
	return q.QueueSettings
}

func (r *testReplica) revoke(queue string) {
	r.t.Helper()
	m := r.only(queue)
	_, err := r.broker.RevokeClaim(r.t.Context(), access.Caller{}, queue, wireid.Message(m.Ref), m.ClaimTime, false)
	require.NoError(r.t, err)
}

// metric returns the value of the series queuebox_NAME whose label values, sorted by label name,
// are labels. For a histogram it returns the number of observations.
func (r *testReplica) metric(name string, labels ...string) int {
	r.t.Helper()
	families, err := r.registry.Gather()
	require.NoError(r.t, err)
	for _, family := range families {
		for _, m := range family.GetMetric() {
			var values []string
			for _, label := range m.GetLabel() {
				values = append(values, label.GetValue())
			}
			if family.GetName() == "queuebox_"+name && slices.Equal(values, labels) {
				return int(m.GetCounter().GetValue()+m.GetGauge().GetValue()) + int(m.GetHistogram().GetSampleCount())
			}
		}
	}
	require.FailNow(r.t, "no such series", "%s %v", name, labels)
	return 0
}
