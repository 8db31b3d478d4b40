package e2e

import (
	"context"
	"database/sql"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"

	queuebox "github.com/queuebox/queuebox/client/go"
	"github.com/queuebox/queuebox/client/go/mongotx"
)

// accounts is the number of rows in an application's account table.
const accounts = 20

// An application keeps its own rows in QueueBox's database. It has no connection to a server.
type application struct {
	t *testing.T
	// transact runs work in a transaction and commits it. It may call work more than once.
	transact func(ctx context.Context, work func(ctx context.Context, tx transaction) error) error
}

type transaction interface {
	// insertOrder writes a row that no other transaction locks.
	insertOrder(ctx context.Context) error
	// nextVersion locks an account's row and increments its version, which starts at 0.
	nextVersion(ctx context.Context, account int) (int, error)
	enqueue(ctx context.Context, m Message) (reference string, err error)
}

func newApplication(t *testing.T, db *Database) application {
	t.Helper()
	if !db.UsesSQL {
		return mongoApplication(t, db)
	}
	if db.AutoMigrates {
		out, code := Run(t, nil, "migrate", "--storage", db.URL)
		require.Zero(t, code, out)
	}
	conn := openAsClient(t, db)
	conn.SetMaxIdleConns(8)
	if db.Name == EngineSQLite {
		conn.SetMaxOpenConns(1) // SQLite's busy handler is not fair, so a writer could starve
	}
	Rows(t, conn, "CREATE TABLE purchase (amount INTEGER)")
	Rows(t, conn, "CREATE TABLE account (id INTEGER PRIMARY KEY, version INTEGER)")
	for id := range accounts {
		Rows(t, conn, fmt.Sprintf("INSERT INTO account VALUES (%d, 0)", id))
	}
	return application{t, func(ctx context.Context, work func(context.Context, transaction) error) error {
		tx, err := conn.BeginTx(ctx, nil)
		if err != nil {
			return err
		}
		defer func() { _ = tx.Rollback() }()
		if err := work(ctx, sqlTransaction{db.Engine, tx}); err != nil {
			return err
		}
		return tx.Commit()
	}}
}

// commit inserts an order and enqueues m in one transaction. It returns m's reference.
func (a application) commit(m Message) (reference string) {
	a.t.Helper()
	require.NoError(a.t, a.transact(callContext(a.t), func(ctx context.Context, tx transaction) (err error) {
		if err = tx.insertOrder(ctx); err == nil {
			reference, err = tx.enqueue(ctx, m)
		}
		return err
	}))
	return reference
}

type sqlTransaction struct {
	engine *Engine
	tx     *sql.Tx
}

func (s sqlTransaction) insertOrder(ctx context.Context) error {
	_, err := s.tx.ExecContext(ctx, "INSERT INTO purchase VALUES (1)")
	return err
}

func (s sqlTransaction) nextVersion(ctx context.Context, account int) (version int, err error) {
	if _, err = s.tx.ExecContext(ctx, fmt.Sprintf("UPDATE account SET version = version + 1 WHERE id = %d", account)); err == nil {
		err = s.tx.QueryRowContext(ctx, fmt.Sprintf("SELECT version FROM account WHERE id = %d", account)).Scan(&version)
	}
	return version, err
}

func (s sqlTransaction) enqueue(ctx context.Context, m Message) (string, error) {
	return s.engine.Enqueue(ctx, s.tx, m)
}

func mongoApplication(t *testing.T, db *Database) application {
	t.Helper()
	database := inspectMongoDB(t, db).db
	require.NoError(t, database.CreateCollection(t.Context(), "purchase"))
	for id := range accounts {
		_, err := database.Collection("account").InsertOne(t.Context(), bson.M{"_id": id, "version": 0})
		require.NoError(t, err)
	}
	return application{t, func(ctx context.Context, work func(context.Context, transaction) error) error {
		session, err := database.Client().StartSession()
		if err != nil {
			return err
		}
		defer session.EndSession(ctx)
		_, err = session.WithTransaction(ctx, func(ctx context.Context) (any, error) {
			return nil, work(ctx, mongoTransaction{database})
		})
		return err
	}}
}

type mongoTransaction struct {
	db *mongo.Database
}

func (m mongoTransaction) insertOrder(ctx context.Context) error {
	_, err := m.db.Collection("purchase").InsertOne(ctx, bson.M{"amount": 1})
	return err
}

func (m mongoTransaction) nextVersion(ctx context.Context, account int) (int, error) {
	var updated struct{ Version int }
	err := m.db.Collection("account").FindOneAndUpdate(ctx, bson.M{"_id": account}, bson.M{"$inc": bson.M{"version": 1}},
		options.FindOneAndUpdate().SetReturnDocument(options.After)).Decode(&updated)
	return updated.Version, err
}

func (m mongoTransaction) enqueue(ctx context.Context, n Message) (string, error) {
	reference, err := mongotx.Enqueue(ctx, m.db, n.Queue, queuebox.NewMessage{
		Payload: []byte(n.Payload), OrderingKey: n.OrderingKey, IdempotencyKey: n.IdempotencyKey, Metadata: n.Metadata,
	})
	return reference.IdempotencyKey, err
}
