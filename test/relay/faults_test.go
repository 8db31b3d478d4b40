package relay

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/test/e2e"
	"github.com/queuebox/queuebox/test/testutil/dbserver"
	"github.com/queuebox/queuebox/test/testutil/need"
	"github.com/queuebox/queuebox/test/testutil/proxy"
)

const connectedMetric = "queuebox_inbox_source_connected"

// skipped returns the finding of a queue about skipped data, or "".
func (r *replica) skipped(t *testing.T, queue string) string {
	t.Helper()
	out, err := r.client.Admin.ExplainQueue(t.Context(), &queueboxv1.ExplainQueueRequest{Queue: queue})
	require.NoError(t, err)
	for _, f := range out.GetFindings() {
		if f.GetCause() == queueboxv1.QueueCause_QUEUE_CAUSE_SOURCE_SKIPPED_DATA {
			return f.GetDescription()
		}
	}
	return ""
}

func (r *replica) awaitSkipped(t *testing.T, queue, text string) {
	t.Helper()
	eventually(t, "a finding that says "+text, func() bool { return strings.Contains(r.skipped(t, queue), text) })
}

func (r *replica) awaitConnected(t *testing.T, want int) {
	t.Helper()
	eventually(t, fmt.Sprint(want, " connected sources"), func() bool { return r.count(t, connectedMetric) == want })
}

// The Kafka client reconnects without telling its user.
func TestFaults_IdleKafkaSourceNoticesAnOutageAndItsEnd(t *testing.T) {
	k := newTopicFixture(t, 1)
	r := startReplica(t, e2e.SQLite(t).URL, k.source())
	r.awaitConnected(t, 1)
	resume := dbserver.Suspend(t, k.broker.Pid())
	r.awaitConnected(t, 0)
	resume()
	r.awaitConnected(t, 1)
}

func TestFaults_SourceWithoutItsTopicQueueOrStreamIsDisconnected(t *testing.T) {
	t.Parallel()
	k, q, n := newTopicFixture(t, 1), newAMQPQueue(t), newNATSFixture(t, natsBroker.get(t))
	r := startReplica(t, e2e.SQLite(t).URL, strings.TrimSuffix(k.source(), "}")+
		fmt.Sprintf(", amqp: {amqp: {%s, queue: %s}}, nats: {%s}}", q.login, q.name, n.source("in", "")))
	r.awaitConnected(t, 3)
	_, err := k.admin.DeleteTopic(t.Context(), k.name)
	require.NoError(t, err)
	_, err = q.ch.QueueDelete(q.name, false, false, false)
	require.NoError(t, err)
	require.NoError(t, n.js.DeleteStream(t.Context(), n.name))
	r.awaitConnected(t, 0)
	k.create(t, 1)
	q.declare(t)
	n.create(t)
	r.awaitConnected(t, 3)
}

func TestFaults_KafkaDeletesUnreadRecords(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		// While QueueBox is down, unread records are produced and deleted, and later ones are kept.
		unread, later int
		want          string
	}{
		"some records":              {2, 1, "offsets 2 to 4 "},
		"every record":              {2, 0, "offsets 2 to 4 "},
		"only a transaction marker": {0, 1, ""},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			k := newTopicFixture(t, 1)
			producer := k.client(t, kgo.TransactionalID(k.name))
			// transact writes n records and a marker, and returns the offset after the marker.
			transact := func(n int) (end int64) {
				require.NoError(t, producer.BeginTransaction())
				for range n {
					record, err := producer.ProduceSync(t.Context(), kgo.StringRecord("x")).First()
					require.NoError(t, err)
					end = record.Offset + 2
				}
				require.NoError(t, producer.EndTransaction(t.Context(), kgo.TryCommit))
				return end
			}
			transact(1)
			r := startReplica(t, e2e.SQLite(t).URL, k.source())
			r.await(t, 1, inboxMetric, `status="stored"`)
			eventually(t, "the commit of the marker", func() bool { return k.committed(t)[0] == 2 })
			r.stop(t)

			start, cut := max(2, transact(c.unread)), kadm.Offsets{}
			transact(c.later)
			cut.AddOffset(k.name, 0, start, -1)
			eventually(t, "the deletion", func() bool { // markers are written in the background
				deleted, err := k.admin.DeleteRecords(t.Context(), cut)
				return err == nil && deleted.Error() == nil
			})
			r.Restart()
			r.client = r.Client(t)
			r.await(t, c.later, inboxMetric, `status="stored"`)
			if r.awaitSkipped(t, "in", c.want); c.want == "" {
				require.Empty(t, r.skipped(t, "in"))
			}
			eventually(t, "a commit after the loss", func() bool { return k.committed(t)[0] >= start })
		})
	}
}

func TestFaults_JetStreamRemovesUnreadMessages(t *testing.T) {
	t.Parallel()
	js, config, sources := newNATSFixture(t, natsBroker.get(t)).js, "sources:\n", map[string]*natsFixture{}
	for name, stream := range map[string]jetstream.StreamConfig{
		"purged": {}, "limited": {MaxMsgs: 1}, "intact": {}, "filtered": {}, "compacted": {MaxMsgsPerSubject: 1},
	} {
		f := &natsFixture{broker: natsBroker.get(t), js: js, name: uniqueName()}
		stream.Name, stream.Subjects = f.name, []string{f.name, f.name + ".other"}
		var err error
		f.Stream, err = js.CreateStream(t.Context(), stream)
		require.NoError(t, err)
		if name == "filtered" {
			_, err = f.CreateConsumer(t.Context(), jetstream.ConsumerConfig{Durable: "in", FilterSubject: f.name})
			require.NoError(t, err)
		}
		// Messages that were removed before the source existed are not its loss.
		f.publish(t, "old")
		require.NoError(t, f.Purge(t.Context()))
		f.publish(t, "first")
		sources[name], config = f, config+fmt.Sprintf("  %s: {%s}\n", name, f.source("in", ""))
	}
	r := startReplica(t, e2e.SQLite(t).URL, config)
	r.await(t, len(sources), inboxMetric, `status="stored"`)
	r.stop(t)
	for _, f := range sources {
		_, err := js.Publish(t.Context(), f.name+".other", nil)
		require.NoError(t, err)
		f.publish(t, "second")
		f.publish(t, "third")
	}
	require.NoError(t, sources["purged"].Purge(t.Context()))
	r.Restart()
	r.client = r.Client(t)
	r.awaitSkipped(t, "purged", "at least 3 of the messages")
	r.awaitSkipped(t, "limited", "at least 2 of the messages")
	for _, name := range []string{"intact", "filtered", "compacted"} {
		require.Empty(t, r.skipped(t, name), name)
	}
}

func TestFaults_FilteredJetStreamConsumerReportsAPossibleLoss(t *testing.T) {
	t.Parallel()
	js, config, sources := newNATSFixture(t, natsBroker.get(t)).js, "sources:\n", map[string]*natsFixture{}
	for name, stream := range map[string]jetstream.StreamConfig{
		"limited": {MaxMsgs: 1}, "purged": {}, "blocked": {}, "drained": {}, "deleted": {},
		"healthy": {MaxMsgs: 1}, "interest": {Retention: jetstream.InterestPolicy, MaxAge: time.Hour},
	} {
		f := &natsFixture{broker: natsBroker.get(t), js: js, name: uniqueName()}
		stream.Name, stream.Subjects = f.name, []string{f.name, f.name + ".other"}
		var err error
		f.Stream, err = js.CreateStream(t.Context(), stream)
		require.NoError(t, err)
		_, err = f.CreateConsumer(t.Context(), jetstream.ConsumerConfig{Durable: "in", FilterSubject: f.name, MaxAckPending: 1})
		require.NoError(t, err)
		f.publish(t, "first")
		options := ""
		if name == "blocked" || name == "drained" {
			options = "queue-settings: {max-messages: 1}, "
		}
		sources[name], config = f, config+fmt.Sprintf("  %s: {%s%s}\n", name, options, f.source("in", ""))
	}
	publish := func(name, suffix string) {
		for range 5 {
			_, err := js.Publish(t.Context(), sources[name].name+suffix, nil)
			require.NoError(t, err)
		}
	}
	requireNone := func(r *replica, names ...string) {
		for _, name := range names {
			require.Empty(t, r.skipped(t, name), name)
		}
	}
	const possibly = "has possibly skipped data"
	publish("blocked", "")
	publish("drained", "")
	r := startReplica(t, e2e.SQLite(t).URL, config)
	for name := range sources {
		eventually(t, "a message of "+name, func() bool { return len(r.messages(t, name)) > 0 })
	}

	// The report about the full queue shows that the sources have checked their streams.
	publish("healthy", ".other")
	require.NoError(t, sources["drained"].DeleteMsg(t.Context(), 6))
	r.awaitSkipped(t, "drained", possibly)
	requireNone(r, "healthy", "limited", "purged", "blocked", "interest")

	publish("healthy", ".other")
	r.stop(t)
	publish("limited", "")
	publish("purged", "")
	require.NoError(t, sources["purged"].Purge(t.Context()))
	publish("deleted", "")
	require.NoError(t, sources["deleted"].DeleteMsg(t.Context(), 3))
	publish("interest", ".other")
	r.Restart()
	r.client = r.Client(t)
	r.awaitSkipped(t, "limited", possibly)
	r.awaitSkipped(t, "purged", possibly)
	r.awaitSkipped(t, "deleted", possibly)
	requireNone(r, "healthy", "blocked", "interest")
}

// A burst leaves no trace that a periodic check could find once the source has caught up.
func TestFaults_BurstOverflowsAFilteredJetStreamConsumer(t *testing.T) {
	t.Parallel()
	js, config, sources := newNATSFixture(t, natsBroker.get(t)).js, "sources:\n", map[string]*natsFixture{}
	const burst = 500
	for name, limit := range map[string]int64{"overflows": 5, "fits": 2 * burst} {
		f := &natsFixture{broker: natsBroker.get(t), js: js, name: uniqueName()}
		var err error
		f.Stream, err = js.CreateStream(t.Context(), jetstream.StreamConfig{Name: f.name, Subjects: []string{f.name, f.name + ".other"}, MaxMsgs: limit})
		require.NoError(t, err)
		_, err = f.CreateConsumer(t.Context(), jetstream.ConsumerConfig{Durable: "in", FilterSubject: f.name, MaxAckPending: 1})
		require.NoError(t, err)
		for range limit { // from now on, each message removes the oldest
			_, err = js.Publish(t.Context(), f.name+".other", nil)
			require.NoError(t, err)
		}
		f.publish(t, "first")
		sources[name], config = f, config+fmt.Sprintf("  %s: {%s}\n", name, f.source("in", ""))
	}
	r := startReplica(t, e2e.SQLite(t).URL, config)
	r.await(t, len(sources), inboxMetric, `status="stored"`)
	publishBurst := func(source string) {
		for range burst {
			require.NoError(t, js.Conn().Publish(sources[source].name, nil))
		}
	}
	publishBurst("fits")
	publishBurst("overflows")
	r.awaitSkipped(t, "overflows", "has possibly skipped data")
	r.await(t, 1+burst, inboxMetric, `source="fits"`, `status="stored"`)
	require.Empty(t, r.skipped(t, "fits"))
}

// NATS treats a delivered message that it removes as acknowledged, and delivers the next one.
func TestFaults_JetStreamRemovesMessagesThatWaitToBeStored(t *testing.T) {
	t.Parallel()
	js, config, sources := newNATSFixture(t, natsBroker.get(t)).js, "sources:\n", map[string]*natsFixture{}
	for name, stream := range map[string]jetstream.StreamConfig{
		"whole": {MaxMsgs: 2}, "filtered": {MaxMsgs: 2}, "flooded": {MaxMsgs: 1}, "intact": {}, "stopped": {}, "stopped-whole": {},
	} {
		f := &natsFixture{broker: natsBroker.get(t), js: js, name: uniqueName()}
		stream.Name, stream.Subjects = f.name, []string{f.name, f.name + ".other"}
		var err error
		f.Stream, err = js.CreateStream(t.Context(), stream)
		require.NoError(t, err)
		consumer := jetstream.ConsumerConfig{Durable: "in", FilterSubject: f.name, MaxAckPending: 1}
		if strings.HasSuffix(name, "whole") {
			consumer.FilterSubject = ""
		}
		_, err = f.CreateConsumer(t.Context(), consumer)
		require.NoError(t, err)
		sources[name], config = f, config+fmt.Sprintf("  %s: {queue-settings: {max-messages: 1}, %s}\n", name, f.source("in", ""))
	}
	r := startReplica(t, e2e.SQLite(t).URL, config)
	r.awaitConnected(t, len(sources))
	deliver := func(f *natsFixture, body string) {
		before := f.consumer(t).Delivered.Consumer
		f.publish(t, body)
		eventually(t, "a delivery", func() bool { return f.consumer(t).Delivered.Consumer > before })
	}
	for _, f := range sources {
		deliver(f, "stored")
		deliver(f, "waits")
	}
	for _, name := range []string{"whole", "filtered"} {
		sources[name].publish(t, "next")
		deliver(sources[name], "evicts")
	}
	r.awaitSkipped(t, "whole", "received and not stored")
	r.awaitSkipped(t, "filtered", "received and not stored")
	require.Empty(t, r.skipped(t, "intact"))
	require.Empty(t, r.skipped(t, "stopped"))

	large := strings.Repeat("x", 900<<10)
	for range 25 {
		deliver(sources["flooded"], large)
	}
	eventually(t, "a message that does not fit in memory", func() bool {
		deliver(sources["flooded"], "small")
		return strings.Contains(r.skipped(t, "flooded"), "faster than the source can store")
	})

	r.stop(t)
	require.NoError(t, sources["stopped"].Purge(t.Context()))
	require.NoError(t, sources["stopped-whole"].Purge(t.Context()))
	r.Restart()
	r.client = r.Client(t)
	r.awaitSkipped(t, "stopped", "has possibly skipped data")
	// NATS may move the consumer back when the source returns the message. The loss is then certain.
	r.awaitSkipped(t, "stopped-whole", "skipped data")
	require.Empty(t, r.skipped(t, "intact"))
}

// startAlerting starts a Prometheus with the published rules, which fire without their usual delay.
func startAlerting(t *testing.T, target string) *e2e.Server {
	t.Helper()
	program, dir, addr := need.Program(t, "prometheus"), t.TempDir(), e2e.FreeAddr(t)
	rules, err := os.ReadFile("../../deploy/alerts.yml")
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(filepath.Join(dir, "alerts.yml"), regexp.MustCompile(`(?m)^ +for: .*$`).ReplaceAll(rules, nil), 0o600))
	require.NoError(t, os.WriteFile(filepath.Join(dir, "config.yml"), fmt.Appendf(nil, `
global: {scrape_interval: 3s, evaluation_interval: 1s}
rule_files: [alerts.yml]
scrape_configs: [{job_name: queuebox, static_configs: [{targets: [%q]}]}]`, target), 0o600))
	cmd := exec.CommandContext(t.Context(), program, "--config.file=config.yml", "--storage.tsdb.path=data", "--web.listen-address="+addr, "--log.level=warn")
	cmd.Dir, cmd.Stderr = dir, t.Output()
	require.NoError(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Wait() })
	return &e2e.Server{HTTPAddr: addr}
}

// The faults are on one replica, and the operator looks only at another.
func TestFaults_ReachExplainTheConsoleAndAlerts(t *testing.T) {
	t.Parallel()
	var repaired atomic.Bool
	receiver := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if !repaired.Load() {
			w.WriteHeader(http.StatusUnauthorized)
		}
	}))
	t.Cleanup(receiver.Close)
	stream := newNATSFixture(t, natsBroker.get(t))
	network := proxy.New(t, stream.broker.Addr())
	network.Refuse(true)
	config := fmt.Sprintf(`
destinations: {billing: {queue-settings: {retry-min: 2s, retry-max: 2s}, http: {url: %q, allow-networks: [127.0.0.0/8]}}}
sources: {orders: {nats: {url: "nats://%s", stream: %s, consumer: in}}}
`, receiver.URL, network.Addr(), stream.name)
	storage, console := e2e.Postgres(t).URL, &e2e.Server{HTTPAddr: e2e.FreeAddr(t)}
	faulty, other := startReplica(t, storage, config), startReplica(t, storage, "{}", "--http-listen", console.HTTPAddr)
	prometheus := startAlerting(t, other.HTTPAddr)
	for range 10 {
		other.enqueue(t, &queueboxv1.EnqueueRequest{Queue: "billing"})
	}
	reload := func(text string) {
		require.NoError(t, os.WriteFile(faulty.configFile, []byte(text), 0o600))
		faulty.Signal(syscall.SIGHUP)
	}
	reload(config + "routers: {typo: {rutes: []}}")

	get := func(s *e2e.Server, path string) string {
		_, body := s.Get(t, path)
		return body
	}
	explain := func() string {
		out, _ := e2e.Run(t, []string{"QUEUEBOX_SERVER=" + other.Addr}, "explain")
		return strings.ReplaceAll(out, "\n  ", " ") // one line per finding
	}
	firing := func() string { return get(prometheus, `/api/v1/query?query=ALERTS{alertstate="firing"}`) }
	r := fmt.Sprintf(`on replica \S+/%d\.`, faulty.Pid())
	// An alert is identified by its cause or by its name.
	faults := []struct{ alert, explain, console string }{
		{"destination_failing", `billing: destination failing .*401.*` + r, `(?s)Destination is failing.*401`},
		{"source_disconnected", `orders: source disconnected .*` + r, "Source disconnected"},
		{"QueueBoxReloadFailed", `reload failed .*routers.typo.*` + r, `(?s)Reload failed.*routers.typo`},
	}
	faulty.await(t, 1, "queuebox_problem", `cause="source_disconnected"`) // by now, Prometheus is listening
	for _, f := range faults {
		eventually(t, f.alert, func() bool { return strings.Contains(firing(), f.alert) })
		require.Regexp(t, f.explain, explain())
		require.Regexp(t, f.console, get(console, "/relay"))
	}
	require.Equal(t, 1, strings.Count(explain(), "reload failed"), "not once per queue")

	repaired.Store(true)
	network.Refuse(false)
	reload(config)
	for _, f := range faults {
		eventually(t, "the end of "+f.alert, func() bool { return !strings.Contains(firing(), f.alert) })
		require.NotRegexp(t, f.explain, explain())
	}
	page := get(console, "/relay")
	require.Equal(t, len(faults), strings.Count(page, "Ended "), page)
}
