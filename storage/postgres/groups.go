package postgres

import (
	"context"
	"database/sql"
	"slices"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// Values of the stage column.
const (
	stageReady    int16 = 0
	stageParked   int16 = 2
	stageWaiting  int16 = 3
	stageDeferred int16 = 4
)

// recountLimit is the number of admitted members of a group that the scan of all keys counts. A
// group with more has no limit, or exceeds it whatever the exact number is.
const recountLimit = 2 * storage.MaxGroupLimit

func groupKey(queueID int64, group string) core.Key {
	return core.Key{QueueID: queueID, Name: storage.GroupPrefix + group}
}

// groupColumn returns the value of the group_key column.
func groupColumn(m *storage.NewMessage) sql.NullString {
	return sql.NullString{String: m.GroupKey, Valid: m.InGroup()}
}

// setGroup is the inverse of groupColumn.
func setGroup(m *storage.Message, column sql.NullString) {
	m.GroupKey = column.String
	m.DefaultGroup = column.Valid && column.String == ""
}

// group is one group as group_read returns it. The ids of its members are their positions.
type group struct {
	core.Group

	key   core.Key
	keyID int64
	// revision and storedCount are those of the group's row in group_count.
	revision, storedCount int64
	bounds                groupBounds
	// lowered reports that the stored bounds exclude a member that the transaction has added.
	lowered bool
	// firstUnclaimed is the lowest position of an unclaimed member, or 0 if it was not read.
	firstUnclaimed int64
	// stages holds the stage of each member that was read.
	stages map[int64]int16
}

type groupReadShortArgs struct {
	keyNamesArgs
	Freed                   []int64
	Since                   []*time.Time
	MaxGroupLimit, MaxMoved int64
}

type groupReadArgs struct {
	groupReadShortArgs
	RecountLimit int64
}

// groupRow is a row of group_read_short: a group, which each of its rows repeats, and at most one
// member.
type groupRow struct {
	Ord      int
	KeyID    int64
	InFlight int32
	Rate     float64
	Paused   bool
	Now      time.Time
	// The stored state and bounds.
	Revision, Admitted, Unclaimed, FirstPosition int64
	Tokens                                       float64
	TokenTime, WakeTime, FirstDeferred           time.Time
	FirstWaiting                                 string

	Position              int64 // 0 if the row holds no member
	Stage                 int16
	Priority              int32
	CreateTime, ReadyTime time.Time
}

// fullGroupRow is a row of group_read.
type fullGroupRow struct {
	groupRow
	// The numbers of admitted and of unclaimed members, and the first of the latter.
	Counted, Pending, FirstPending int64
}

func (r *groupRow) group(key core.Key) *group {
	return &group{
		Group: core.Group{
			Limit: storage.GroupLimit{MaxInFlight: r.InFlight, MaxClaimsPerSecond: r.Rate, Paused: r.Paused},
			Stored: core.GroupState{
				Admitted:  r.Admitted,
				Tokens:    r.Tokens,
				Unclaimed: r.Unclaimed,
				TokenTime: r.TokenTime,
				WakeTime:  r.WakeTime,
			},
			Now: r.Now,
		},
		key:         key,
		keyID:       r.KeyID,
		revision:    r.Revision,
		storedCount: r.Admitted,
		bounds:      groupBounds{unclaimed: r.FirstPosition, deferred: r.FirstDeferred, waiting: decodeCursors(r.FirstWaiting)},
		stages:      map[int64]int16{},
	}
}

func (g *group) add(r *groupRow) {
	m := core.Member{ID: r.Position, Priority: r.Priority, CreateTime: r.CreateTime, ReadyTime: r.ReadyTime}
	g.stages[m.ID] = r.Stage
	switch r.Stage {
	case stageReady:
		g.Ready = append(g.Ready, m)
	case stageWaiting:
		g.Waiting = append(g.Waiting, m)
	default:
		g.Deferred = append(g.Deferred, m)
	}
}

// lockGroups returns the step, if any, that locks the groups whose members have changed.
func (t *transaction) lockGroups() []step {
	if len(t.groups) == 0 {
		return nil
	}
	return []step{t.sql.GroupLock.exec(namedKeys(t.groups.Keys()).args())}
}

// readChangedGroups returns the step, if any, that reads the groups of lockGroups. Another round trip
// reads them again if group_read_short does not suffice, or if its scans may have skipped members
// that were recorded after this call.
func (t *transaction) readChangedGroups(into *[]*group) []step {
	if len(t.groups) == 0 {
		return nil
	}

	keys := t.groups.Keys()
	args := t.readArgs(keys)
	sufficient := true
	read := t.sql.GroupReadShort.each(args, func() { *into = nil }, func(row *groupRow) error {
		g := t.collect(keys[row.Ord-1], row, into)
		missed := g.lowered && args.Since[row.Ord-1] == nil
		sufficient = sufficient && !missed && row.Rate == 0 && g.ReadyWanted() == 0
		return nil
	})

	return []step{read.andThen(func() []step {
		if sufficient {
			return nil
		}
		return []step{t.readGroups(keys, 0, into)}
	})}
}

// readGroups returns a step that reads groups, and counts up to recount admitted members of each.
func (t *transaction) readGroups(keys namedKeys, recount int64, into *[]*group) step {
	args := groupReadArgs{groupReadShortArgs: t.readArgs(keys), RecountLimit: recount}
	return t.sql.GroupRead.each(args, func() { *into = nil }, func(row *fullGroupRow) error {
		g := t.collect(keys[row.Ord-1], &row.groupRow, into)
		g.Stored.Admitted = row.Counted
		g.Unclaimed = row.Pending
		g.firstUnclaimed = row.FirstPending
		return nil
	})
}

func (t *transaction) readArgs(keys namedKeys) groupReadShortArgs {
	return groupReadShortArgs{
		keyNamesArgs:  keys.args(),
		Freed:         core.Map(keys, func(k core.Key) int64 { return t.groups[k] }),
		Since:         core.Map(keys, func(k core.Key) *time.Time { return nullTime(t.since[k]) }),
		MaxGroupLimit: storage.MaxGroupLimit,
		MaxMoved:      core.MaxMoved,
	}
}

// collect adds a row to groups, and returns its group. The rows of a group are consecutive.
func (t *transaction) collect(key core.Key, row *groupRow, groups *[]*group) *group {
	if n := len(*groups); n == 0 || (*groups)[n-1].key != key {
		g := row.group(key)
		g.Freed = t.groups[key]
		since, added := t.since[key]
		g.lowered = added && g.bounds.lower(since)
		*groups = append(*groups, g)
	}

	g := (*groups)[len(*groups)-1]
	if row.Position != 0 {
		g.add(row)
	}
	return g
}

type groupMoveArgs struct {
	refsArgs
	KeyIDs               []int64
	FromStages, ToStages []int16
	ReadyTimes           []time.Time
}

func (a *groupMoveArgs) addMoves(g *group, moves []core.Move) {
	for _, m := range moves {
		to := stageWaiting
		if m.To == core.PlaceAdmitted {
			to = stageReady
		}
		a.add(g.key.QueueID, m.ID)
		a.KeyIDs = append(a.KeyIDs, g.keyID)
		a.FromStages = append(a.FromStages, g.stages[m.ID])
		a.ToStages = append(a.ToStages, to)
		a.ReadyTimes = append(a.ReadyTimes, m.ReadyTime)
	}
}

type groupMoveRow struct {
	Moved       int
	ReadyQueues []int64
	NextWake    time.Time
}

type groupCountArgs struct{ KeyIDs, Revisions, Admitted []int64 }

func (a *groupCountArgs) addIfChanged(g *group, admitted int64) {
	if admitted != g.storedCount {
		a.KeyIDs = append(a.KeyIDs, g.keyID)
		a.Revisions = append(a.Revisions, g.revision)
		a.Admitted = append(a.Admitted, admitted)
	}
}

type groupStoreArgs struct {
	KeyIDs, Unclaimed, FirstPositions    []int64
	Tokens                               []float64
	TokenTimes, WakeTimes, FirstDeferred []*time.Time
	FirstWaiting                         []*string
}

// addIfChanged updates the bounds of g, and adds g if its row in ordering_key must be written.
func (a *groupStoreArgs) addIfChanged(g *group, plan *core.GroupPlan) {
	state := plan.State
	state.Admitted = g.Stored.Admitted // ignore the count, which is stored in group_count
	changed := !state.Equal(g.Stored) || slices.ContainsFunc(plan.Moves, func(m core.Move) bool { return advancesBound(m.ID) })
	if changed {
		g.bounds.advance(g)
	}
	for _, m := range plan.Moves {
		changed = g.bounds.include(m) || changed
	}
	if !changed && !g.lowered {
		return
	}

	a.KeyIDs = append(a.KeyIDs, g.keyID)
	a.Tokens = append(a.Tokens, state.Tokens)
	a.Unclaimed = append(a.Unclaimed, state.Unclaimed)
	a.TokenTimes = append(a.TokenTimes, nullTime(state.TokenTime))
	a.WakeTimes = append(a.WakeTimes, nullTime(state.WakeTime))
	a.FirstPositions = append(a.FirstPositions, g.bounds.unclaimed)
	a.FirstDeferred = append(a.FirstDeferred, nullTime(g.bounds.deferred))
	a.FirstWaiting = append(a.FirstWaiting, nullText(encodeCursors(g.bounds.waiting)))
}

// plan returns the changes that a locked group needs.
func (t *transaction) plan(g *group) core.GroupPlan {
	plan := g.Plan(nil)
	if _, added := t.since[g.key]; added && g.Limit.Paused && len(g.Waiting) > 0 {
		// A concurrent resumption cannot see the new members, and no later transaction need follow.
		plan.State.WakeTime = core.Earlier(g.Stored.WakeTime, g.Now)
	}
	return plan
}

// admit returns the steps, if any, that apply the plans of locked groups.
func (t *transaction) admit(groups []*group) (steps []step) {
	var (
		states groupStoreArgs
		counts groupCountArgs
		moves  groupMoveArgs
		more   bool
	)
	for _, g := range groups {
		plan := t.plan(g)
		states.addIfChanged(g, &plan)
		counts.addIfChanged(g, plan.State.Admitted)
		moves.addMoves(g, plan.Moves)
		more = more || plan.More
		t.nextWake = core.Earlier(t.nextWake, plan.State.WakeTime)
	}

	if len(states.KeyIDs) > 0 {
		steps = append(steps, t.sql.GroupStore.exec(states))
	}
	if len(counts.KeyIDs) > 0 {
		steps = append(steps, t.sql.GroupCount.exec(counts))
	}

	if len(moves.KeyIDs) == 0 {
		return steps
	}
	return append(steps, t.sql.GroupMove.each(moves, nil, func(row *groupMoveRow) error {
		t.ready = core.Union(t.ready, row.ReadyQueues...)
		t.more = t.more || (more && row.Moved > 0)
		t.nextWake = core.Earlier(t.nextWake, row.NextWake)
		return nil
	}))
}

// groupCheck says how the key sweep examines groups.
type groupCheck struct {
	recount int64
	// unused lists the groups that may be deleted if they are idle.
	unused []int64
}

func (c groupCheck) removes(g *group) bool { return g.Idle() && slices.Contains(c.unused, g.keyID) }

// outdatedGroups returns the groups among ids that need a change. It takes no locks.
func (s *Store) outdatedGroups(ctx context.Context, ids []int64, check groupCheck) (outdated []int64, err error) {
	for batch := range slices.Chunk(ids, maxKeysPerTx) {
		var (
			keys   []core.Key
			groups []*group
		)
		if err := s.read(ctx, "sweep keys", s.sql.GroupNames.all(keyIDsArgs{KeyIDs: batch}, &keys)); err != nil {
			return nil, err
		}

		unchanged := transaction{Store: s}
		if err := s.read(ctx, "sweep keys", unchanged.readGroups(keys, check.recount, &groups)); err != nil {
			return nil, err
		}

		for _, g := range groups {
			miscounted := g.storedCount != g.Stored.Admitted
			if miscounted || g.Outdated() || check.removes(g) {
				outdated = append(outdated, g.keyID)
			}
		}
	}
	return outdated, nil
}

// repairGroups updates or deletes those of the groups that it can lock at once.
func (s *Store) repairGroups(ctx context.Context, ids []int64, check groupCheck) (out core.RepairedKeys, removed int, err error) {
	var (
		keys []core.Key
		idle []int64
	)
	t, err := s.commit(ctx, "sweep keys", func(t *transaction) []step {
		var groups, kept []*group
		idle = nil
		apply := func() []step {
			for _, g := range groups {
				if check.removes(g) {
					idle = append(idle, g.keyID)
				} else {
					kept = append(kept, g)
				}
			}
			if len(idle) == 0 {
				return t.admit(kept)
			}
			return append(t.admit(kept), s.sql.GroupRemove.exec(keyIDsArgs{KeyIDs: idle}))
		}

		read := func() []step { return []step{t.readGroups(keys, check.recount, &groups).andThen(apply)} }
		return []step{s.sql.GroupTryLock.all(keyIDsArgs{KeyIDs: ids}, &keys).andThen(read)}
	})
	if err != nil {
		return out, 0, err
	}

	return core.RepairedKeys{Locked: len(keys), Ready: t.ready, More: t.more, NextWake: t.nextWake}, len(idle), nil
}

// LargestGroups implements storage.Inspector.
func (s *Store) LargestGroups(ctx context.Context, queueID int64, limit int) (groups []storage.GroupStats, err error) {
	args := queueLimitArgs{QueueID: queueID, Limit: int64(max(limit, 0))}
	err = s.read(ctx, "largest groups", s.sql.LargestGroups.all(args, &groups))
	return groups, err
}
