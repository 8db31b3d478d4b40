package postgres_test

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/postgres"
	"github.com/queuebox/queuebox/storage/storagetest"
	"github.com/queuebox/queuebox/test/testutil/dbserver"
	"github.com/queuebox/queuebox/test/testutil/proxy"
)

// restartSequences resets all sequences. This simulates logical replication, which copies rows but
// not sequence values.
const restartSequences = `SELECT setval(schemaname || '.' || sequencename, start_value, false)
	FROM pg_sequences WHERE schemaname = 'queuebox'`

// commitOrdered enqueues a message with an ordering key in a client transaction.
func (d *database) commitOrdered(t *testing.T, q storage.Queue, payload string) {
	t.Helper()
	d.exec(t, statement(t, d.store, q, storage.TransactionEnqueue), []byte(payload), nil, nil, nil, "key", nil, nil, nil, nil, nil)
}

// deliverAll ingests and completes all messages. It returns their payloads in delivery order.
func deliverAll(t *testing.T, s storage.Store, q storage.Queue) string {
	t.Helper()
	for range 3 {
		_, err := s.Ingest(t.Context(), storagetest.IngestPage(100))
		require.NoError(t, err)
	}
	var payloads []byte
	for {
		claimed := claim(t, s, q.ID, 1, time.Hour)
		if len(claimed) == 0 {
			return string(payloads)
		}
		payloads = append(payloads, claimed[0].Message.Payload...)
		settle(t, s, completions(claimed)...)
	}
}

func (d *database) counterFaults(t *testing.T) (n int) {
	t.Helper()
	findings, err := postgres.Diagnose(t.Context(), d.config)
	require.NoError(t, err)
	for _, f := range findings {
		if f.Check == "counters" && f.Severity != storage.SeverityOK {
			n++
		}
	}
	return n
}

func TestRestore_SequencesAreRepaired(t *testing.T) {
	d := newDatabase(t, false)
	limits := settings()
	limits.MaxInFlight = 2
	q, err := d.store.CreateQueue(t.Context(), "q", limits, 0)
	require.NoError(t, err)
	enqueue(t, d.store, q.ID, 1)
	claim(t, d.store, q.ID, 1, time.Hour)
	add := func(t *testing.T, s storage.Store, payloads string) {
		enqueue(t, s, q.ID, len(payloads), withKey("key"), func(i int, m *storage.NewMessage) { m.Payload = []byte{payloads[i]} })
	}
	for name, repair := range map[string]func(t *testing.T){
		"startup": func(t *testing.T) { open(t, postgres.Config{URL: d.url}) },
		"running": func(t *testing.T) { require.NoError(t, d.store.Ready(t.Context())) },
		"migrate": func(t *testing.T) {
			_, _, err := postgres.Migrate(t.Context(), d.config)
			require.NoError(t, err)
		},
		"role without UPDATE": func(t *testing.T) {
			url := d.role(t, grants+"REVOKE UPDATE ON ALL SEQUENCES IN SCHEMA queuebox FROM %")
			_, err := postgres.Open(t.Context(), postgres.Config{URL: url})
			require.ErrorIs(t, err, storage.ErrSchema)
			_, script, _ := strings.Cut(err.Error(), "or run: ")
			d.exec(t, script)
			before := d.lines(t, "SELECT nextval('queuebox.message_position')::text")[0]
			d.exec(t, script)
			require.Len(t, d.lines(t, "SELECT 'ahead' WHERE nextval('queuebox.message_position') > "+before), 1, "a repeated repair lowered the sequence")
		},
	} {
		t.Run(name, func(t *testing.T) {
			add(t, d.store, "123")
			d.commitOrdered(t, q, "5")
			require.NoError(t, d.store.Ready(t.Context()))
			d.exec(t, restartSequences)
			require.Equal(t, 4, d.counterFaults(t), "positions, keys, usage and incoming")
			repair(t)
			require.Zero(t, d.counterFaults(t))
			add(t, d.store, "4")
			require.Equal(t, "12345", deliverAll(t, d.store, q))
		})
	}
}

// A replica that reconnects to a copy of its database must check the sequences before it writes,
// even if Ready is never called.
func TestRestore_NewConnectionIsChecked(t *testing.T) {
	d := newDatabase(t, false)
	forwarder, url := proxy.ForURL(t, d.url)
	s := open(t, postgres.Config{URL: url, MaxConns: 1})
	q := queue(t, s, "q")
	last := enqueue(t, s, q.ID, 1)[0].Ref
	deliverAll(t, s, q)
	d.exec(t, "TRUNCATE queuebox.message; "+restartSequences)
	forwarder.Cut()
	require.Eventually(t, func() bool { _, err := s.Now(t.Context()); return err == nil }, time.Minute, time.Millisecond)
	require.Greater(t, enqueue(t, s, q.ID, 1)[0].Ref.Position, last.Position)
}

func TestRestore_IncomingRowsFromAnotherCluster(t *testing.T) {
	d := newDatabase(t, false)
	q := queue(t, d.store, "q")
	for _, xid := range []string{"xid::text::bigint + 1000000", "xid::text::bigint + 20000000000", "seq"} {
		d.commitOrdered(t, q, "1")
		d.commitOrdered(t, q, "2")
		d.exec(t, "UPDATE queuebox.incoming SET xid = ("+xid+")::text::xid8; "+restartSequences)
		d.commitOrdered(t, q, "3")
		require.Equal(t, "123", deliverAll(t, open(t, postgres.Config{URL: d.url}), q), xid)
	}
}

// The store stays open and never calls Ready, so nothing tells it about the restore.
//
// Rules: I4
func TestRestore_UnderRunningStore(t *testing.T) {
	server := dbserver.StartPostgres(t, dbserver.Options{Settings: map[string]string{"fsync": "off"}})
	d := &database{url: server.CreateDatabase("app")}
	d.conn, d.store = d.connect(t), open(t, postgres.Config{URL: d.url, Migrate: true, AllowUnsafeDurability: true})
	q, other := queue(t, d.store, "q"), queue(t, d.store, "other")
	d.commitOrdered(t, q, "1")
	server.Run("pg_dump", "-Fc", "-f", "dump", "-d", d.url)
	lost := enqueue(t, d.store, other.ID, 1)[0].Ref
	require.Equal(t, "1", deliverAll(t, d.store, q))

	d.exec(t, "DROP SCHEMA queuebox CASCADE")
	for _, section := range []string{"pre-data", "data"} {
		server.Run("pg_restore", "--section", section, "-d", d.url, "dump")
		_, err := d.store.Enqueue(t.Context(), storage.EnqueueParams{Messages: []storage.NewMessage{{QueueID: other.ID}}})
		require.ErrorIs(t, err, storage.ErrSchema, section)
		_, err = d.store.CreateQueue(t.Context(), "other", settings(), 0)
		require.ErrorIs(t, err, storage.ErrSchema, section)
	}
	server.Run("pg_restore", "--section", "post-data", "-d", d.url, "dump")

	require.Equal(t, lost.Position, enqueue(t, d.store, other.ID, 1)[0].Ref.Position)
	_, err := d.store.Cancel(t.Context(), lost)
	require.ErrorIs(t, err, storage.ErrMessageNotFound)
	require.Len(t, claim(t, d.store, other.ID, 2, time.Hour), 1)

	d.commitOrdered(t, q, "2")
	require.Equal(t, "12", deliverAll(t, d.store, q), "the restored row is behind the ingest cursor")
}
