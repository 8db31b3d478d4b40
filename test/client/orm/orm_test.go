// Package orm tests the Go client with GORM and sqlx, which the other modules do not depend on.
package orm

import (
	"context"
	"database/sql"
	"errors"
	"net/url"
	"os"
	"os/exec"
	"testing"
	"time"

	"github.com/jmoiron/sqlx"
	"github.com/stretchr/testify/require"
	"gorm.io/driver/mysql"
	"gorm.io/driver/postgres"
	"gorm.io/gorm"

	queuebox "github.com/queuebox/queuebox/client/go"
	"github.com/queuebox/queuebox/client/go/gormtx"
	"github.com/queuebox/queuebox/client/go/sqltx"
	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/test/e2e"
	"github.com/queuebox/queuebox/test/testutil/testdb"
)

func TestPostgres(t *testing.T) {
	storage := testdb.Postgres(t)
	testTransactions(t, storage, postgres.Open(storage))
}

func TestMySQL(t *testing.T) {
	storage := testdb.MySQL(t)
	u, err := url.Parse(storage)
	require.NoError(t, err)
	testTransactions(t, storage, mysql.Open(testdb.MySQLConfig(u).FormatDSN()))
}

func testTransactions(t *testing.T, storage string, dialector gorm.Dialector) {
	t.Helper()
	binary := os.Getenv("QUEUEBOX_TEST_SERVER_BIN")
	if binary == "" {
		t.Skip("run make test SUITE=sdk-packages")
	}
	out, err := exec.CommandContext(t.Context(), binary, "migrate", "--storage", storage).CombinedOutput()
	require.NoError(t, err, string(out))
	server := e2e.Start(t, e2e.Options{Binary: binary, Storage: storage, Env: []string{"QUEUEBOX_HTTP_LISTEN=off"}})
	client, err := queuebox.Dial(server.Addr)
	require.NoError(t, err)
	defer func() { _ = client.Close() }()
	db, err := gorm.Open(dialector, &gorm.Config{PrepareStmt: true})
	require.NoError(t, err)
	pool, err := db.DB()
	require.NoError(t, err)
	defer func() { _ = pool.Close() }()
	require.NoError(t, db.Exec("CREATE TABLE shipments (n int)").Error)
	ctx, q, dialect := t.Context(), queuebox.NewQueue[int](client, "q"), sqltx.Dialect(db.Name())
	declared, err := q.Declare(ctx, queuebox.QueueSettings{MinBackoff: time.Second})
	require.NoError(t, err)
	require.True(t, declared.Applied)

	alone, err := q.EnqueueTx(ctx, gormtx.Wrap(db), 0, queuebox.WithDelay(time.Hour))
	require.NoError(t, err)
	_, err = q.Cancel(ctx, alone)
	require.NoError(t, err, "an enqueue outside a transaction has committed")
	cancelled, cancel := context.WithCancel(ctx)
	cancel()
	_, err = q.EnqueueTx(ctx, gormtx.Wrap(db.WithContext(cancelled).Begin()), 0)
	require.ErrorIs(t, err, context.Canceled, "a failed Begin keeps its cause")

	requireHooksEnqueueOnlyWithTheirRow(t, db, q)

	errUndo := errors.New("undo")
	var undone, first queuebox.Target
	require.NoError(t, db.Transaction(func(tx *gorm.DB) (err error) {
		require.ErrorIs(t, tx.Transaction(func(tx *gorm.DB) error {
			undone, err = q.EnqueueTx(ctx, gormtx.Wrap(tx), 0)
			require.NoError(t, err)
			return errUndo
		}), errUndo)
		first, err = q.EnqueueTx(ctx, gormtx.Wrap(tx), 1)
		return err
	}))
	x := sqlx.NewDb(pool, db.Name())
	tx := x.MustBegin()
	second, err := q.EnqueueTx(ctx, sqltx.Wrap(tx, dialect), 2)
	require.NoError(t, err)
	require.NoError(t, tx.Commit())

	claim := func() *queuebox.Handle {
		handles, err := client.Claim(ctx, queuebox.ClaimOptions{Queue: "q", Wait: time.Minute})
		require.NoError(t, err)
		return handles[0]
	}
	const insert = "INSERT INTO shipments VALUES (1)"
	h := claim()
	_, err = gormtx.Complete(ctx, db, h, func(tx *gorm.DB) error { return errors.Join(tx.Exec(insert).Error, errUndo) })
	require.ErrorIs(t, err, errUndo)
	ends := []func(*gorm.DB) *gorm.DB{(*gorm.DB).Rollback}
	if dialect == sqltx.Postgres { // MySQL cannot refuse a commit
		ends = append(ends, (*gorm.DB).Commit)
	}
	for _, end := range ends {
		_, err = gormtx.Complete(ctx, db, h, func(tx *gorm.DB) error {
			require.NoError(t, tx.Exec(insert).Error)
			end(tx)
			return nil
		})
		require.ErrorContains(t, err, "a callback must not commit", "K17")
	}
	_, err = gormtx.Complete(ctx, db, h, func(tx *gorm.DB) error {
		return tx.Transaction(func(tx *gorm.DB) error { return tx.Exec(insert).Error })
	})
	require.NoError(t, err)
	_, err = sqltx.CompleteWith(ctx, x.BeginTxx, dialect, claim(), func(ctx context.Context, tx *sqlx.Tx) error {
		_, err := tx.ExecContext(ctx, insert)
		return err
	})
	require.NoError(t, err)

	for _, target := range []queuebox.Target{first, second} {
		err = q.Wait(ctx, target)
		require.NoError(t, err)
	}
	_, err = q.State(ctx, undone)
	require.ErrorIs(t, err, queuebox.ErrMessageNotFound)
	// After an operator revokes a claim, neither library can commit with it.
	_, err = q.Enqueue(ctx, 3)
	require.NoError(t, err)
	admin := queueboxv1.NewAdminServiceClient(client.Conn())
	revoked := func() *queuebox.Handle {
		h := claim()
		held, err := admin.GetMessage(ctx, &queueboxv1.GetMessageRequest{Queue: "q", MessageId: h.Message().ID})
		require.NoError(t, err)
		_, err = admin.RevokeClaim(ctx, &queueboxv1.RevokeClaimRequest{Queue: "q", MessageId: h.Message().ID, ClaimTime: held.GetMessage().GetClaimTime()})
		require.NoError(t, err)
		return h
	}
	_, err = gormtx.Complete(ctx, db, revoked(), func(tx *gorm.DB) error { return tx.Exec(insert).Error })
	require.ErrorIs(t, err, queuebox.ErrClaimLost)
	_, err = sqltx.CompleteWith(ctx, x.BeginTxx, dialect, revoked(), func(ctx context.Context, tx *sqlx.Tx) error {
		_, err := tx.ExecContext(ctx, insert)
		return err
	})
	require.ErrorIs(t, err, queuebox.ErrClaimLost)

	var rows int
	require.NoError(t, x.GetContext(ctx, &rows, "SELECT count(*) FROM shipments"))
	require.Equal(t, 2, rows)
}

// hooked is a row whose BeforeCreate hook calls a function.
type hooked struct {
	N    int
	hook func(*gorm.DB) error
}

// BeforeCreate is a GORM hook.
func (h *hooked) BeforeCreate(tx *gorm.DB) error { return h.hook(tx) }

func requireHooksEnqueueOnlyWithTheirRow(t *testing.T, db *gorm.DB, q *queuebox.Queue[int]) {
	t.Helper()
	var target queuebox.Target
	row := &hooked{hook: func(tx *gorm.DB) (err error) {
		target, err = q.EnqueueTx(t.Context(), gormtx.Wrap(tx), 0)
		return err
	}}
	require.Contains(t, db.ToSQL(func(tx *gorm.DB) *gorm.DB { return tx.Table("shipments").Create(row) }), "INSERT")
	_, err := q.Cancel(t.Context(), target)
	require.ErrorIs(t, err, queuebox.ErrMessageNotFound, "a dry run enqueues nothing")

	var ended *gorm.DB
	row.hook = func(tx *gorm.DB) error {
		ended = tx
		return errors.New("sold out")
	}
	require.ErrorContains(t, db.Table("shipments").Create(row).Error, "sold out")
	_, err = q.EnqueueTx(t.Context(), gormtx.Wrap(ended), 0)
	require.ErrorIs(t, err, sql.ErrTxDone, "the hook's transaction has rolled back")
}
