package relay

import (
	"context"
	"crypto/rand"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/test/e2e"
	"github.com/queuebox/queuebox/test/testutil/dbserver"
)

// topicFixture is a topic on the shared broker. Its source uses the topic's name as the group.
type topicFixture struct {
	name   string
	broker *dbserver.Broker
	admin  *kadm.Client
}

// newTopicFixture creates a topic. Each setting has the form "name=value".
func newTopicFixture(t *testing.T, partitions int32, settings ...string) *topicFixture {
	t.Helper()
	k := &topicFixture{name: uniqueName(), broker: kafkaBroker.get(t)}
	k.admin = kadm.NewClient(k.client(t))
	k.create(t, partitions, settings...)
	return k
}

func (k *topicFixture) create(t *testing.T, partitions int32, settings ...string) {
	t.Helper()
	configs := map[string]*string{}
	for _, setting := range settings {
		name, value, _ := strings.Cut(setting, "=")
		configs[name] = &value
	}
	_, err := k.admin.CreateTopic(t.Context(), partitions, 1, configs, k.name)
	require.NoError(t, err)
}

func (k *topicFixture) client(t *testing.T, opts ...kgo.Opt) *kgo.Client {
	t.Helper()
	c, err := kgo.NewClient(append(opts, kgo.SeedBrokers(k.broker.URL), kgo.DisableClientMetrics(),
		kgo.DefaultProduceTopic(k.name), kgo.RecordPartitioner(kgo.ManualPartitioner()))...)
	require.NoError(t, err)
	t.Cleanup(c.Close)
	return c
}

// read returns at least n records, from the start of the topic unless opts name a group.
func (k *topicFixture) read(t *testing.T, n int, opts ...kgo.Opt) (records []*kgo.Record) {
	t.Helper()
	c := k.client(t, append(opts, kgo.ConsumeTopics(k.name))...)
	defer c.Close()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	for len(records) < n {
		fetches := c.PollFetches(ctx)
		require.NoError(t, fetches.Err())
		records = append(records, fetches.Records()...)
	}
	return records
}

// committed returns the source's committed offset for each partition that has one.
func (k *topicFixture) committed(t *testing.T) map[int32]int64 {
	t.Helper()
	fetched, err := k.admin.FetchOffsets(t.Context(), k.name)
	require.NoError(t, err)
	offsets := map[int32]int64{}
	fetched.Each(func(o kadm.OffsetResponse) { offsets[o.Partition] = o.At })
	return offsets
}

// destination returns the configuration of the destination "out", with options if they end in ",".
func (k *topicFixture) destination(options, topic string) string {
	return fmt.Sprintf("destinations: {out: {%s kafka: {brokers: [%q], topic: %q}}}", options, k.broker.URL, topic)
}

// source returns the configuration of the source "in".
func (k *topicFixture) source() string {
	return fmt.Sprintf("sources: {in: {kafka: {brokers: [%q], topics: [%s], group: %[2]s, session-timeout: 6s}}}", k.broker.URL, k.name)
}

func TestKafka_PartitionsLikeJava(t *testing.T) {
	t.Parallel()
	// The results of BuiltInPartitioner.partitionForKey(key, 7) in kafka-clients 4.4.0.
	want := map[string]int32{"a": 5, "ab": 0, "abc": 4, "abcd": 5, "order-1": 4, "order-2": 1, "customer-12345678": 3, "été": 4}
	k := newTopicFixture(t, 7)
	r := startReplica(t, e2e.SQLite(t).URL, k.destination("", k.name))
	for key := range want {
		r.enqueue(t, &queueboxv1.EnqueueRequest{Queue: "out", OrderingKey: key})
	}
	got := map[string]int32{}
	for _, record := range k.read(t, len(want)) {
		got[string(record.Key)] = record.Partition
		require.NotNil(t, record.Value, "an empty payload must not become a tombstone")
	}
	require.Equal(t, want, got)
}

func TestKafka_DeadLettersOnlyTheRejectedRecords(t *testing.T) {
	t.Parallel()
	small, large := newTopicFixture(t, 1, "max.message.bytes=4000", "cleanup.policy=compact"), newTopicFixture(t, 1)
	r := startReplica(t, e2e.SQLite(t).URL, small.destination("concurrency: 64, grace-period: 0s,", "{{ attributes.to }}"))
	// One transaction enqueues all messages, so that valid and invalid records share a batch.
	var batch queueboxv1.BatchEnqueueRequest
	add := func(topic, key string, size int) {
		payload := make([]byte, size)
		_, _ = rand.Read(payload) // Kafka applies its limit after compression
		batch.Requests = append(batch.Requests, &queueboxv1.EnqueueRequest{
			Queue: "out", OrderingKey: key, Payload: payload, Attributes: map[string]string{"to": topic},
		})
	}
	for i := range 30 {
		if add(small.name, fmt.Sprint(i), 200); i == 15 {
			add(small.name, "oversized", 5000)
			add(small.name, "", 1) // a compacted topic requires a key
		}
	}
	add(large.name, "above the client's default limit", 1_020_000)
	add("no spaces", "invalid topic", 1)
	_, err := r.client.BatchEnqueue(t.Context(), &batch)
	require.NoError(t, err)

	eventually(t, "every message to finish", func() bool { // a new topic can cause retries
		return r.count(t, outboxMetric, `status="sent"`)+r.count(t, outboxMetric, `status="dead"`) >= len(batch.GetRequests())
	})
	dead := map[string]string{}
	for _, m := range r.messages(t, "out", queueboxv1.MessageState_MESSAGE_STATE_DEAD) {
		dead[m.GetOrderingKey()] = m.GetReasonCode()
	}
	require.Equal(t, map[string]string{"oversized": "too_large", "": "invalid_message", "invalid topic": "invalid_address"}, dead)
	require.Equal(t, 31, r.count(t, "queuebox_outbox_messages_total", `status="sent"`))
	require.Len(t, small.read(t, 30), 30)
}

func TestKafka_MissingTopicDoesNotHoldTheDestination(t *testing.T) {
	t.Parallel()
	k := newTopicFixture(t, 1)
	k.name = uniqueName()
	r := startReplica(t, e2e.SQLite(t).URL, k.destination("", k.name))
	for range 8 {
		r.enqueue(t, &queueboxv1.EnqueueRequest{Queue: "out"})
	}
	r.await(t, 8, "queuebox_outbox_messages_total", `status="retried"`)
	// The retries so far may all belong to older messages.
	eventually(t, "the newest message to fail", func() bool { return r.messages(t, "out")[0].GetLastError() != "" })
	require.Zero(t, r.count(t, "queuebox_outbox_held"))
	require.Contains(t, r.messages(t, "out")[0].GetLastError(), "UNKNOWN_TOPIC_OR_PARTITION")
	k.create(t, 1)
	r.await(t, 8, "queuebox_outbox_messages_total", `status="sent"`)
}

func TestKafka_MissingTopicFromATemplateDoesNotBlockItsOrderingKey(t *testing.T) {
	t.Parallel()
	k := newTopicFixture(t, 1)
	r := startReplica(t, e2e.SQLite(t).URL, k.destination("", "{{ topic }}"))
	for _, topic := range []string{uniqueName(), k.name} {
		r.enqueue(t, &queueboxv1.EnqueueRequest{Queue: "out", OrderingKey: "k", Attributes: map[string]string{"topic": topic}})
	}
	r.await(t, 1, outboxMetric, `status="sent"`)
	dead := r.messages(t, "out", queueboxv1.MessageState_MESSAGE_STATE_DEAD)
	require.Len(t, dead, 1)
	require.Equal(t, "unroutable", dead[0].GetReasonCode())
}

// A recreated topic has a new id, and its offsets start again.
func TestKafka_TopicIsRecreated(t *testing.T) {
	t.Parallel()
	k := newTopicFixture(t, 1)
	r := startReplica(t, e2e.SQLite(t).URL, k.destination("", k.name)+"\n"+k.source())
	r.enqueue(t, &queueboxv1.EnqueueRequest{Queue: "out"})
	r.await(t, 1, "queuebox_inbox_messages_total", `status="stored"`)
	eventually(t, "the commit", func() bool { return k.committed(t)[0] == 1 })

	_, err := k.admin.DeleteTopic(t.Context(), k.name)
	require.NoError(t, err)
	eventually(t, "Kafka to delete the topic's offsets", func() bool { return len(k.committed(t)) == 0 })
	k.create(t, 1)
	r.enqueue(t, &queueboxv1.EnqueueRequest{Queue: "out"})
	r.await(t, 2, "queuebox_inbox_messages_total", `status="stored"`)
}

func TestKafka_RecordInFlightTimesOut(t *testing.T) {
	k := newTopicFixture(t, 1)
	r := startReplica(t, e2e.SQLite(t).URL, k.destination("timeout: 500ms,", k.name))
	r.enqueue(t, &queueboxv1.EnqueueRequest{Queue: "out"})
	r.await(t, 1, "queuebox_outbox_messages_total", `status="sent"`)

	// The connection stays open, so the next record is written but not acknowledged.
	resume := dbserver.Suspend(t, k.broker.Pid())
	retried := r.count(t, "queuebox_outbox_messages_total", `status="retried"`)
	id := r.enqueue(t, &queueboxv1.EnqueueRequest{Queue: "out"})
	r.await(t, retried+2, "queuebox_outbox_messages_total", `status="retried"`)
	out, err := r.client.Admin.GetMessage(t.Context(), &queueboxv1.GetMessageRequest{Queue: "out", MessageId: id})
	require.NoError(t, err)
	require.Contains(t, out.GetMessage().GetLastError(), "no acknowledgement within the timeout of 500ms")

	resume()
	r.await(t, 2, "queuebox_outbox_messages_total", `status="sent"`)
}

func TestKafka_StoresEachCommittedRecordOnce(t *testing.T) {
	t.Parallel()
	k := newTopicFixture(t, 1)
	producer := k.client(t, kgo.TransactionalID(k.name))
	for _, commit := range []kgo.TransactionEndTry{kgo.TryAbort, kgo.TryCommit} {
		require.NoError(t, producer.BeginTransaction())
		for range 2 { // equal keys and values, but distinct events
			require.NoError(t, producer.ProduceSync(t.Context(), kgo.KeyStringRecord("customer", fmt.Sprint("commit=", commit))).FirstErr())
		}
		require.NoError(t, producer.EndTransaction(t.Context(), commit))
	}
	storage := e2e.SQLite(t).URL
	r := startReplica(t, storage, k.source())
	r.await(t, 2, "queuebox_inbox_messages_total")
	r.stop(t)
	// Offset 2 is the marker of the aborted transaction.
	require.GreaterOrEqual(t, k.committed(t)[0], int64(5), "the shutdown commits the stored records")

	// A new group reads the records again.
	r = startReplica(t, storage, strings.Replace(k.source(), "group: ", "group: new-", 1))
	r.await(t, 2, "queuebox_inbox_messages_total", `status="duplicate"`)
	stored := r.messages(t, "in")
	require.Len(t, stored, 2)
	for _, m := range stored {
		require.Equal(t, []string{"commit=true", "customer", k.name}, []string{string(m.GetPayload()), m.GetOrderingKey(), m.GetAttributes()["topic"]})
	}
}

func TestKafka_CommitsOnlyStoredRecords(t *testing.T) {
	t.Parallel()
	k, postgres := newTopicFixture(t, 2), dbserver.StartPostgres(t, dbserver.Options{})
	producer := k.client(t)
	produce := func() {
		for i := range int32(10) {
			require.NoError(t, producer.ProduceSync(t.Context(), &kgo.Record{Partition: i % 2}).FirstErr())
		}
	}
	r := startReplica(t, postgres.CreateDatabase("relay"), k.source(), "--auto-migrate")
	produce()
	r.await(t, 10, "queuebox_inbox_messages_total", `status="stored"`)

	postgres.Stop()
	produce()
	eventually(t, "the source to read a record that it cannot store", func() bool { return strings.Contains(r.Log(), "cannot store events") })
	// The blocked source gives a partition to a new member, which continues after the stored records.
	require.EqualValues(t, 5, k.read(t, 1, kgo.ConsumerGroup(k.name), kgo.DisableAutoCommit())[0].Offset)
	r.stop(t)
	require.Equal(t, map[int32]int64{0: 5, 1: 5}, k.committed(t))

	postgres.Start()
	r.Restart()
	r.await(t, 10, "queuebox_inbox_messages_total", `status="stored"`)
	require.Len(t, r.messages(t, "in"), 20)
}

func TestKafka_TLSAndSASL(t *testing.T) {
	t.Parallel()
	k, dir := newTopicFixture(t, 1), t.TempDir()
	for name, password := range map[string]string{"right": dbserver.BrokerPassword, "wrong": "not-the-password"} {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(password), 0o600))
	}
	trusted := fmt.Sprintf("{ca: %q}", k.broker.CAFile)
	connection := func(tls, mechanism, password string) string {
		return fmt.Sprintf("brokers: [%q], tls: %s, sasl: {mechanism: %s, username: %s, password: {file: %q}}",
			k.broker.TLSAddr, tls, mechanism, dbserver.BrokerUser, filepath.Join(dir, password))
	}
	r := startReplica(t, e2e.SQLite(t).URL, fmt.Sprintf(`
destinations:
  plain: {kafka: {topic: %[1]s, %[2]s}}
  scram: {kafka: {topic: %[1]s, %[3]s}}
  denied: {timeout: 2s, kafka: {topic: %[1]s, %[5]s}}
sources:
  in: {kafka: {topics: [%[1]s], group: %[1]s, %[4]s}}
  unauthenticated: {kafka: {topics: [%[1]s], group: unused, %[5]s}}
  untrusted: {kafka: {topics: [%[1]s], group: unused, %[6]s}}
  missing: {kafka: {topics: [missing], group: %[1]s-missing, %[2]s}}
`, k.name, connection(trusted, "plain", "right"), connection(trusted, "scram-sha-256", "right"), connection(trusted, "scram-sha-512", "right"),
		connection(trusted, "plain", "wrong"), connection("{}", "plain", "right")))
	for _, queue := range []string{"plain", "scram", "denied"} {
		r.enqueue(t, &queueboxv1.EnqueueRequest{Queue: queue})
	}
	r.await(t, 2, "queuebox_inbox_messages_total", `source="in"`, `status="stored"`)
	eventually(t, "the cause in the last error", func() bool {
		return strings.Contains(r.messages(t, "denied")[0].GetLastError(), "SASL_AUTHENTICATION_FAILED")
	})
	for source, cause := range map[string]string{"unauthenticated": "SASL_AUTHENTICATION_FAILED", "untrusted": "x509", "missing": "UNKNOWN_TOPIC_OR_PARTITION"} {
		logged := regexp.MustCompile(`source\W+` + source + `.*` + cause)
		eventually(t, "a log line that matches "+logged.String(), func() bool { return logged.MatchString(r.Log()) })
	}
	require.NotContains(t, r.Log(), "not-the-password")
}
