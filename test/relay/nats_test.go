package relay

import (
	"encoding/base64"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	natsgo "github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/nats-io/nkeys"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/server/relay"
	"github.com/queuebox/queuebox/server/relay/nats"
	"github.com/queuebox/queuebox/test/e2e"
	"github.com/queuebox/queuebox/test/testutil/dbserver"
	"github.com/queuebox/queuebox/test/testutil/proxy"
	"github.com/queuebox/queuebox/test/testutil/testcert"
)

// natsFixture is a stream whose only subject is its name. It accepts messages of up to 4 KiB.
type natsFixture struct {
	jetstream.Stream

	broker *dbserver.Broker
	js     jetstream.JetStream
	name   string
}

func newNATSFixture(t *testing.T, broker *dbserver.Broker) *natsFixture {
	t.Helper()
	f := &natsFixture{broker: broker, name: uniqueName()}
	conn, err := natsgo.Connect(broker.URL, natsgo.Timeout(patience))
	require.NoError(t, err)
	t.Cleanup(conn.Close)
	f.js, err = jetstream.New(conn, jetstream.WithDefaultTimeout(patience))
	require.NoError(t, err)
	f.create(t)
	return f
}

func (f *natsFixture) create(t *testing.T) {
	t.Helper()
	var err error
	f.Stream, err = f.js.CreateStream(t.Context(), jetstream.StreamConfig{Name: f.name, MaxMsgSize: 4096})
	require.NoError(t, err)
}

func (f *natsFixture) publish(t *testing.T, body string) {
	t.Helper()
	_, err := f.js.Publish(t.Context(), f.name, []byte(body))
	require.NoError(t, err)
}

func (f *natsFixture) length(t *testing.T) int {
	t.Helper()
	info, err := f.Info(t.Context())
	require.NoError(t, err)
	return int(info.State.Msgs)
}

// consumer returns the state of the consumer "in".
func (f *natsFixture) consumer(t *testing.T) *jetstream.ConsumerInfo {
	t.Helper()
	c, err := f.Consumer(t.Context(), "in")
	require.NoError(t, err)
	return c.CachedInfo()
}

// source returns the options of a source that reads the stream with the named consumer.
func (f *natsFixture) source(consumer, options string) string {
	return fmt.Sprintf(`nats: {url: %q, stream: %s, consumer: %s, %s}`, f.broker.URL, f.name, consumer, options)
}

// natsTopicSender returns a sender whose subject is the topic.
func natsTopicSender(t *testing.T, addr, options string) directSender {
	t.Helper()
	return newDirectSender(t, nats.Protocol(), `url: "nats://%s", subject: "{{ topic }}", %s`, addr, options)
}

func TestNATS_JetStreamDiscardsARepeatedSend(t *testing.T) {
	t.Parallel()
	f := newNATSFixture(t, natsBroker.get(t))
	s, d := natsTopicSender(t, f.broker.Addr(), ""), deliveryTo(f.name, "{}")
	d.ContentType = "application/json"
	s.expect(t, d, "sent", "")
	s.expect(t, d, "sent", "")
	assert.Equal(t, 1, f.length(t))
	got, err := f.GetMsg(t.Context(), 1)
	require.NoError(t, err)
	assert.Equal(t, natsgo.Header{"Nats-Msg-Id": {d.ID}, "Content-Type": {"application/json"}}, got.Header)
}

func TestNATS_FailuresDoNotAffectConcurrentSends(t *testing.T) {
	t.Parallel()
	f := newNATSFixture(t, dbserver.StartNATSWith(t, `no_auth_user: a
authorization: {users: [{user: a, permissions: {publish: {deny: "denied.>"}}}], timeout: 30}`))
	p := proxy.New(t, f.broker.Addr())
	s := natsTopicSender(t, p.Addr(), "")
	var wg sync.WaitGroup
	send := func(d *relay.Delivery, outcome, text string) { wg.Go(func() { s.expect(t, d, outcome, text) }) }
	send(deliveryTo(f.name, strings.Repeat("x", 1<<20)), relay.CodeTooLarge, "maximum payload")
	status := deliveryTo(f.name, "")
	status.Headers["Status"] = "100"
	send(status, relay.CodeInvalidHeader, "Status")
	for _, subject := range []string{
		"$JS.API.STREAM.DELETE." + f.name, "_INBOX.a", "a.*", "a.>", f.name + " reply", "a\r\nPING", "", "a..b", "a.", strings.Repeat("x", 5000),
	} {
		send(deliveryTo(subject, ""), relay.CodeInvalidAddress, "subject")
	}
	const rounds = 40
	for i := range rounds {
		send(deliveryTo(f.name, strconv.Itoa(i)), "sent", "")
		send(deliveryTo(f.name, strings.Repeat("x", 4097)), relay.CodeTooLarge, "exceeds maximum")
		send(deliveryTo("unknown", ""), "unroutable", "create a stream")
		send(deliveryTo("denied."+strconv.Itoa(i), ""), "retry", `subject "{{ topic }}": nats: permissions violation`)
	}
	wg.Wait()
	assert.Equal(t, rounds, f.length(t))
	assert.Equal(t, 1, p.Accepted(), "no failure closed the connection")

	core := natsTopicSender(t, f.broker.Addr(), "core: true")
	core.expect(t, deliveryTo("denied.core", ""), "retry", `subject "{{ topic }}": nats: permissions violation`)
	core.expect(t, deliveryTo("allowed", ""), "sent", "")
}

func TestNATS_UserWhoMayNotListStreamsStillFindsASubjectUnroutable(t *testing.T) {
	t.Parallel()
	b := dbserver.StartNATSWith(t, `no_auth_user: a
authorization: {users: [{user: a, permissions: {publish: {deny: "$JS.API.STREAM.NAMES"}}}], timeout: 30}`)
	natsTopicSender(t, b.Addr(), "").expect(t, deliveryTo("unknown", ""), "unroutable", "create a stream")
}

// The mapping keeps the stream from answering, as if it had no leader.
func TestNATS_StreamThatExistsIsNeverUnroutable(t *testing.T) {
	t.Parallel()
	f := newNATSFixture(t, dbserver.StartNATSWith(t, `no_auth_user: a
mappings: {"moved.*": "nowhere.{{wildcard(1)}}"}
authorization: {users: [{user: a}], timeout: 30}`))
	_, err := f.js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "moved", Subjects: []string{"moved.*"}})
	require.NoError(t, err)
	natsTopicSender(t, f.broker.Addr(), "").expect(t, deliveryTo("moved.a", ""), "retry", "the stream is unavailable")
}

func TestNATS_CoreNATSNeedsNoStreamOrSubscriber(t *testing.T) {
	t.Parallel()
	f := newNATSFixture(t, natsBroker.get(t))
	s, subject := natsTopicSender(t, f.broker.Addr(), "core: true"), uniqueName()
	s.expect(t, deliveryTo(subject, "lost"), "sent", "")
	subscription, err := f.js.Conn().SubscribeSync(subject)
	require.NoError(t, err)
	require.NoError(t, f.js.Conn().Flush())
	s.expect(t, deliveryTo(subject, "received"), "sent", "")
	got, err := subscription.NextMsg(patience)
	require.NoError(t, err)
	assert.Equal(t, "received", string(got.Data))
}

func TestNATS_FailedSendsAreNotBufferedForReconnection(t *testing.T) {
	t.Parallel()
	f := newNATSFixture(t, natsBroker.get(t))
	p := proxy.New(t, f.broker.Addr())
	s := natsTopicSender(t, p.Addr(), "")
	for range 2 { // first during the handshake, then on an open connection
		p.BlackHole(true)
		s.sendUntilTimeout(t, "unknown")
		p.Refuse(true)
		p.Cut()
		p.BlackHole(false)
		eventually(t, "a failure to connect", func() bool {
			outcome, _ := s.outcome(t.Context(), deliveryTo(f.name, "failed"))
			return outcome == "unreachable"
		})
		p.Refuse(false)
		s.sendEventually(t, deliveryTo(f.name, "sent"))
	}
	assert.Equal(t, 2, f.length(t))
}

func TestNATS_AuthenticationAndTLS(t *testing.T) {
	t.Parallel()
	expect := func(b *dbserver.Broker, options, outcome, text string) {
		t.Helper()
		natsTopicSender(t, b.Addr(), "core: true, "+options).expect(t, deliveryTo("subject", ""), outcome, text)
	}
	b := natsBroker.get(t)
	expect(b, "username: queuebox, password: {env: PASSWORD}, tls: {ca: "+b.CAFile+"}", "sent", "")
	expect(b, "username: queuebox, password: {env: wrong}", "unreachable", "Authorization Violation")
	expect(b, "tls: {}", "unreachable", "unknown authority")

	ca := testcert.NewCA(t)
	client := ca.Issue(t, "client")
	// The server may run as another user, who cannot read the test's own directory.
	caFile := filepath.Join(b.Dir, "client-ca.pem")
	require.NoError(t, os.WriteFile(caFile, ca.CertPEM, 0o644))
	b = dbserver.StartNATSWith(t, `authorization: {token: right, timeout: 30}
tls: {cert_file: "$PEM", key_file: "$PEM", ca_file: "`+caFile+`", verify: true, timeout: 30}`)
	mutual := fmt.Sprintf("tls: {ca: %s, cert: %s, key: %s}", b.CAFile, client.CertFile, client.KeyFile)
	expect(b, "token: {env: right}, "+mutual, "sent", "")
	expect(b, "token: {env: wrong}, "+mutual, "unreachable", "Authorization Violation")
	expect(b, "token: {env: right}, tls: {ca: "+b.CAFile+"}", "unreachable", "connect")

	operator, operatorJWT := newNATSIdentity(t, nkeys.PrefixByteOperator, nil)
	system, systemJWT := newNATSIdentity(t, nkeys.PrefixByteAccount, operator)
	account, accountJWT := newNATSIdentity(t, nkeys.PrefixByteAccount, operator)
	user, userJWT := newNATSIdentity(t, nkeys.PrefixByteUser, account)
	b = dbserver.StartNATSWith(t, fmt.Sprintf("operator: %q\nsystem_account: %[2]s\nresolver: MEMORY\nresolver_preload: {%[2]s: %q, %s: %q}",
		operatorJWT, system.public, systemJWT, account.public, accountJWT))
	seed, err := user.Seed()
	require.NoError(t, err)
	file := filepath.Join(t.TempDir(), "user.creds")
	const block = "-----BEGIN %[1]s-----\n%[2]s\n------END %[1]s------\n"
	require.NoError(t, os.WriteFile(file, []byte(fmt.Sprintf(block, "NATS USER JWT", userJWT)+fmt.Sprintf(block, "USER NKEY SEED", seed)), 0o600))
	expect(b, "credentials: {file: "+file+"}", "sent", "")
	expect(b, "", "unreachable", "Authorization Violation")
}

type natsIdentity struct {
	nkeys.KeyPair

	public string
}

// newNATSIdentity returns a key and its JWT, which has no limits. A nil issuer means self-signed.
func newNATSIdentity(t *testing.T, kind nkeys.PrefixByte, issuer *natsIdentity) (_ *natsIdentity, jwt string) {
	t.Helper()
	pair, err := nkeys.CreatePair(kind)
	require.NoError(t, err)
	id := &natsIdentity{KeyPair: pair}
	id.public, err = pair.PublicKey()
	require.NoError(t, err)
	if issuer == nil {
		issuer = id
	}
	const unlimited = `"subs": -1, "data": -1, "payload": -1`
	encode := base64.RawURLEncoding.EncodeToString
	jwt = encode([]byte(`{"typ": "JWT", "alg": "ed25519-nkey"}`)) + "." + encode(fmt.Appendf(nil,
		`{"iss": %q, "sub": %q, "nats": {"type": %q, "version": 2, %[4]s, "limits": {"conn": -1, %[4]s}}}`, issuer.public, id.public, kind, unlimited))
	signature, err := issuer.Sign([]byte(jwt))
	require.NoError(t, err)
	return id, jwt + "." + encode(signature)
}

func TestNATS_KeyIdentifiesAMessageOfAStream(t *testing.T) {
	t.Parallel()
	f := newNATSFixture(t, natsBroker.get(t))
	f.publish(t, "same")
	f.publish(t, "same")
	r := startReplica(t, e2e.Postgres(t).URL, "sources: {in: {"+f.source("in", "")+"}}")
	r.await(t, 2, "queuebox_inbox_messages_total", `status="stored"`)

	// The source recreates its consumer, which reads the stream from the start.
	require.NoError(t, f.DeleteConsumer(t.Context(), "in"))
	r.await(t, 2, "queuebox_inbox_messages_total", `status="duplicate"`)

	// A new stream uses the same sequence numbers for other messages.
	require.NoError(t, f.js.DeleteStream(t.Context(), f.name))
	f.create(t)
	f.publish(t, "new")
	r.await(t, 3, "queuebox_inbox_messages_total", `status="stored"`)
	stored := r.messages(t, "in")
	assert.Equal(t, []string{"same", "same", "new"}, payloadTexts(stored))
	assert.Equal(t, map[string]string{"topic": f.name}, stored[0].GetAttributes())
}

func TestNATS_KeepsOrderAcrossReplicasByDefault(t *testing.T) {
	t.Parallel()
	f, db := newNATSFixture(t, natsBroker.get(t)), e2e.Postgres(t)
	config := "sources: {in: {" + f.source("in", "ack-wait: 1s") + "}}"
	first, second := startReplica(t, db.URL, config), startReplica(t, db.URL, config)
	want := make([]string, 200)
	for i := range want {
		want[i] = strconv.Itoa(i)
		if f.publish(t, want[i]); i == len(want)/2 {
			first.Kill()
		}
	}
	eventually(t, "all messages", func() bool { return len(second.messages(t, "in")) >= len(want) })
	assert.Equal(t, want, payloadTexts(second.messages(t, "in")))
	assert.Equal(t, 1, f.consumer(t).Config.MaxAckPending)
}

func TestNATS_MessagesStayInProgressWhileTheQueueIsFull(t *testing.T) {
	t.Parallel()
	f := newNATSFixture(t, natsBroker.get(t))
	_, err := f.CreateConsumer(t.Context(), jetstream.ConsumerConfig{Durable: "in", MaxAckPending: 1, AckWait: time.Hour})
	require.NoError(t, err)
	acks, err := f.js.Conn().SubscribeSync("$JS.ACK." + f.name + ".>")
	require.NoError(t, err)
	db := e2e.Postgres(t)
	r := startReplica(t, db.URL, "sources: {in: {queue-settings: {max-messages: 1}, "+f.source("in", "max-ack-pending: 8, ack-wait: 6s")+"}}")
	f.publish(t, "stored")
	r.await(t, 1, "queuebox_inbox_messages_total", `status="stored"`)
	eventually(t, "a full queue", func() bool {
		_, err := r.client.Enqueue(t.Context(), &queueboxv1.EnqueueRequest{Queue: "in"})
		return err != nil
	})
	f.publish(t, "passed to Store")
	f.publish(t, "waiting behind it")

	// Four reports for each message take longer than the ack wait.
	for reports := 0; reports < 8; {
		m, err := acks.NextMsg(patience)
		require.NoError(t, err)
		if string(m.Data) == "+WPI" {
			reports++
		}
	}
	info := f.consumer(t)
	assert.Equal(t, 8, info.Config.MaxAckPending)
	assert.Equal(t, 2, info.NumAckPending)
	assert.Zero(t, info.NumRedelivered)

	r.stop(t)
	for returned := 0; returned < 2; {
		m, err := acks.NextMsg(patience)
		require.NoError(t, err)
		if string(m.Data) == "-NAK" {
			returned++
		}
	}
}

// Rules: IN1
func TestNATS_RefusesAConsumerThatCanLoseMessages(t *testing.T) {
	t.Parallel()
	f := newNATSFixture(t, natsBroker.get(t))
	f.publish(t, "unread")
	refused := map[string]jetstream.ConsumerConfig{
		"ack policy AckNone": {Durable: "none", AckPolicy: jetstream.AckNonePolicy},
		"ack policy AckAll":  {Durable: "all", AckPolicy: jetstream.AckAllPolicy},
		"max_deliver":        {Durable: "limited", MaxDeliver: 3},
		"headers_only":       {Durable: "headers", HeadersOnly: true},
		"unbounded":          {Durable: "unlimited", MaxAckPending: -1},
	}
	config := "sources:\n"
	for _, c := range refused {
		_, err := f.CreateConsumer(t.Context(), c)
		require.NoError(t, err)
		config += "  " + c.Durable + ": {" + f.source(c.Durable, "") + "}\n"
	}
	r := startReplica(t, e2e.Postgres(t).URL, config)
	for text := range refused {
		eventually(t, text+" in the log", func() bool { return strings.Contains(r.Log(), text) })
	}
	assert.Zero(t, r.count(t, "queuebox_inbox_messages_total"))
}
