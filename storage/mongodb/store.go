package mongodb

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
	"github.com/queuebox/queuebox/storage/internal/doctor"
)

// maxPayload is the maximum size of a payload, in bytes. A payload and a result of this size fit
// together in one document, which MongoDB limits to 16 MiB.
const maxPayload = 7 << 20

// Config configures Open and Migrate. Its URL is a MongoDB connection string whose path names the
// database.
type Config = storage.Config

// Store is a storage.Store on MongoDB.
type Store struct {
	client     *mongo.Client
	collection *mongo.Collection
	appName    string
	sharded    bool
	version    string
	poolSize   int
	startup    doctor.Startup
	log        *slog.Logger

	turns, pacing turns
	claimWriter   *core.ClaimWriter
	retention     core.Retention
	clearing      core.Clearing
	ingestTurns   core.IngestTurns
	finishTurns   core.Turns[int64]
	queueIDs      sync.Map // queue name to id
	skipped       sync.Map // queue id to tx.locked, which the queue's turn guards
	silent        sync.Map // ids of queues that awaitShards has missed; catalogID stands for any shard
	// lastWoken is the queue that had the last turn in SweepKeys, or 0.
	lastWoken      atomic.Int64
	wakeRound      core.WakeRound
	killed, warned core.Cooldown

	// Tests replace these functions. The store passes the time that the database reports through
	// clock, so that a test can substitute a different time. setNow does the same for checkFences.
	clock      func(time.Time) time.Time
	setNow     func() bson.D
	newQueueID func(name string) int64
	// Tests raise these timeouts so that a slow machine does not change their results.
	readyTimeout, shardTimeout, retryTimeout, pausePeriod time.Duration
}

var _ storage.Store = (*Store)(nil)

// Open connects to MongoDB and checks its version, topology, durability and schema. The caller
// must close the store.
func Open(ctx context.Context, cfg Config) (*Store, error) {
	return open(ctx, cfg, nil)
}

func open(ctx context.Context, cfg Config, extra *options.ClientOptions) (*Store, error) {
	s, err := connect(ctx, cfg, extra)
	if err != nil {
		return nil, err
	}
	if err = s.startup.Err(cfg.AllowUnsafeDurability); err == nil {
		err = s.Ready(ctx)
	}
	// Migrate only if necessary, because it needs all shards.
	if cfg.Migrate && (errors.Is(err, storage.ErrNoSchema) || errors.Is(err, storage.ErrSchema)) {
		if _, err = s.migrate(ctx, cfg.OnRestore); err == nil {
			err = s.Ready(ctx)
		}
	}
	if err != nil {
		return nil, errors.Join(err, s.disconnect(ctx))
	}
	return s, nil
}

// connect returns a store even if the database is unsuitable for QueueBox. It records the reasons
// in the store's startup field, which the caller must check.
func connect(ctx context.Context, cfg Config, extra *options.ClientOptions) (*Store, error) {
	u, err := parseURL(cfg.URL)
	if err != nil {
		return nil, err
	}
	o, err := u.clientOptions(cfg)
	if err != nil {
		return nil, err
	}

	client, err := newClient(cfg, options.MergeClientOptions(o, extra))
	if err != nil {
		return nil, fmt.Errorf("mongodb: connect: %w", describe(err))
	}

	s := &Store{
		client: client, collection: client.Database(u.database).Collection(collectionName), appName: appNamePrefix(u.database), startup: u.unsafe,
		log: cfg.Log(), turns: turns{queues: map[int64]*turn{}}, pacing: turns{queues: map[int64]*turn{}},
		clock: time.Time.UTC, setNow: setNow, newQueueID: newQueueID,
		readyTimeout: readyTimeout, shardTimeout: shardTimeout, retryTimeout: retryTimeout, pausePeriod: pausePeriod,
	}
	s.poolSize = defaultPoolSize
	if o.MaxPoolSize != nil && *o.MaxPoolSize > 0 {
		s.poolSize = int(*o.MaxPoolSize)
	}
	s.claimWriter = core.NewClaimWriter(claimDriver{s}, core.ClaimWriterConfig{MaxLockWaits: 8})
	s.retention = core.Retention{
		Now:    s.Now,
		Search: s.searchExpired,
		Delete: s.deleteExpired,
	}

	if err := s.checkServer(ctx); err != nil {
		return nil, errors.Join(classify("connect", explainTopology(ctx, o, err)), s.disconnect(ctx))
	}
	return s, nil
}

// Capabilities implements storage.Lifecycle.
func (s *Store) Capabilities() storage.Capabilities {
	return storage.Capabilities{
		Name: "mongodb", Version: s.version, ClockTick: tick, RowLocks: true, BatchPerQueue: true, MaxPayload: maxPayload,
		Durability: s.startup.Durability("w=majority, journal=true"), Connections: s.poolSize, SeveralClocks: s.sharded, Pacer: s,
	}
}

// Close implements storage.Lifecycle.
func (s *Store) Close() error { return s.disconnect(context.Background()) }

func (s *Store) disconnect(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), core.LockTimeout)
	defer cancel()
	if err := s.client.Disconnect(ctx); !errors.Is(err, mongo.ErrClientDisconnected) {
		return err
	}
	return nil
}

// Now implements storage.Lifecycle. On a sharded cluster it returns the clock of mongos.
// Transactions do not use that clock: they check leases against the clock of the queue's shard.
func (s *Store) Now(ctx context.Context) (time.Time, error) {
	var response struct {
		LocalTime time.Time `bson:"localTime"`
	}
	if err := s.admin(ctx, doc("hello", 1)).Decode(&response); err != nil {
		return time.Time{}, classify("read the clock", err)
	}
	return s.clock(response.LocalTime), nil
}

// Ready implements storage.Lifecycle. On a sharded cluster, the store stays ready while some shards
// are down, as long as an available shard holds a queue. This applies even if the shard that holds
// the schema version is down.
func (s *Store) Ready(ctx context.Context) error {
	if !s.sharded && s.majorityLags(ctx) {
		return &storage.CauseError{Err: storage.ErrNotConfirming, Cause: noMajority + "; " + addMember}
	}
	if s.sharded {
		found, complete, err := searchWithin[queue](ctx, s, tasks(taskQueue, 1), s.readyTimeout)
		if err == nil && !complete && len(found) == 0 {
			// The shards that did not respond may be slow rather than down, so retry with a longer
			// timeout.
			found, complete, err = search[queue](ctx, s, tasks(taskQueue, 1))
		}
		if err == nil && !complete && len(found) > 0 {
			return nil
		}
	}
	state, err := s.inspectSchema(ctx)
	if err != nil {
		return classify("check the schema", err)
	}
	return state.err()
}

// Notify implements storage.Notifier. It does nothing, and replicas poll for new messages instead.
// MongoDB's change streams are unsuitable because they lag by many seconds whenever a shard is
// idle.
func (s *Store) Notify(context.Context, storage.Notice) error { return nil }

// Listen implements storage.Notifier.
func (s *Store) Listen(context.Context, func(storage.Notice), func(bool)) error {
	return storage.ErrNotSupported
}
