package sqlengine

import (
	"context"
	"database/sql"
	"slices"
	"strings"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

const (
	qGroupStatus    statement = "group_status"
	qGroupRecount   statement = "group_recount"
	qGroupVerify    statement = "group_verify"
	qGroupUnclaimed statement = "group_unclaimed"
	qGroupReady     statement = "group_ready"
	qGroupWaiting   statement = "group_waiting"
	qGroupDue       statement = "group_due"
	qGroupNext      statement = "group_next"
	qGroupMove      statement = "group_move"
	qGroupSave      statement = "group_save"
	qGroupsLargest  statement = "groups_largest"
)

// countMode says how planGroups learns the number of a group's admitted members.
type countMode int

const (
	trustCount countMode = iota
	countUnlocked
	// countLocked fails with a lock timeout if it would have to wait for a member.
	countLocked
)

// group is the current state of a group.
type group struct {
	core.Group

	id                      int64
	key                     core.Key
	hasWaiting, hasDeferred bool
	hasOverrides            bool // the queue has group overrides
	// plan is what changeGroups has applied.
	plan core.GroupPlan
}

func (g *group) name() string { return strings.TrimPrefix(g.key.Name, storage.GroupPrefix) }

// advanceGroups locks the groups whose members this transaction has changed, and applies their
// plans. It does the same for those of the others that it can lock without waiting. It returns the
// groups that it has locked.
func (c *session) advanceGroups(ctx context.Context, others []int64) ([]*group, error) {
	ids, err := c.lockGroups(ctx, others)
	if err != nil {
		return nil, err
	}

	groups, err := c.planGroups(ctx, ids, trustCount)
	if err != nil {
		return nil, err
	}
	return groups, c.changeGroups(ctx, groups)
}

// lockGroups takes the locks of advanceGroups, and creates the missing rows of c.groups. The others
// come last, because waiting while it holds them would break the lock order.
func (c *session) lockGroups(ctx context.Context, others []int64) ([]int64, error) {
	if len(c.groups)+len(others) == 0 {
		return nil, nil
	}

	changed, err := c.lockNames(ctx, c.groups.Keys(), waitLocked)
	if err != nil {
		return nil, err
	}

	free, err := c.lockKeyIDs(ctx, others, skipLocked)
	return core.Union(changed.ids, free.ids...), err
}

// planGroups reads all that decides whether groups need a change. It takes no locks.
func (c *session) planGroups(ctx context.Context, ids []int64, mode countMode) ([]*group, error) {
	if len(ids) == 0 {
		return nil, nil
	}

	groups, err := c.readGroups(ctx, ids)
	if err != nil {
		return nil, err
	}
	if err := c.applyOverrides(ctx, groups); err != nil {
		return nil, err
	}

	var counts []step
	if mode != trustCount {
		counts = append(counts, c.recountStep(groups, mode))
	}
	for _, g := range groups {
		if g.Limit.MaxClaimsPerSecond > 0 {
			counts = append(counts, queryStep(qGroupUnclaimed, c.groupArgs(g), func(rows Row) error { return rows.Scan(&g.Unclaimed) }))
		}
	}
	if err := c.pipelineAll(ctx, counts); err != nil {
		return nil, err
	}

	return groups, c.pipelineAll(ctx, slices.Concat(core.Map(groups, c.memberSteps)...))
}

// readGroups reads the rows of groups. Their Limit ignores overrides.
func (c *session) readGroups(ctx context.Context, ids []int64) (groups []*group, err error) {
	err = c.each(ctx, qGroupStatus, args(c.ids(ids)), func(rows Row) error {
		var tokenTime, wake sql.NullTime
		g := &group{}
		err := rows.Scan(&g.id, &g.key.QueueID, &g.key.Name, &g.Now, &g.Stored.Admitted, &g.Stored.Tokens, &g.Stored.Unclaimed,
			&tokenTime, &wake, &g.Limit.MaxInFlight, &g.Limit.MaxClaimsPerSecond, &g.hasOverrides, &g.hasWaiting, &g.hasDeferred)
		g.Now = g.Now.UTC()
		g.Stored.TokenTime = utc(tokenTime)
		g.Stored.WakeTime = utc(wake)
		g.Freed = c.groups[g.key]
		groups = append(groups, g)
		return err
	})
	return groups, err
}

// recountStep returns a step that sets Freed to the surplus in each group's stored number. A group
// without a limit admits its whole backlog, and its number matters only if that is empty.
func (c *session) recountStep(groups []*group, mode countMode) step {
	q := qGroupRecount
	if mode == countLocked {
		q = qGroupVerify
	}

	byID := make(map[int64]*group, len(groups))
	list := make([][]any, len(groups))
	for i, g := range groups {
		byID[g.id] = g
		list[i] = []any{g.id, flag(g.Limit.MaxInFlight > 0 || g.Limit.Paused || g.Stored.Admitted == 0)}
	}

	return queryStep(q, args(c.list(list)), func(rows Row) error {
		var id, surplus int64
		err := rows.Scan(&id, &surplus)
		if g := byID[id]; g != nil {
			g.Freed = surplus
		}
		return err
	})
}

// applyOverrides corrects the limits of groups whose queue has overrides. The overrides can be
// long, so it reads them once per queue.
func (c *session) applyOverrides(ctx context.Context, groups []*group) error {
	limits := map[int64]func(string) storage.GroupLimit{}
	for _, g := range groups {
		if !g.hasOverrides {
			continue
		}

		if limits[g.key.QueueID] == nil {
			var s storage.QueueSettings
			err := c.each(ctx, qQueueGetByID, args(arg("queue_id", g.key.QueueID)), func(rows Row) error {
				q, err := scanQueue(rows)
				s = q.QueueSettings
				return err
			})
			if err != nil {
				return err
			}
			limits[g.key.QueueID] = s.GroupLimits()
		}

		g.Limit = limits[g.key.QueueID](g.name())
	}
	return nil
}

// groupArgs returns the arguments of the fragment named_members.
func (c *session) groupArgs(g *group) []Arg {
	return args(arg("queue_id", g.key.QueueID), arg("name", c.store.engine.Values.Name(g.name())))
}

// memberSteps returns the steps that read the members that g needs for its plan.
func (c *session) memberSteps(g *group) (steps []step) {
	if n := g.ReadyWanted(); n > 0 {
		steps = append(steps, queryStep(qGroupReady, append(c.groupArgs(g), arg("limit", n)), scanMembers(&g.Ready)))
	}
	if g.hasWaiting {
		steps = append(steps, queryStep(qGroupWaiting, append(c.groupArgs(g), arg("limit", g.WaitingWanted())), scanMembers(&g.Waiting)))
	}
	if g.hasDeferred {
		now := arg("now", c.store.engine.Values.Time(g.Now))
		steps = append(steps,
			queryStep(qGroupDue, append(c.groupArgs(g), now, arg("limit", core.MaxMoved+1)), scanMembers(&g.Deferred)),
			queryStep(qGroupNext, append(c.groupArgs(g), now), scanMembers(&g.Deferred)))
	}
	return steps
}

func scanMembers(into *[]core.Member) func(Row) error {
	return func(rows Row) error {
		var (
			m           core.Member
			negPriority int64
		)
		err := rows.Scan(&m.ID, &negPriority, &m.CreateTime, &m.ReadyTime)
		m.Priority = int32(-negPriority)
		*into = append(*into, m)
		return err
	}
}

// changeGroups applies the result of planGroups, which must have run with the groups locked. The
// groups must include those of c.groups. It skips locked members, and wakes their groups so that
// SweepKeys makes up for that (O9).
func (c *session) changeGroups(ctx context.Context, groups []*group) error {
	changed := c.groups
	c.groups = nil

	var ids []int64
	for _, g := range groups {
		for _, m := range g.Plan(nil).Moves {
			ids = append(ids, m.ID)
		}
	}
	locked, _, err := c.tryLockMessages(ctx, ids)
	if err != nil {
		return err
	}

	var moves, states [][]any
	for _, g := range groups {
		g.plan = g.Plan(g.inPlace(locked))
		if _, ok := changed[g.key]; ok && g.needsRecheck() {
			g.plan.State.WakeTime = g.Now
		}

		moves = append(moves, core.Map(g.plan.Moves, moveRow)...)
		if s := g.plan.State; !s.Equal(g.Stored) {
			states = append(states, []any{g.id, s.Admitted, s.Tokens, s.Unclaimed, optionalTime(s.TokenTime), optionalTime(s.WakeTime)})
		}
		if g.plan.Admits {
			c.ready = core.Union(c.ready, g.key.QueueID)
		}
	}

	return c.pipeline(ctx, slices.Concat(c.writeSteps(qGroupMove, moves), c.writeSteps(qGroupSave, states))...)
}

// needsRecheck reports whether g's plan holds members back in a group that is paused or was unused.
// A concurrent change of the group's limits cannot see those members, and no later transaction may
// touch the group, so the caller must schedule another look at it (G5).
func (g *group) needsRecheck() bool {
	if g.Limit.Paused {
		return g.hasWaiting
	}
	wasUnused := g.Stored.Admitted == 0 && g.Stored.WakeTime.IsZero()
	return wasUnused && len(g.Waiting) > len(g.plan.Moves)
}

// inPlace returns the members of g that are locked, pending and still where they were read.
func (g *group) inPlace(locked map[int64]lockedRow) map[int64]bool {
	found := map[int64]bool{}
	for waitsFor, members := range map[int8][]core.Member{waitsForNothing: g.Ready, waitsForSlot: g.Waiting, waitsForTime: g.Deferred} {
		for _, m := range members {
			if row, ok := locked[m.ID]; ok && row.pending() && row.waitsFor == waitsFor {
				found[m.ID] = true
			}
		}
	}
	return found
}

// moveRow returns m as a row of the list of group_move. No plan defers a member.
func moveRow(m core.Move) []any {
	if m.To == core.PlaceAdmitted {
		return []any{m.ID, stageReady, waitsForNothing, jsonTime(m.ReadyTime)}
	}
	return []any{m.ID, stageParked, waitsForSlot, jsonTime(m.ReadyTime)}
}

// optionalTime returns t as an element of a list, or nil if t is zero.
func optionalTime(t time.Time) any {
	if t.IsZero() {
		return nil
	}
	return jsonTime(t)
}

// LargestGroups implements storage.Inspector.
func (s *Store) LargestGroups(ctx context.Context, queueID int64, limit int) (out []storage.GroupStats, err error) {
	err = s.read(ctx, "largest groups", func(c *session) error {
		out = nil
		return c.each(ctx, qGroupsLargest, args(arg("queue_id", queueID), arg("limit", max(limit, 0))), func(rows Row) error {
			var g storage.GroupStats
			err := rows.Scan(&g.Name, &g.Admitted, &g.Waiting)
			g.Name = strings.TrimPrefix(g.Name, storage.GroupPrefix)
			out = append(out, g)
			return err
		})
	})
	return out, err
}
