package mongodb

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/event"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/storagetest"
	"github.com/queuebox/queuebox/test/testutil/dbserver"
	"github.com/queuebox/queuebox/test/testutil/testdb"
)

// slowConnect gives a busy machine time to connect to a private server.
const slowConnect = "?serverSelectionTimeoutMS=30000"

// cluster is a private cluster of two shards.
type cluster struct {
	*dbserver.MongoCluster

	db *database
}

func TestCluster(t *testing.T) {
	testdb.MongoDB(t) // run only together with the other MongoDB tests
	c := cluster{MongoCluster: dbserver.StartMongoCluster(t, dbserver.Options{}, 1, 1)}
	c.db = migrated(t, c.URL("test")+slowConnect)
	t.Run("queues_spread_over_the_shards", c.distribution)
	t.Run("messages_use_only_the_shard_of_their_queue", c.ownShard)
	t.Run("hot_path_uses_one_shard_and_an_index", c.plans)
	t.Run("S13_lease_ends_behind_a_prepared_transaction", c.prepared)
	t.Run("D8_only_the_commit_is_repeated", c.unknownCommit)
	t.Run("D3_slow_response_during_an_outage_is_retried", c.slowShard)
	t.Run("D3_stalled_shard_does_not_lock_other_queues", c.stalledShard)
	t.Run("D3_ingest_needs_only_the_shard_of_the_queue", c.ingestDuringOutage)
	t.Run("F1_F2_batches_span_shards", c.batches)
	t.Run("batches_that_wait_for_a_shard_delay_nothing_else", c.batchesDuringOutage)
	t.Run("C5_clock_of_mongos_is_ignored", c.routerClock)
	t.Run("unsharded_collection_is_found_and_repaired", c.unshardedCollection)
	t.Run("short_leases_are_reported", c.shortLeases)
	t.Run("D3_replica_migrates_only_if_necessary", c.startDuringOutage)
	t.Run("D4_abandoned_transaction_is_rolled_back_while_a_shard_is_down", c.abandonedDuringOutage) // must be last
}

// operations returns the number of operations that each shard has run on the collection.
func (c cluster) operations() (counts []int64) {
	for _, shard := range c.Shards {
		counts = append(counts, shard.Primary().Admin(doc("top", 1)).Lookup("totals", c.db.namespace(), "total", "count").AsInt64())
	}
	return counts
}

func (c cluster) distribution(t *testing.T) {
	s := c.db.open(t, nil)
	// One set of 64 names in 60 would be placed less evenly than this test allows.
	var queues []testQueue
	for i := range 64 {
		queues = append(queues, newQueue(t, s, fmt.Sprint("queue ", i)))
	}
	before := c.operations()
	for _, q := range queues {
		q.enqueue(t, 5, storage.NewMessage{})
		q.settle(t, storage.ActionComplete, q.claim(t, 5, time.Hour)...)
	}
	after := c.operations()
	a, b := after[0]-before[0], after[1]-before[1]
	t.Logf("operations per shard: %d and %d", a, b)
	require.LessOrEqual(t, float64(max(a, b))/float64(a+b), 0.65)
}

// One of the shards also holds the catalog, which would limit the cluster if messages needed it.
func (c cluster) ownShard(t *testing.T) {
	s := c.db.open(t, nil)
	used := map[int]bool{}
	for i := 0; len(used) < len(c.Shards); i++ {
		o := outbox{Store: s, db: c.db, name: fmt.Sprint(t.Name(), i)}
		q := newQueue(t, s, o.name)
		_, err := s.GetQueue(t.Context(), o.name) // the first lookup of a name searches all shards
		require.NoError(t, err)

		before := c.operations()
		o.insert(t.Context(), t, "k", "incoming")
		require.Equal(t, 1, o.ingest(t, o.keyParams("k")).Inserted)
		q.enqueue(t, 1, storage.NewMessage{IdempotencyKey: "once", GroupKey: "g"})
		res, err := q.Claim(t.Context(), storage.ClaimParams{
			QueueID: q.id, Calls: []storage.ClaimCall{{Max: 2, Lease: time.Hour, WorkerID: "w", ClaimID: storage.ClaimID{1}}},
		})
		require.NoError(t, err)
		claimed := res.Calls[0].Messages
		require.Len(t, claimed, 2)
		_, err = q.Renew(t.Context(), storage.RenewParams{Items: []storage.Renewal{{Ref: claimed[0].Message.Ref, Token: claimed[0].Token, Lease: time.Hour}}})
		require.NoError(t, err)
		q.settle(t, storage.ActionComplete, claimed...)

		var busy []int
		for shard, n := range c.operations() {
			if n > before[shard] {
				busy = append(busy, shard)
			}
		}
		require.Len(t, busy, 1, "shards that worked for %s", o.name)
		used[busy[0]] = true
	}
}

// plans explains every command of the hot path, at the moment that the store sends it, on a queue
// that has thousands of messages in every stage.
func (c cluster) plans(t *testing.T) {
	const many, batch = 1000, 10
	h := new(hook)
	q := newQueue(t, c.db.open(t, h.options()), t.Name())
	q.enqueue(t, 4*many, storage.NewMessage{})
	q.settle(t, storage.ActionComplete, q.claim(t, many, time.Hour)...)
	q.settle(t, storage.ActionDeadLetter, q.claim(t, many, time.Hour)...)
	q.claim(t, many, time.Hour)
	q.enqueue(t, many, storage.NewMessage{Delay: time.Hour, ExpireTime: time.Now().Add(2 * time.Hour)})
	q.enqueue(t, many, storage.NewMessage{OrderingKey: "k", Priority: 1})
	member := storage.NewMessage{GroupKey: "g", Batch: q.batch(t, "b"), Priority: 2}
	stored, err := q.GetQueueByID(t.Context(), q.id)
	require.NoError(t, err)
	stored.GroupOverrides = `{"g":{"in_flight":500}}`
	_, err = q.UpdateQueue(t.Context(), stored.Name, stored.QueueSettings, 0)
	require.NoError(t, err)
	q.enqueue(t, many, member)
	members := q.claim(t, many/2, time.Hour)
	member.Delay = time.Hour
	q.enqueue(t, many, member)

	explained := map[string]int{}
	h.always(func(e *event.CommandStartedEvent) {
		for _, command := range explainable(t, e.Command) {
			explained[e.CommandName]++
			plan, err := c.db.collection.Database().RunCommand(t.Context(), doc("explain", command, "verbosity", "executionStats")).Raw()
			require.NoError(t, err, "%v", command)
			shards := values(plan, "shardName")
			if byName, ok := plan.Lookup("shards").DocumentOK(); ok { // the format for a pipeline
				shards, _ = byName.Values()
				require.Len(t, shards, 1, "%v", command)
			}
			require.Len(t, slices.CompactFunc(shards, bson.RawValue.Equal), 1, "shards of %v", command)
			stages := fmt.Sprint(values(plan, "stage"))
			require.Regexp(t, "IXSCAN|DISTINCT_SCAN", stages, "%v", command)
			require.NotContains(t, stages, "COLLSCAN", "%v", command)
			for _, n := range slices.Concat(values(plan, "totalKeysExamined"), values(plan, "totalDocsExamined")) {
				require.LessOrEqual(t, n.AsInt64(), int64(3*batch), "%v", command)
			}
		}
	})
	q.enqueue(t, 1, storage.NewMessage{OrderingKey: "k", IdempotencyKey: "once"})
	q.enqueue(t, 1, storage.NewMessage{Delay: time.Millisecond})
	call := storage.ClaimParams{QueueID: q.id, Calls: []storage.ClaimCall{{Max: batch, Lease: time.Hour, WorkerID: "w", ClaimID: storage.ClaimID{1}}}}
	res, err := q.Claim(t.Context(), call)
	require.NoError(t, err)
	_, err = q.Claim(t.Context(), call) // a replay
	require.NoError(t, err)
	claimed := res.Calls[0].Messages
	require.Equal(t, "k", claimed[0].Message.OrderingKey)
	_, err = q.Renew(t.Context(), storage.RenewParams{Items: []storage.Renewal{{Ref: claimed[0].Message.Ref, Token: claimed[0].Token, Lease: time.Minute}}})
	require.NoError(t, err)
	q.settle(t, storage.ActionComplete, claimed[:5]...)
	q.settle(t, storage.ActionRetry, claimed[5:]...)
	_, err = q.Settle(t.Context(), settlements(storage.ActionRetry, claimed[5:]...)) // a repeated request
	require.NoError(t, err)
	q.settle(t, storage.ActionComplete, members[:batch/2]...)
	h.f.Store(nil)
	for _, name := range []string{"find", "findAndModify", "update", "aggregate"} {
		require.Positive(t, explained[name], name)
	}

	// The sweep searches all shards, but reads no message that is not due (C18).
	q.enqueue(t, 1, storage.NewMessage{ExpireTime: time.Unix(1, 0)})
	h.always(func(e *event.CommandStartedEvent) {
		if hint, _ := e.Command.Lookup("hint").StringValueOK(); hint != indexEnd {
			return
		}
		explained[indexEnd]++
		plan, err := c.db.collection.Database().RunCommand(t.Context(), doc("explain", explainable(t, e.Command)[0], "verbosity", "executionStats")).Raw()
		require.NoError(t, err)
		for _, n := range values(plan, "totalKeysExamined") {
			require.LessOrEqual(t, n.AsInt64(), int64(3*batch), "%v", e.Command)
		}
	})
	swept, err := q.Sweep(t.Context(), storage.SweepParams{Limit: many})
	h.f.Store(nil)
	require.NoError(t, err)
	require.Positive(t, swept.Expired)
	require.Positive(t, explained[indexEnd])
}

// explainable returns the command without its session fields, or one command for each statement of
// an update. It returns nothing for a command that has no query plan.
func explainable(t *testing.T, raw bson.Raw) (commands []bson.D) {
	t.Helper()
	var command bson.D
	require.NoError(t, bson.Unmarshal(raw, &command))
	command = slices.DeleteFunc(command, func(e bson.E) bool {
		return strings.HasPrefix(e.Key, "$") || slices.Contains([]string{"lsid", "txnNumber", "startTransaction", "autocommit", "readConcern"}, e.Key)
	})
	switch command[0].Key {
	case "find", "findAndModify", "aggregate":
		return []bson.D{command}
	case "update":
		statements, err := raw.Lookup("updates").Array().Values()
		require.NoError(t, err)
		for _, statement := range statements {
			commands = append(commands, doc("update", collectionName, "updates", bson.A{statement}))
		}
	}
	return commands
}

// values returns the values of all fields with the given name, at any depth.
func values(d bson.Raw, name string) (found []bson.RawValue) {
	fields, _ := d.Elements()
	for _, f := range fields {
		switch v := f.Value(); {
		case f.Key() == "command" || f.Key() == "parsedQuery":
		case f.Key() == name:
			found = append(found, v)
		case v.Type == bson.TypeEmbeddedDocument || v.Type == bson.TypeArray:
			found = append(found, values(v.Value, name)...)
		}
	}
	return found
}

// failPoint configures a fail point on every shard.
func (c cluster) failPoint(name string, mode any) {
	for _, shard := range c.Shards {
		shard.Primary().Admin(doc("configureFailPoint", name, "mode", mode))
	}
}

// A read waits for a prepared transaction instead of conflicting with it. A completion that trusted
// the clock reading from before that wait would succeed after its lease has ended.
func (c cluster) prepared(t *testing.T) {
	h := new(hook)
	q := newQueue(t, c.db.open(t, h.options()), t.Name())
	q.enqueue(t, 1, storage.NewMessage{})
	claimed := q.claim(t, 1, 3*time.Second)[0]

	ctx, end := c.db.begin(t)
	_, err := c.db.collection.BulkWrite(ctx, touch([]id[int64]{messageID(claimed.Message.Ref)}))
	require.NoError(t, err)
	for queue := range int64(32) { // these writes reach both shards
		_, err := c.db.collection.InsertOne(ctx, doc("queue", -1-queue))
		require.NoError(t, err)
	}
	c.failPoint("hangBeforeWritingDecision", "alwaysOn")
	committed := make(chan struct{})
	go func() {
		defer close(committed)
		end(true)
	}()
	for _, shard := range c.Shards {
		require.Eventually(t, func() bool {
			status, err := shard.Nodes[0].TryAdmin(doc("serverStatus", 1))
			return err == nil && status.Lookup("transactions", "currentPrepared").AsInt64() > 0
		}, time.Minute, 10*time.Millisecond)
	}
	var res storage.SettleResult
	settled := make(chan error)
	go func() {
		var err error
		res, err = q.Settle(t.Context(), settlements(storage.ActionComplete, claimed))
		settled <- err
	}()
	q.waitUntil(t, claimed.Message.LeaseEnd)
	c.failPoint("hangBeforeWritingDecision", "off")
	<-committed
	err = <-settled
	requireLeaseExpired(t, res, err)
}

func (c cluster) unknownCommit(t *testing.T) {
	q := newQueue(t, c.db.open(t, nil), t.Name())
	fail := func(mode any) {
		c.Router.Admin(doc("configureFailPoint", "failCommand", "mode", mode, "data", doc(
			"failCommands", bson.A{"commitTransaction"}, "appName", q.appName,
			"writeConcernError", doc("code", 64, "errmsg", "waiting for replication timed out"))))
	}
	// The commit takes effect, but the response does not confirm it.
	fail(doc("times", 2))
	q.enqueue(t, 1, storage.NewMessage{})
	fail("alwaysOn")
	_, err := q.Enqueue(t.Context(), storage.EnqueueParams{Messages: []storage.NewMessage{{QueueID: q.id}}})
	fail("off")
	require.ErrorIs(t, err, storage.ErrOutcomeUnknown)
	got, err := q.tryClaim(t.Context(), 10, time.Hour)
	require.NoError(t, err)
	require.Len(t, got, 2, "each enqueue ran once")
}

// One shard never responds in time, and the other misses only the first search.
func (c cluster) slowShard(t *testing.T) {
	s := c.db.open(t, nil)
	for id := range int64(4) { // these ids hash to both shards
		s.newQueueID = func(string) int64 { return 1 + id }
		newQueue(t, s, fmt.Sprint(t.Name(), id))
	}
	defer c.failPoint("failCommand", "off")
	for down := range c.Shards {
		for i, shard := range c.Shards {
			var mode any = doc("times", 1)
			if i == down {
				mode = "alwaysOn"
			}
			shard.Primary().Admin(doc("configureFailPoint", "failCommand", "mode", mode, "data", doc(
				"failCommands", bson.A{"find"}, "namespace", s.namespace(), "failInternalCommands", true, "errorCode", codeMaxTimeExpired)))
		}
		require.NoError(t, s.Ready(t.Context()), "shard %d is down", down)
	}
}

// The second shard fails its reads. The oldest message names a missing queue, which might be there.
func (c cluster) ingestDuringOutage(t *testing.T) {
	s := c.db.open(t, nil)
	var healthy []outbox
	for i := 0; len(healthy) < 2; i++ {
		o := outbox{Store: s, db: c.db, name: fmt.Sprint(t.Name(), i)}
		o.insert(t.Context(), t, "k", "first")
		if c.holds(t, 0, o.name) {
			healthy = append(healthy, o)
		}
	}
	o := healthy[1]
	newQueue(t, s, o.name)
	c.Shards[1].Primary().Admin(doc("configureFailPoint", "failCommand", "mode", "alwaysOn", "data", doc(
		"failCommands", bson.A{"find"}, "namespace", s.namespace(), "failInternalCommands", true, "errorCode", codeMaxTimeExpired)))
	defer c.failPoint("failCommand", "off")
	require.Equal(t, 1, o.ingest(t, storagetest.IngestPage(1)).Inserted)
	o.insert(t.Context(), t, "k", "second")
	require.Equal(t, 1, o.ingest(t, o.keyParams("k")).Inserted)
	o.requireDelivered(t, "first", "second")
}

// holds reports whether a shard has an incoming message for the queue.
func (c cluster) holds(t *testing.T, shard int, queue string) bool {
	t.Helper()
	direct, err := connect(t.Context(), Config{URL: c.Shards[shard].URL("test") + "&" + slowConnect[1:]}, nil)
	require.NoError(t, err)
	defer func() { require.NoError(t, direct.Close()) }()
	n, err := direct.count(t.Context(), incomingOf(queue, taskIngest, 1))
	require.NoError(t, err)
	return n > 0
}

// An enqueue to two queues stalls at its first command for the second queue, as it does if that
// queue's shard is down. The first queue must accept renewals meanwhile.
func (c cluster) stalledShard(t *testing.T) {
	h := new(hook)
	s := c.db.open(t, h.options())
	healthy, stalled := newQueue(t, s, t.Name()+" 1"), newQueue(t, s, t.Name()+" 2")
	if healthy.id > stalled.id { // a transaction locks its queues in the order of their ids
		healthy, stalled = stalled, healthy
	}
	healthy.enqueue(t, 1, storage.NewMessage{})
	claimed := healthy.claim(t, 1, time.Hour)[0]
	var renewed storage.RenewResult
	h.always(func(e *event.CommandStartedEvent) {
		if !strings.Contains(e.Command.String(), strconv.FormatInt(stalled.id, 10)) || h.f.Swap(nil) == nil {
			return
		}
		ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
		defer cancel()
		var err error
		renewed, err = s.Renew(ctx, storage.RenewParams{Items: []storage.Renewal{{Ref: claimed.Message.Ref, Token: claimed.Token, Lease: time.Hour}}})
		require.NoError(t, err)
	})
	_, err := s.Enqueue(t.Context(), storage.EnqueueParams{Messages: []storage.NewMessage{{QueueID: healthy.id}, {QueueID: stalled.id}}})
	require.NoError(t, err)
	require.Len(t, renewed.Items, 1)
	require.Equal(t, storage.ItemApplied, renewed.Items[0].Status)
}

// queueOnEachShard returns one queue for each shard, each with a store of its own.
func (c cluster) queueOnEachShard(t *testing.T) []testQueue {
	t.Helper()
	queues := make([]testQueue, len(c.Shards))
	for shard := range queues {
		o := outbox{db: c.db}
		for i := 0; i == 0 || !c.holds(t, shard, o.name); i++ {
			o.name = fmt.Sprint(t.Name(), shard, " ", i)
			o.insert(t.Context(), t, "k", "locates the shard")
		}
		queues[shard] = newQueue(t, c.db.open(t, nil), o.name)
	}
	return queues
}

func (c cluster) batchesDuringOutage(t *testing.T) {
	const limit = 2
	queues := c.queueOnEachShard(t)
	h := new(hook)
	q := testQueue{c.db.open(t, h.options()), queues[0].id}
	remote := queues[1].batch(t, "remote")
	for i := range limit {
		q.enqueue(t, 1, storage.NewMessage{Batch: q.batch(t, strconv.Itoa(i))})
		q.enqueue(t, 1, storage.NewMessage{AfterBatch: strconv.Itoa(i)})
	}
	q.enqueue(t, 1, storage.NewMessage{Batch: remote})
	q.enqueue(t, 1, storage.NewMessage{})
	claimed := q.claim(t, limit+2, time.Hour)
	o := outbox{Store: q.Store, db: c.db, name: q.batch(t, "").Queue}
	o.insert(t.Context(), t, "", "member", "batchQueue", remote.Queue, "batchKey", remote.Key)
	o.insert(t.Context(), t, "", "callback", "flow", storage.Flow{AfterBatch: "unknown"}.Encode())
	o.insert(t.Context(), t, "", "plain")
	c.Shards[1].Primary().Admin(doc("configureFailPoint", "failCommand", "mode", "alwaysOn", "data", doc(
		"failCommands", bson.A{"find"}, "namespace", q.namespace(), "failInternalCommands", true, "errorCode", codeMaxTimeExpired)))
	defer c.failPoint("failCommand", "off")

	var waits []int64
	h.always(func(e *event.CommandStartedEvent) {
		if _, err := e.Command.LookupErr("allowPartialResults"); err == nil {
			waits = append(waits, e.Command.Lookup("maxTimeMS").AsInt64())
		}
	})
	require.NoError(t, q.completeEach(t.Context(), claimed[:limit]))
	h.f.Store(nil)
	require.Len(t, waits, limit)
	require.Less(t, waits[1], waits[0], "only the first release waits long for the shard")

	settled, err := q.Settle(t.Context(), settlements(storage.ActionComplete, claimed[limit:]...))
	require.NoError(t, err)
	require.Equal(t, storage.ItemUnknown, settled.Items[0].Status)
	require.Equal(t, storage.ItemApplied, settled.Items[1].Status)

	q.enqueue(t, 1, storage.NewMessage{GroupKey: "g", Delay: time.Millisecond, Payload: []byte("deferred")})
	now, err := q.Now(t.Context())
	require.NoError(t, err)
	q.waitUntil(t, now.Add(time.Millisecond))
	// Other tests' groups may take the first turns.
	for range 20 {
		_, err = q.SweepKeys(t.Context(), storage.SweepKeysParams{Limit: limit, SkipScan: true})
	}
	require.ErrorIs(t, err, errShardDown)
	o.requireDelivered(t, "deferred")

	_, err = q.Ingest(t.Context(), storagetest.IngestPage(100))
	require.ErrorIs(t, err, errShardDown)
	o.requireDelivered(t, "plain")
}

func (c cluster) batches(t *testing.T) {
	queues := c.queueOnEachShard(t)
	requireCrossedHomes(t, queues[0], queues[1])

	q := queues[0]
	remote := queues[1].batch(t, "remote")
	q.enqueue(t, 1, storage.NewMessage{Batch: q.batch(t, "local")})
	q.enqueue(t, 1, storage.NewMessage{Batch: remote})
	q.enqueue(t, 1, storage.NewMessage{AfterBatch: "local"})
	c.Shards[1].Primary().Admin(doc("configureFailPoint", "failCommand", "mode", "alwaysOn", "data", doc(
		"failCommands", bson.A{"find"}, "namespace", q.namespace(), "failInternalCommands", true, "errorCode", codeMaxTimeExpired)))
	defer c.failPoint("failCommand", "off")
	claimed := q.claim(t, 2, time.Hour)
	q.settle(t, storage.ActionComplete, claimed[0])
	require.ErrorIs(t, q.completeEach(t.Context(), claimed[1:]), errShardDown)

	c.failPoint("failCommand", "off")
	q.requireSweepReleases(t)
	q.requireBatch(t, remote, 1, 0)
	q.settle(t, storage.ActionComplete, claimed[1])
	q.requireBatch(t, remote, 0, 1)
}

func (c cluster) routerClock(t *testing.T) {
	router := c.StartRouter(dbserver.Options{FakeClock: true})
	q := newQueue(t, (&database{url: router.URL("test") + slowConnect}).open(t, nil), t.Name())
	q.enqueue(t, 2, storage.NewMessage{})
	expired := q.claim(t, 1, time.Millisecond)[0]
	router.SetClockOffset(-time.Hour)
	res, err := q.Settle(t.Context(), settlements(storage.ActionComplete, expired))
	requireLeaseExpired(t, res, err)

	router.SetClockOffset(time.Hour)
	now, err := q.Now(t.Context())
	require.NoError(t, err)
	require.WithinDuration(t, time.Now().Add(time.Hour), now, 10*time.Minute, "the clock of mongos must be ahead")
	live := q.claim(t, 2, 30*time.Minute)
	require.WithinDuration(t, time.Now().Add(30*time.Minute), live[0].Message.LeaseEnd, 10*time.Minute)
	_, err = q.Sweep(t.Context(), storage.SweepParams{Limit: 10})
	require.NoError(t, err)
	q.settle(t, storage.ActionComplete, live...)
}

// The copy has the documents and QueueBox's indexes, but neither the shard key nor its index.
func (c cluster) unshardedCollection(t *testing.T) {
	source := newQueue(t, c.db.Store, t.Name())
	source.enqueue(t, 1, storage.NewMessage{})
	documents, err := find[bson.D](t.Context(), c.db.Store, query{index: indexID, filter: doc("queue", doc("$in", bson.A{catalogID, source.id}))})
	require.NoError(t, err)
	copied := c.db.client.Database("copy")
	_, err = copied.Collection(collectionName).InsertMany(t.Context(), documents)
	require.NoError(t, err)
	require.NoError(t, copied.RunCommand(t.Context(), createIndexes(indexNames())).Err())

	db := &database{url: c.URL("copy") + slowConnect}
	q := testQueue{db.open(t, nil), source.id}
	require.Contains(t, faults(t, db.url), "schema warning: the collection is not sharded")
	script, err := MigrationSQL(t.Context(), Config{URL: db.url})
	require.NoError(t, err)
	require.Contains(t, script, "shardCollection")
	require.Equal(t, []string{"the shard key"}, db.repairs(t))
	require.NotContains(t, faults(t, db.url), "schema")
	require.Empty(t, db.repairs(t))
	q.claim(t, 1, time.Hour)
}

func (c cluster) startDuringOutage(t *testing.T) {
	for i := range 8 { // these names hash to both shards
		newQueue(t, c.db.Store, fmt.Sprint(t.Name(), i))
	}
	defer c.failPoint("failCommand", "off")
	for _, shard := range c.Shards {
		shard.Primary().Admin(doc("configureFailPoint", "failCommand", "mode", "alwaysOn", "data", doc(
			"failCommands", bson.A{"find", "collStats"}, "namespace", c.db.namespace(), "failInternalCommands", true, "errorCode", codeMaxTimeExpired)))
		s, err := Open(t.Context(), Config{URL: c.db.url, Migrate: true})
		require.NoError(t, err, "%s is down", shard.Name)
		require.NoError(t, s.Close())
		c.failPoint("failCommand", "off")
	}
}

// A replica stalls before its commit, first while the other shard is frozen and then while it is
// dead. The second replica has two routers, of which only one knows the transaction.
func (c cluster) abandonedDuringOutage(t *testing.T) {
	c.Shards[0].Primary().Admin(doc("setParameter", 1, "transactionLifetimeLimitSeconds", 3600))
	h := new(hook)
	s := c.db.open(t, h.options())
	o := outbox{Store: s, db: c.db}
	for i := 0; i == 0 || !c.holds(t, 0, o.name); i++ {
		o.name = fmt.Sprint(t.Name(), i)
		o.insert(t.Context(), t, "k", "locates the shard")
	}
	q := newQueue(t, s, o.name)
	url := strings.Replace(c.db.url, "//", "//"+c.StartRouter(dbserver.Options{}).Addr()+",", 1)
	replica := testQueue{(&database{url: url}).open(t, nil), q.id}
	replica.shardTimeout = shardTimeout
	other := c.Shards[1].Nodes[0]
	for _, stop := range []func(){func() { dbserver.Suspend(t, other.Pid()) }, other.Kill} {
		for range 10 { // also lets both routers load the routing table
			replica.enqueue(t, 1, storage.NewMessage{})
		}
		stop()
		h.before("commitTransaction", func() {
			began := time.Now()
			require.EqualValues(t, 1, replica.claim(t, 10, time.Hour)[0].Message.Attempt)
			t.Logf("the queue was locked for %v", time.Since(began))
		})
		got, _ := q.tryClaim(t.Context(), 1, time.Hour)
		require.Empty(t, got, "the stalled claim must not commit")
	}
}

func (c cluster) shortLeases(t *testing.T) {
	db := migrated(t, c.URL("leases")+slowConnect)
	_, err := db.CreateQueue(t.Context(), "long", storage.QueueSettings{DefaultLease: time.Minute}, 0)
	require.NoError(t, err)
	require.Empty(t, faults(t, db.url))
	_, err = db.CreateQueue(t.Context(), "short", storage.QueueSettings{DefaultLease: 30 * time.Second}, 0)
	require.NoError(t, err)
	require.Regexp(t, "^leases warning: .* frozen primary, such as short: 1; .*--lease=1m", faults(t, db.url))
}
