// Package admin manages queues, and lets operators find and repair messages. Operations on many
// messages are runs: run.go has their loop, and bulk.go and find.go say what each does.
package admin

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/broker"
	"github.com/queuebox/queuebox/server/internal/catalog"
	"github.com/queuebox/queuebox/server/internal/store"
	"github.com/queuebox/queuebox/server/internal/telemetry"
	"github.com/queuebox/queuebox/storage"
)

// Config holds the options of an Admin. Package options describes most of them.
type Config struct {
	Version         string
	CreateQueues    bool
	QueueDefaults   storage.QueueSettings
	MaxPayloadBytes int64
	MaxWait         time.Duration
	// RetentionNeed returns the retention that a queue's schedules and sources need.
	RetentionNeed func(ctx context.Context, c access.Caller, queue string) (catalog.RetentionNeed, error)
	Logger        *slog.Logger
	// Now is the local clock.
	Now func() time.Time
}

// Admin manages queues, and reads and repairs their messages. It always reads a queue's settings
// from the database, not from the catalog's cache.
type Admin struct {
	cfg      Config
	log      *slog.Logger
	now      func() time.Time
	db       *store.DB
	access   *access.Control
	catalog  *catalog.Catalog
	broker   *broker.Broker
	recorder *telemetry.Recorder
	// wakeIngest wakes the job that ingests the messages of client transactions.
	wakeIngest func()
}

// New returns an Admin.
func New(cfg Config, db *store.DB, ac *access.Control, cat *catalog.Catalog, b *broker.Broker, rec *telemetry.Recorder) *Admin {
	return &Admin{
		cfg:        cfg,
		log:        cfg.Logger,
		now:        cfg.Now,
		db:         db,
		access:     ac,
		catalog:    cat,
		broker:     b,
		recorder:   rec,
		wakeIngest: b.Jobs.WakeIngest,
	}
}

// Info describes a broker and its configurable limits.
type Info struct {
	Version string
	// Storage is the name of the backend, such as "postgres".
	Storage         string
	MaxPayloadBytes int64
	MaxWait         time.Duration
	Now             time.Time
}

// Info returns the broker's version and limits.
func (a *Admin) Info(ctx context.Context, c access.Caller) (info Info, err error) {
	defer api.WrapError(ctx, &err)
	if ctx, err = a.access.BeginUnscoped(ctx, &c, access.ActGetServerInfo); err != nil {
		return info, err
	}
	info = Info{Version: a.cfg.Version, Storage: a.db.Capabilities().Name, MaxPayloadBytes: a.cfg.MaxPayloadBytes, MaxWait: a.cfg.MaxWait}
	err = a.db.Clock.Fill(ctx, &info.Now)
	return info, err
}

// TransactionSQL returns the SQL statements with which a client can enqueue and settle a queue's
// messages in its own database transaction. The statements embed the queue's name. The queue
// need not exist. The error has [api.ReasonUnimplemented] if the backend does not support client transactions.
func (a *Admin) TransactionSQL(ctx context.Context, c access.Caller, queue string) (res storage.TransactionSQL, dialect string, err error) {
	defer api.WrapError(ctx, &err)
	if ctx, err = a.access.Begin(ctx, &c, access.ActGetTransactionSQL); err != nil {
		return res, "", err
	}
	if err := api.ValidateQueue(queue); err != nil {
		return res, "", err
	}
	if err := a.access.Authorize(ctx, &c, queue); err != nil {
		return res, "", err
	}
	dialect = a.db.Capabilities().Name
	res, err = a.db.TransactionSQL(queue)
	if errors.Is(err, storage.ErrNotSupported) {
		err = api.Errorf(api.ReasonUnimplemented, "the %s backend has no SQL for client transactions; use the API or, on MongoDB, the Go package mongotx", dialect)
	}
	return res, dialect, err
}
