package clienttx_test

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"

	queuebox "github.com/queuebox/queuebox/client/go"
	"github.com/queuebox/queuebox/client/go/otelqueuebox"
	"github.com/queuebox/queuebox/client/go/pgxtx"
	"github.com/queuebox/queuebox/client/go/sqltx"
	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/server"
	"github.com/queuebox/queuebox/storage/mysql"
	"github.com/queuebox/queuebox/storage/postgres"
	"github.com/queuebox/queuebox/test/testutil/testdb"
)

// Rules: K14
func TestEnqueue_StoresEveryFieldInANewQueue(t *testing.T) {
	onAllEngines(t, func(t *testing.T, w *fixture) {
		full := queuebox.NewMessage{
			Payload: []byte("full\x00\xff"), ContentType: "text/plain", Attributes: map[string]string{"a": `"<東京>"\`},
			Metadata: map[string]string{"request": "7"}, IdempotencyKey: "clé", OrderingKey: "customer", Priority: 3,
			AvailableTime: time.Now().Add(-time.Hour), MaxAttempts: 7, ExpireTime: time.Now().Add(time.Hour).Truncate(time.Second),
		}
		_, err := w.enqueue(t.Context(), false, queuebox.NewMessage{Payload: []byte("rolled back")})
		require.NoError(t, err)
		targets, err := w.enqueue(t.Context(), true, full, queuebox.NewMessage{})
		require.NoError(t, err)
		require.Equal(t, queuebox.Target{IdempotencyKey: "clé"}, targets[0])
		require.Regexp(t, `^tx-[0-9a-f]{30,}$`, targets[1].IdempotencyKey)

		state, err := w.client.Cancel(t.Context(), "q", targets[1])
		require.NoError(t, err)
		require.Equal(t, queuebox.StateCancelled, state)

		h := w.claim(t, time.Minute)
		m := h.Message()
		require.WithinDuration(t, full.ExpireTime, m.ExpireTime, 0)
		delivered := queuebox.NewMessage{
			Payload: m.Payload, ContentType: m.ContentType, Attributes: m.Attributes, Metadata: m.Metadata,
			IdempotencyKey: m.IdempotencyKey, OrderingKey: m.OrderingKey, Priority: m.Priority, MaxAttempts: m.MaxAttempts,
			AvailableTime: full.AvailableTime, ExpireTime: full.ExpireTime,
		}
		require.Equal(t, full, delivered)
		_, err = h.Complete(t.Context())
		require.NoError(t, err)
		got, err := w.client.Enqueue(t.Context(), "q", full)
		require.NoError(t, err)
		require.Equal(t, queuebox.Enqueued{MessageID: m.ID, Duplicate: true}, got, "an RPC with the same content is a duplicate")
		list, err := queueboxv1.NewAdminServiceClient(w.client.Conn()).ListMessages(t.Context(), &queueboxv1.ListMessagesRequest{Queue: "q"})
		require.NoError(t, err)
		require.Len(t, list.GetMessages(), 2, "a rollback enqueues nothing")
	})
}

// Rules: K14
func TestEnqueue_AnEnqueueOnAPoolCommitsAllItsMessagesOrNone(t *testing.T) {
	onAllEngines(t, func(t *testing.T, w *fixture) {
		ctx := t.Context()
		// Insert bypasses the client's checks, so that the database refuses the second message.
		err := w.pool(t).Insert(ctx, "q", []queuebox.NewMessage{{IdempotencyKey: "first"}, {Delay: 200 * 365 * 24 * time.Hour}})
		require.ErrorIs(t, err, queuebox.ErrInvalidArgument)
		for _, ms := range [][]queuebox.NewMessage{{{}}, {{}, {}}} {
			targets, err := queuebox.EnqueueTx(ctx, w.pool(t), nil, "q", ms...)
			require.NoError(t, err)
			for _, target := range targets {
				_, err = w.client.Cancel(ctx, "q", target)
				require.NoError(t, err)
			}
		}
		_, err = w.client.Cancel(ctx, "q", queuebox.Target{IdempotencyKey: "first"})
		require.ErrorIs(t, err, queuebox.ErrMessageNotFound)

		ended, outbox := w.begin(t)
		require.NoError(t, ended.rollback(ctx))
		_, err = queuebox.EnqueueTx(ctx, outbox, nil, "q", queuebox.NewMessage{})
		require.Error(t, err, "an ended transaction is not a pool")
	})
}

func TestEnqueue_TheDatabaseNamesAnInvalidArgument(t *testing.T) {
	onAllEngines(t, func(t *testing.T, w *fixture) {
		requireInvalid := func(field string, err error) {
			t.Helper()
			var e *queuebox.Error
			require.ErrorIs(t, err, queuebox.ErrInvalidArgument)
			require.ErrorAs(t, err, &e)
			require.Equal(t, field, e.Field())
		}
		// Insert bypasses the client's checks, and the client does not check a reason code.
		open, outbox := w.begin(t)
		err := outbox.Insert(t.Context(), "q", []queuebox.NewMessage{{Delay: 200 * 365 * 24 * time.Hour}})
		require.NoError(t, open.rollback(t.Context()))
		requireInvalid("delay_ms", err)

		w.put(t)
		h := w.claim(t, time.Minute)
		_, err = w.settle(t.Context(), h, action{kind: "dead", reasonCode: strings.Repeat("x", 256)}, insert(1))
		requireInvalid("reason_code", err)
		_, err = w.settle(t.Context(), h, action{kind: "complete"}, insert(2))
		require.NoError(t, err, "the claim is still held")
		require.Equal(t, 1, w.count(t, "invoice"))
	})
}

// Rules: E12
func TestEnqueue_RefusedEnqueueKeepsTheRowsAndAddsNoMessage(t *testing.T) {
	onAllEngines(t, func(t *testing.T, w *fixture) {
		ctx := t.Context()
		first := queuebox.NewMessage{IdempotencyKey: "first"}
		for i, refused := range []queuebox.NewMessage{
			{OrderingKey: strings.Repeat("k", 256)},
			{Delay: 200 * 365 * 24 * time.Hour},
			{AvailableTime: time.Unix(-1, 0)},
			{ExpireTime: time.Date(2201, 1, 1, 0, 0, 0, 0, time.UTC)},
		} {
			open, outbox := w.begin(t)
			before := insert(2*i)(ctx, open)
			_, err := queuebox.EnqueueTx(ctx, outbox, nil, "q", first, refused)
			after := insert(2*i+1)(ctx, open)
			require.NoError(t, errors.Join(before, after, open.commit(ctx)))
			require.ErrorIs(t, err, queuebox.ErrInvalidArgument)
			require.Equal(t, 2*i+2, w.count(t, "invoice"))
		}
		_, err := w.client.Enqueue(ctx, "q", queuebox.NewMessage{})
		require.NoError(t, err)
		_, err = w.client.Cancel(ctx, "q", queuebox.Target{IdempotencyKey: first.IdempotencyKey})
		require.ErrorIs(t, err, queuebox.ErrMessageNotFound)
	})
}

func TestEnqueue_AnUnmigratedDatabaseNamesTheRemedy(t *testing.T) {
	check := func(t *testing.T, driver, source string, dialect sqltx.Dialect) {
		t.Helper()
		db, err := sql.Open(driver, source)
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, db.Close()) })
		tx, err := db.BeginTx(t.Context(), nil)
		require.NoError(t, err)
		defer func() { _ = tx.Rollback() }()
		_, err = sqltx.Enqueue(t.Context(), tx, dialect, "q", queuebox.NewMessage{})
		require.ErrorContains(t, err, "queuebox-server migrate")
		require.ErrorContains(t, err, "does not exist")
	}
	t.Run("postgres", func(t *testing.T) { check(t, "pgx", testdb.Postgres(t), sqltx.Postgres) })
	t.Run("mysql", func(t *testing.T) {
		u, err := url.Parse(testdb.MySQL(t))
		require.NoError(t, err)
		check(t, "mysql", testdb.MySQLConfig(u).FormatDSN(), sqltx.MySQL)
	})
}

func TestEnqueue_PgxUsesANamedSchemaAndTracer(t *testing.T) {
	databaseURL := testdb.Postgres(t)
	store, err := postgres.Open(t.Context(), postgres.Config{URL: databaseURL + "&schema=jobs", Migrate: true})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, store.Close()) })
	conn, err := pgx.Connect(t.Context(), databaseURL)
	require.NoError(t, err)
	t.Cleanup(func() { _ = conn.Close(context.Background()) })
	provider := sdktrace.NewTracerProvider()
	ctx, span := provider.Tracer("test").Start(t.Context(), "request")
	defer span.End()

	require.NoError(t, pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) error {
		_, err := pgxtx.Enqueue(ctx, tx, "q", queuebox.NewMessage{}, pgxtx.WithSchema(`jobs"; --`))
		require.ErrorIs(t, err, queuebox.ErrInvalidArgument)
		_, err = pgxtx.Enqueue(ctx, tx, "q", queuebox.NewMessage{}, pgxtx.WithSchema("jobs"), pgxtx.WithTracer(otelqueuebox.NewTracer(provider)))
		return err
	}))
	config := server.DefaultConfig()
	config.Store = store
	w := &fixture{client: serve(t, config)}
	h := w.claim(t, time.Minute)
	require.Contains(t, h.Message().Metadata["traceparent"], span.SpanContext().TraceID().String())
	_, err = pgxtx.Complete(t.Context(), conn, h, nil, pgxtx.WithSchema("jobs"))
	require.NoError(t, err)
}

func TestEnqueue_MySQLUsesANamedDatabase(t *testing.T) {
	databaseURL := testdb.MySQL(t)
	store, err := mysql.Open(t.Context(), mysql.Config{URL: databaseURL, Migrate: true})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, store.Close()) })
	u, err := url.Parse(databaseURL)
	require.NoError(t, err)
	connection := testdb.MySQLConfig(u)
	named := sqltx.WithSchema(connection.DBName)
	connection.DBName = ""
	db, err := sql.Open("mysql", connection.FormatDSN())
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, db.Close()) })

	tx, err := db.BeginTx(t.Context(), nil)
	require.NoError(t, err)
	defer func() { _ = tx.Rollback() }()
	_, err = sqltx.Enqueue(t.Context(), tx, sqltx.MySQL, "q", queuebox.NewMessage{}, named)
	require.NoError(t, err)
	require.NoError(t, tx.Commit())

	config := server.DefaultConfig()
	config.Store = store
	w := &fixture{client: serve(t, config)}
	h := w.claim(t, time.Minute)
	wrapped := struct{ sqltx.DB }{db}
	_, err = sqltx.Complete(t.Context(), wrapped, h, nil, named)
	require.ErrorContains(t, err, "pass sqltx.WithDialect")
	_, err = sqltx.Complete(t.Context(), wrapped, h, nil, named, sqltx.WithDialect(sqltx.MySQL))
	require.NoError(t, err)
}

func TestEnqueue_DialectOfRecognizesTheDrivers(t *testing.T) {
	for driver, want := range map[string]sqltx.Dialect{"pgx": sqltx.Postgres, "mysql": sqltx.MySQL, "sqlserver": sqltx.SQLServer, "sqlite": sqltx.SQLite} {
		db, err := sql.Open(driver, "") // does not connect
		require.NoError(t, err)
		got, err := sqltx.DialectOf(db)
		require.NoError(t, err)
		require.Equal(t, want, got)
		require.NoError(t, db.Close())
	}
	db, err := sql.Open("sqlite", fmt.Sprintf("file:%s/db", t.TempDir()))
	require.NoError(t, err)
	defer func() { _ = db.Close() }()
	conn, err := db.Conn(t.Context())
	require.NoError(t, err)
	defer func() { _ = conn.Close() }()
	got, err := sqltx.DialectOf(conn)
	require.NoError(t, err)
	require.Equal(t, sqltx.SQLite, got)
}

// Rules: K14
func TestEnqueue_SeveralMessagesNeedATransactionOrAPool(t *testing.T) {
	conn, err := applicationDB(t).Conn(t.Context())
	require.NoError(t, err)
	defer func() { _ = conn.Close() }()
	_, err = queuebox.EnqueueTx(t.Context(), sqltx.Wrap(conn, sqltx.SQLite), nil, "q", queuebox.NewMessage{}, queuebox.NewMessage{})
	require.ErrorIs(t, err, queuebox.ErrInvalidArgument)
}
