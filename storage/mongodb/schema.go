package mongodb

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
	"github.com/queuebox/queuebox/storage/internal/schema"
)

// schemaVersion is the schema version that this build creates. It is stored in the document whose
// queue id is catalogID. This build also accepts later versions up to 99, which are compatible.
const schemaVersion = 1

const (
	indexID   = "_id_"
	indexWork = "work"
	indexTask = "task"
	indexEnd  = "end"
	indexSlot = "slot"
	indexRole = "role"
	indexDue  = "due"
	indexKey  = "idempotency_key"

	indexWake = "wake"
	indexTurn = "wake_by_queue"

	indexIncoming      = "incoming"
	indexIncomingKey   = "incoming_ordering_key"
	indexIncomingBatch = "incoming_batch"
	indexRefusedKey    = "refused_ordering_key"
	indexMarked        = "marked"
)

// indexes returns the index specifications by name. All but indexWork are partial indexes, so they
// cost nothing for a message that lacks the field named in their filter.
func indexes() map[string]bson.D {
	having := func(field string) bson.D { return doc(field, doc("$exists", true)) }
	return map[string]bson.D{
		indexWork: doc("key", doc("queue", 1, "stage", 1, "rank", 1, "due", 1, "_id.key", 1)),
		indexTask: doc("key", doc("task", 1, "at", 1), "partialFilterExpression", having("task")),
		indexEnd:  doc("key", doc("queue", 1, "at", 1, "_id.key", 1), "partialFilterExpression", doc("task", taskEnd)),
		indexSlot: doc("key", doc("queue", 1, "slot", 1, "_id.key", 1), "partialFilterExpression", having("slot")),
		indexRole: doc("key", doc("queue", 1, "role", 1, "precedence", 1, "_id.key", 1), "partialFilterExpression", having("role")),
		indexDue:  doc("key", doc("queue", 1, "stage", 1, "priority", -1, "due", 1, "_id.key", 1), "partialFilterExpression", having("timed")),
		indexKey:  doc("key", doc("queue", 1, "idempotencyKey", 1, "_id.key", 1), "partialFilterExpression", having("contentHash")),

		indexWake: doc("key", doc("wake", 1), "partialFilterExpression", having("wake")),
		indexTurn: doc("key", doc("queue", 1, "wake", 1), "partialFilterExpression", having("wake")),

		indexIncoming:      doc("key", doc("queue", 1, "task", 1, "at", 1, "reference", 1), "partialFilterExpression", having("reference")),
		indexIncomingKey:   doc("key", doc("queue", 1, "orderingKey", 1, "at", 1), "partialFilterExpression", doc("task", taskIngest)),
		indexIncomingBatch: doc("key", doc("batchQueue", 1, "batchKey", 1), "partialFilterExpression", having("batchQueue")),
		indexRefusedKey:    doc("key", doc("queue", 1, "orderingKey", 1, "at", -1), "partialFilterExpression", doc("wasRefused", true)),
		indexMarked:        doc("key", doc("queue", 1, "at", 1), "partialFilterExpression", doc("task", taskFinish)),
	}
}

// createCollection returns the command that creates the collection. The "simple" collation compares
// names and keys byte by byte (E11).
func createCollection() bson.D {
	return doc("create", collectionName, "collation", doc("locale", "simple"))
}

// shardKey is hashed, which gives every shard a share of the queues from the start.
func shardKey() bson.D { return doc("queue", "hashed") }

func createIndexes(names []string) bson.D {
	specs := core.Map(names, func(name string) bson.D { return append(indexes()[name], doc("name", name)...) })
	return doc("createIndexes", collectionName, "indexes", specs)
}

func indexNames() []string { return slices.Sorted(maps.Keys(indexes())) }

// schemaChecksum returns the checksum of the definitions that make up the first schema version.
func schemaChecksum() (string, error) {
	text, err := bson.MarshalExtJSON(doc("collection", createCollection(), "shardKey", shardKey(), "indexes", createIndexes(indexNames())), false, false)
	return schema.Checksum(string(text)), err
}

// schemaState holds the database's schema version and its missing indexes. The version is 0 if
// there is no schema.
type schemaState struct {
	version  int64
	missing  []string // index names
	foreign  schema.Foreign
	checksum string // the checksum that this build requires
}

func (s *Store) inspectSchema(ctx context.Context) (state schemaState, err error) {
	catalog, err := findOne[queue](ctx, s, query{index: indexID, filter: byIDs(catalogID, queueID(catalogID))})
	if err != nil {
		return state, err
	}
	if state.checksum, err = schemaChecksum(); err != nil {
		return state, err
	}
	if catalog == nil {
		// An interrupted migration may have left indexes behind. Creating them again changes nothing
		// if they have the same definitions, and fails otherwise.
		state.missing = indexNames()
		return state, nil
	}
	state.version = catalog.Version
	if stored := append(catalog.Checksums, "")[0]; stored != state.checksum {
		state.foreign = schema.OtherBuild(stored, state.checksum)
	}
	existing, err := s.collection.Indexes().ListSpecifications(ctx)
	state.missing = slices.DeleteFunc(indexNames(), func(name string) bool {
		return slices.ContainsFunc(existing, func(i mongo.IndexSpecification) bool { return i.Name == name })
	})
	if hasCode(err, codeNamespaceNotFound) {
		err = nil
	}
	return state, err
}

func (state schemaState) tooNew() bool { return state.version/100 > schemaVersion/100 }

// problem returns the reason that this build of QueueBox cannot use the schema, and a remedy.
// Both are empty if the schema is usable.
func (state schemaState) problem() (problem, remedy string) {
	switch {
	case state.foreign != "":
		return state.foreign.Describe()
	case state.version == 0:
		return "the database has no QueueBox schema", "check --storage, or run queuebox-server migrate"
	case state.tooNew():
		return fmt.Sprintf("the schema has version %d, and this build requires %d", state.version, schemaVersion), "upgrade queuebox-server"
	case len(state.missing) > 0:
		return "the database schema is incomplete: missing index " + strings.Join(state.missing, ", index "), "run queuebox-server migrate"
	}
	return "", ""
}

func (state schemaState) err() error {
	problem, remedy := state.problem()
	switch {
	case state.version == 0:
		return &storage.CauseError{Err: storage.ErrNoSchema, Cause: remedy}
	case problem != "":
		return &storage.CauseError{Err: storage.ErrSchema, Cause: problem + "; " + remedy}
	}
	return nil
}

// readyTimeout is how long Ready waits for the shards on its first attempt to find a queue. A
// second attempt waits for shardTimeout. The sum must stay below the 3 seconds that the server
// allows for a readiness check.
const readyTimeout = 400 * time.Millisecond

// unsharded reports whether the collection is on a sharded cluster but has no shard key, as after
// mongorestore has created it. It needs all shards.
func (s *Store) unsharded(ctx context.Context) (bool, error) {
	if !s.sharded {
		return false, nil
	}
	// Unlike a query of the config database, collStats needs only the role readWrite.
	var stats struct{ Sharded bool }
	err := s.collection.Database().RunCommand(ctx, doc("collStats", collectionName)).Decode(&stats)
	return err == nil && !stats.Sharded, err
}

// planMigration returns the commands that create the missing parts of the schema: the collection,
// its shard key and its indexes. The caller must run "shardCollection" in the admin database. It
// must also insert the schema version document if there is none.
func (s *Store) planMigration(ctx context.Context) (state schemaState, commands []bson.D, err error) {
	if state, err = s.inspectSchema(ctx); err != nil {
		return state, nil, classify("migrate", err)
	}
	shard := s.sharded
	switch {
	case state.foreign != "" || state.tooNew():
		return state, nil, state.err()
	case state.version == 0:
		commands = append(commands, createCollection())
	default:
		shard, err = s.unsharded(ctx)
	}
	if shard { // shardCollection creates the key's index only if the collection is empty
		commands = append(commands, doc("createIndexes", collectionName, "indexes", bson.A{doc("key", shardKey(), "name", "queue_hashed")}),
			doc("shardCollection", s.namespace(), "key", shardKey()))
	}
	if len(state.missing) > 0 {
		commands = append(commands, createIndexes(state.missing))
	}
	return state, commands, classify("migrate", err)
}

func (s *Store) namespace() string { return s.collection.Database().Name() + "." + collectionName }

// migrate creates the schema or its missing parts, and returns the previous version. It is safe
// for several replicas to call it at the same time.
func (s *Store) migrate(ctx context.Context, onRestore func(string)) (from int64, err error) {
	state, commands, err := s.planMigration(ctx)
	if err != nil {
		return 0, err
	}
	restored := core.Map(state.missing, func(name string) string { return "index " + name })
	for _, command := range commands {
		db := s.collection.Database()
		if command[0].Key == "shardCollection" {
			db = s.client.Database("admin")
			restored = append(restored, "the shard key")
		}
		if err := db.RunCommand(ctx, command).Err(); err != nil && !hasCode(err, codeNamespaceExists) {
			return 0, classify("migrate: "+command[0].Key, err)
		}
	}
	if state.version == 0 {
		_, err = s.collection.InsertOne(ctx, &queue{ID: queueID(catalogID), Version: schemaVersion, Checksums: []string{state.checksum}})
		if hasCode(err, codeDuplicateKey) {
			err = nil
		}
	} else if onRestore != nil {
		for _, object := range restored {
			onRestore(object)
		}
	}
	return state.version, classify("migrate", err)
}

// Migrate creates the collection and its indexes, and returns the old and new schema versions. On a
// sharded cluster, it shards the collection. It also corrects the counters of queues and batches,
// which can be wrong after a backup is restored. It locks no queue whose counters are right.
func Migrate(ctx context.Context, cfg Config) (from, to int64, err error) {
	s, err := connect(ctx, cfg, nil)
	if err != nil {
		return 0, 0, err
	}
	defer func() { err = errors.Join(err, s.disconnect(ctx)) }()
	if err := s.startup.Err(cfg.AllowUnsafeDurability); err != nil {
		return 0, 0, err
	}
	if from, err = s.migrate(ctx, cfg.OnRestore); err != nil {
		return 0, 0, err
	}
	queues, err := find[queue](ctx, s, tasks(taskQueue, 0))
	for _, q := range queues {
		if wrong, err := s.recount(ctx, q.Queue); err != nil {
			return 0, 0, classify("migrate: count queue "+q.Name, err)
		} else if wrong && cfg.OnRestore != nil {
			cfg.OnRestore("the counts of queue " + q.Name)
		}
	}
	if err == nil {
		err = s.recountBatches(ctx, cfg.OnRestore)
	}
	return from, max(from, schemaVersion), classify("migrate", err)
}

// MigrationSQL returns the commands that Migrate would run to create the schema, as a mongosh
// script. It is empty if the schema is up to date.
func MigrationSQL(ctx context.Context, cfg Config) (script string, err error) {
	s, err := connect(ctx, cfg, nil)
	if err != nil {
		return "", err
	}
	defer func() { err = errors.Join(err, s.disconnect(ctx)) }()
	state, commands, err := s.planMigration(ctx)
	if err != nil {
		return "", err
	}
	if state.version == 0 {
		commands = append(commands, doc("insert", collectionName, "documents", bson.A{
			doc("_id", queueID(catalogID), "queue", catalogID, "version", int64(schemaVersion), "checksums", bson.A{state.checksum}),
		}))
	}
	var out strings.Builder
	for _, command := range commands {
		text, err := bson.MarshalExtJSON(command, true, false)
		if err != nil {
			return "", err
		}
		method := "runCommand"
		if command[0].Key == "shardCollection" {
			method = "adminCommand"
		}
		fmt.Fprintf(&out, "db.getSiblingDB(%q).%s(EJSON.deserialize(%s, {relaxed: false}));\n", s.collection.Database().Name(), method, text)
	}
	return out.String(), nil
}
