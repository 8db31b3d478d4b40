package mongodb

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo/options"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// group is a document that exists until a group is [core.Group.Idle]. ID.Key is the group's name.
type group struct {
	ID    id[string]      `bson:"_id"`
	Queue int64           `bson:"queue"`
	Task  string          `bson:"task"`
	At    int64           `bson:"at"` // a random number, by which SweepKeys pages
	State core.GroupState `bson:"state"`
	Wake  time.Time       `bson:"wake,omitempty"` // State.WakeTime, for the indexes
}

func groupID(queue int64, name string) id[string] { return id[string]{queue, kindGroup, name} }

// admitted reports whether m holds a slot of its group. m may be nil.
func (m *message) admitted() bool {
	return m != nil && m.InGroup && !m.removed && m.Stage >= stageLeased
}

// competes reports whether m holds a slot of its group or will need one. m may be nil.
func (m *message) competes() bool {
	return m != nil && m.InGroup && !m.removed && m.Stage >= stageWaiting
}

func (m *message) member() core.Member {
	return core.Member{ID: m.ID.Key, Priority: m.Priority, CreateTime: m.CreateTime, ReadyTime: m.ReadyTime}
}

// noteGroup records how the transaction has changed a member. A claim or a renewal changes no
// group.
func (t *tx) noteGroup(m *message) {
	old := m.loaded
	switch {
	case !old.competes() && !m.competes(), old.admitted() && m.admitted():
	case m.admitted(): // it has taken over the slot of a version that it replaced
		t.groups.Note(m.Queue, m.GroupKey, false)
		t.groups[core.Key{QueueID: m.Queue, Name: storage.GroupPrefix + m.GroupKey}]--
	case old == nil, old.Role != m.role(), old.Precedence != m.precedence():
		t.groups.Note(m.Queue, m.GroupKey, old.admitted())
	}
}

// updateGroups applies [core.Group.Plan] to the groups that the transaction has changed. It changes
// messages in memory and writes nothing, so SweepKeys can also use it as a dry run. A transaction
// must call it at most once, because it reads the groups' stored state.
func (t *tx) updateGroups() error {
	known := map[id[string]][]*message{}
	for _, m := range t.order {
		if m.InGroup {
			t.noteGroup(m)
			k := groupID(m.Queue, m.GroupKey)
			known[k] = append(known[k], m)
		}
	}

	ids := map[int64][]id[string]{}
	for _, k := range t.groups.Keys() {
		ids[k.QueueID] = append(ids[k.QueueID], groupID(k.QueueID, strings.TrimPrefix(k.Name, storage.GroupPrefix)))
	}

	for _, queue := range slices.Sorted(maps.Keys(ids)) {
		found, err := findIDs[group](t.ctx, t.store, queue, ids[queue], false)
		if err != nil {
			return err
		}
		stored := map[id[string]]*group{}
		for _, g := range found {
			stored[g.ID] = g
		}

		q := t.queues[queue]
		limits := q.Settings.GroupLimits()
		for _, k := range ids[queue] {
			u := groupUpdate{tx: t, q: q, name: k.Key, known: known[k]}
			if err := u.run(limits(k.Key), stored[k]); err != nil {
				return err
			}
		}
	}

	return nil
}

// groupUpdate holds the state of one group during updateGroups. Its queries combine the stored
// messages with the transaction's unwritten changes. After an error, they do nothing.
type groupUpdate struct {
	*tx

	q     *queue
	name  string
	known []*message // the group's messages that the transaction has loaded or created
	err   error
}

// run updates the group. stored is its document, or nil.
func (u *groupUpdate) run(limit storage.GroupLimit, stored *group) error {
	g := core.Group{
		Limit: limit,
		Now:   u.q.Now,
		Freed: u.groups[core.Key{QueueID: u.q.Queue, Name: storage.GroupPrefix + u.name}],
	}
	if stored != nil {
		g.Stored = stored.State
	}
	u.fill(&g)
	switch {
	case u.err != nil:
		return u.err
	case !g.Idle():
		u.save(u.apply(&g), stored)
	case stored != nil:
		u.writes = append(u.writes, deleteAll(u.q.Queue, []id[string]{stored.ID}))
	}
	return nil
}

// fill reads the counts and the members that g needs.
func (u *groupUpdate) fill(g *core.Group) {
	if u.recountsGroups {
		// A group without a limit admits its whole backlog, which is too much to count under the lock.
		const enough = storage.MaxGroupLimit + 1
		if n := u.count(roleReady, enough) + u.count(roleLeased, enough); n < enough || n > g.Stored.Admitted {
			g.Stored.Admitted = n
		}
	}
	if rate := g.Limit.MaxClaimsPerSecond; rate > 0 {
		// A flood is taken back in several transactions, and none needs to count all of it.
		g.Unclaimed = u.count(roleReady, int(min(rate, 1e9))+2*core.MaxMoved+len(u.known))
	}
	g.Ready = core.Map(u.last(g.ReadyWanted()), (*message).member)
	g.Waiting = core.Map(u.first(roleWaiting, stageWaiting, g.WaitingWanted()), (*message).member)
	g.Deferred = core.Map(u.deferred(), (*message).member)
}

// apply moves the members that the transaction can change, and returns the group's new state.
func (u *groupUpdate) apply(g *core.Group) core.GroupState {
	at := func(position int64) *message { return u.messages[id[int64]{u.q.Queue, kindMessage, position}] }
	changeable := map[int64]bool{}
	for _, move := range g.Plan(nil).Moves {
		changeable[move.ID] = u.mayChange(at(move.ID))
		u.more = u.more || (!changeable[move.ID] && u.full())
	}
	plan := g.Plan(changeable)
	for _, move := range plan.Moves {
		m := at(move.ID)
		m.ReadyTime = move.ReadyTime
		m.Stage = stageWaiting
		if move.To == core.PlaceAdmitted {
			m.Stage = stageReady
		}
	}
	if plan.Admits {
		u.ready = core.Union(u.ready, u.q.Queue)
	}
	u.more = u.more || plan.More
	return plan.State
}

func (u *groupUpdate) save(state core.GroupState, stored *group) {
	u.nextWake = core.Earlier(u.nextWake, state.WakeTime)
	if stored != nil && state.Equal(stored.State) {
		return
	}
	g := group{ID: groupID(u.q.Queue, u.name), Queue: u.q.Queue, Task: taskGroup, At: core.NewQueueID(), State: state, Wake: state.WakeTime}
	if stored != nil {
		g.At = stored.At
	}
	u.writes = append(u.writes, upsert(g.ID, g))
}

// query returns the query for the first limit members whose role has the given prefix. It reads
// further to make up for those that the transaction has changed.
func (u *groupUpdate) query(prefix string, limit int) query {
	role := prefix + u.name
	for _, m := range u.known {
		if m.stored != nil && m.stored.Role == role {
			limit++
		}
	}
	return inRoles(u.q.Queue, role, limit)
}

func (u *groupUpdate) load(q query) {
	if u.err != nil {
		return
	}
	u.err = each(u.ctx, u.store, q, func(m *message) bool {
		if u.messages[m.ID] == nil {
			u.known = append(u.known, u.track(m))
		}
		return true
	})
}

// having returns the known members whose role has the given prefix, in the order of indexRole.
func (u *groupUpdate) having(prefix string) []*message {
	role := prefix + u.name
	found := slices.DeleteFunc(slices.Clone(u.known), func(m *message) bool { return m.role() != role })
	slices.SortFunc(found, func(a, b *message) int {
		x := a.precedence()
		y := b.precedence()
		return cmp.Or(cmp.Compare(x.Rank, y.Rank), x.Due.Compare(y.Due), cmp.Compare(a.ID.Key, b.ID.Key))
	})
	return found
}

// first returns the first limit members whose role has the given prefix, which are in stage st.
func (u *groupUpdate) first(prefix string, st stage, limit int) []*message {
	if u.q.Spans.count(st) > 0 {
		u.load(u.query(prefix, limit))
	}
	found := u.having(prefix)
	return found[:min(limit, len(found))]
}

// last returns the last limit members that are admitted and unclaimed, the newest first.
func (u *groupUpdate) last(limit int) []*message {
	if limit == 0 {
		return nil
	}
	q := u.query(roleReady, limit)
	q.sort = doc("precedence", -1, "_id.key", -1)
	u.load(q)
	found := u.having(roleReady)
	slices.Reverse(found)
	return found[:min(limit, len(found))]
}

// deferred returns [core.Group.Deferred].
func (u *groupUpdate) deferred() []*message {
	first := u.first(roleDeferred, stageDeferred, 1)
	if len(first) == 0 || first[0].ReadyTime.After(u.q.Now) {
		return first
	}
	now := precedence{Due: u.q.Now}
	u.load(u.query(roleDeferred, core.MaxMoved+1).where("precedence", doc("$lte", now)))
	u.load(u.query(roleDeferred, 1).where("precedence", doc("$gt", now)))
	return u.having(roleDeferred)
}

// count returns the number of members whose role has the given prefix. It counts no more than limit
// stored ones.
func (u *groupUpdate) count(prefix string, limit int) (n int64) {
	role := prefix + u.name
	if u.err == nil {
		n, u.err = u.store.count(u.ctx, inRoles(u.q.Queue, role, limit))
	}
	for _, m := range u.known {
		if m.role() == role {
			n++
		}
		if m.stored != nil && m.stored.Role == role {
			n--
		}
	}
	return n
}

// regroup applies changed limits to the queue's next groups, and advances q.Regroup (G5).
func (t *tx) regroup(q *queue) error {
	from, pending := strings.CutPrefix(q.Regroup, storage.GroupPrefix)
	if !pending {
		return nil
	}
	found, err := find[group](t.ctx, t.store, ofKind(groupID(q.Queue, from), groupBatch+1))
	q.Regroup = ""
	t.commit = true
	for i, g := range found {
		if i == groupBatch {
			q.Regroup = storage.GroupPrefix + g.ID.Key
			break
		}
		t.groups.Note(q.Queue, g.ID.Key, false)
	}
	return err
}

// LargestGroups implements storage.Inspector. It reads one index entry per admitted or waiting
// member.
func (s *Store) LargestGroups(ctx context.Context, queueID int64, limit int) ([]storage.GroupStats, error) {
	if _, err := s.readQueue(ctx, queueID); err != nil {
		return nil, classify("largest groups", ignoreDeleted(err))
	}
	sum := func(prefixes ...string) bson.D {
		return doc("$sum", doc("$cond", bson.A{doc("$in", bson.A{doc("$substrBytes", bson.A{"$_id", 0, 1}), prefixes}), "$count", 0}))
	}
	groups, err := aggregate[storage.GroupStats](ctx, s, indexRole,
		doc("$match", doc("queue", queueID, "role", doc("$gte", roleReady, "$lt", roleDeferred))),
		doc("$group", doc("_id", "$role", "count", doc("$sum", 1))),
		doc("$group", doc("_id", doc("$substrBytes", bson.A{"$_id", 1, -1}), "members", doc("$sum", "$count"),
			"admitted", sum(roleReady, roleLeased), "waiting", sum(roleWaiting))),
		doc("$sort", doc("members", -1, "_id", 1)), doc("$limit", max(limit, 1)), doc("$set", doc("name", "$_id")))
	return groups, classify("largest groups", err)
}

// aggregate returns the result of a pipeline that reads the given index.
func aggregate[T any](ctx context.Context, s *Store, index string, pipeline ...bson.D) (all []T, err error) {
	cursor, err := s.collection.Aggregate(ctx, pipeline, options.Aggregate().SetHint(index))
	if err == nil {
		err = cursor.All(ctx, &all)
	}
	return all, err
}
