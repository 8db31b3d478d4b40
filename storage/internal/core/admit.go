package core

import (
	"cmp"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/queuebox/queuebox/storage"
)

const (
	// MaxMoved is the number of members of a group that one transaction takes back from the ready set,
	// and the number of deferred members that it finds due. SweepKeys continues the work.
	MaxMoved = 1000
	// rateTick is the shortest time for which a group waits for its rate. A high rate therefore
	// admits several members at once.
	rateTick = 50 * time.Millisecond
)

// Place says where a pending member of a group is, unless it is parked behind its ordering key or
// its batch. Only [Group] admits a member, and every delivery uses up an admission.
type Place int

// Place values.
const (
	// PlaceAdmitted is the ready set. The member keeps its slot while it is leased.
	PlaceAdmitted Place = iota + 1
	// PlaceWaiting holds the members that are due.
	PlaceWaiting
	// PlaceDeferred holds the members that were not due when they were last examined.
	PlaceDeferred
)

// Member is a pending member of a group.
type Member struct {
	// ID is the backend's id of the row. It increases with the position.
	ID                    int64
	Priority              int32
	CreateTime, ReadyTime time.Time
}

// compareMembers defines the order of admission (G2).
func compareMembers(a, b Member) int {
	return cmp.Or(cmp.Compare(b.Priority, a.Priority), a.ReadyTime.Compare(b.ReadyTime), cmp.Compare(a.ID, b.ID))
}

// GroupChanges maps each group whose members a transaction has changed to the number of admitted
// members that the transaction has finished, deleted or made pending again. The zero value is ready
// to use.
type GroupChanges map[Key]int64

// Note records a change to a member of a group. freed reports that the member lost its slot.
func (c *GroupChanges) Note(queueID int64, group string, freed bool) {
	if *c == nil {
		*c = GroupChanges{}
	}

	key := Key{QueueID: queueID, Name: storage.GroupPrefix + group}
	n := (*c)[key]
	if freed {
		n++
	}
	(*c)[key] = n
}

// Keys returns the names of the groups' rows, in lock order.
func (c *GroupChanges) Keys() []Key { return slices.SortedFunc(maps.Keys(*c), CompareKeys) }

// GroupState is what the row of a group stores. It is zero for a new group.
//
// A claim does not lock the group, so the rate is charged at admission. A member that is admitted
// and unclaimed still occupies the bucket, which therefore refills only to its size less Unclaimed.
// Tokens and unclaimed members together never exceed that size, and so neither does a burst (G6).
type GroupState struct {
	// Admitted is the number of members that hold a slot.
	Admitted int64
	// Tokens and Unclaimed describe the bucket at TokenTime. All three are zero without a rate.
	Tokens    float64
	Unclaimed int64
	TokenTime time.Time
	// WakeTime is when SweepKeys must examine the group, or zero.
	WakeTime time.Time
}

// Equal reports whether s and o are the same, so that the row need not be written.
func (s GroupState) Equal(o GroupState) bool {
	return s.Admitted == o.Admitted && s.Tokens == o.Tokens && s.Unclaimed == o.Unclaimed &&
		s.TokenTime.Equal(o.TokenTime) && s.WakeTime.Equal(o.WakeTime)
}

// Group decides which members of a group are admitted (G1 to G6). After all other changes to the
// members, a backend locks the group's row, fills in the fields in their order, and applies
// [Group.Plan]. It may read more members than are wanted.
type Group struct {
	Limit  storage.GroupLimit
	Stored GroupState
	// Now is the database time, read after the row was locked.
	Now time.Time
	// Freed is the group's entry in [GroupChanges].
	Freed int64
	// Unclaimed is the number of admitted members that are pending. It is needed only with a rate.
	Unclaimed int64

	// Ready holds the last [Group.ReadyWanted] admitted members that are pending, by descending ID. A
	// flood is thus taken back from its end, and claims meanwhile get its oldest members.
	Ready []Member
	// Waiting holds the first [Group.WaitingWanted] waiting members by descending priority, ready time
	// and ID.
	Waiting []Member
	// Deferred holds the first deferred members by ready time: up to MaxMoved that are due, and the
	// next one.
	Deferred []Member
}

// Move is a change of a member's place and ready time.
type Move struct {
	ID        int64
	To        Place
	ReadyTime time.Time
}

// GroupPlan is the result of [Group.Plan].
type GroupPlan struct {
	// Moves has at most one entry for each member.
	Moves []Move
	State GroupState
	// Admits reports that a member becomes claimable.
	Admits bool
	// More reports that a full batch was moved, so that another transaction should continue at once.
	More bool
}

func (g *Group) rated() bool { return g.Limit.MaxClaimsPerSecond > 0 }

// burst returns the size of the bucket, which is that of a queue's (L2).
func (g *Group) burst() float64 { return max(1, g.Limit.MaxClaimsPerSecond) }

func (g *Group) admitted() int64 { return max(g.Stored.Admitted-g.Freed, 0) }

// slots returns the number of free slots, which is negative if the group exceeds its limit.
func (g *Group) slots() int64 {
	switch {
	case g.Limit.Paused:
		return -g.admitted()
	case g.Limit.MaxInFlight > 0:
		return int64(g.Limit.MaxInFlight) - g.admitted()
	default:
		return storage.MaxGroupLimit
	}
}

// tokens returns the content of the bucket now, if the given number of members is unclaimed.
func (g *Group) tokens(unclaimed int64) float64 {
	tokens := g.burst()
	if s := g.Stored; !s.TokenTime.IsZero() {
		refill := max(g.Now.Sub(s.TokenTime).Seconds(), 0) * g.Limit.MaxClaimsPerSecond
		tokens = min(s.Tokens+refill, g.burst()-float64(s.Unclaimed))
	}
	return max(min(tokens, g.burst()-float64(unclaimed)), 0)
}

// room returns how many members may be admitted now.
func (g *Group) room() int {
	room := max(g.slots(), 0)
	if g.rated() {
		room = int64(min(float64(room), g.tokens(g.Unclaimed)))
	}
	return int(room)
}

// ReadyWanted returns how many admitted members to read. It is 0 while the limits hold.
func (g *Group) ReadyWanted() int {
	excess := float64(-g.slots())
	if g.rated() {
		excess = max(excess, float64(g.Unclaimed)-math.Floor(g.burst()))
	}
	return int(min(max(excess, 0), MaxMoved))
}

// WaitingWanted returns how many waiting members to read. The extra one shows whether any remain.
func (g *Group) WaitingWanted() int { return g.room() + 1 }

// Plan returns the changes that the group needs. locked holds the ids of the members that the
// backend could lock, and that were still pending and in their places. If it is nil, Plan assumes
// that all are, and so says which to lock. The others are left to SweepKeys.
func (g *Group) Plan(locked map[int64]bool) GroupPlan {
	p := planner{Group: g, locked: locked}
	p.takeBack()
	p.admit()
	p.out.State.Admitted = g.admitted() + p.gained
	p.charge()

	if p.skipped || p.out.More {
		p.wake(g.Now)
	}
	return p.out
}

// Outdated reports whether the group needs a change. SweepKeys calls it before it locks the row.
func (g *Group) Outdated() bool {
	p := g.Plan(nil)
	return len(p.Moves) > 0 || !p.State.Equal(g.Stored)
}

// Idle reports whether the group's row can be deleted.
func (g *Group) Idle() bool {
	empty := g.admitted() == 0 && len(g.Waiting)+len(g.Deferred) == 0
	return empty && (!g.rated() || g.tokens(0) >= g.burst())
}

// planner is one call of [Group.Plan].
type planner struct {
	*Group

	locked map[int64]bool
	out    GroupPlan
	// gained is the change in the number of admitted members.
	gained int64
	// skipped reports that a member was locked, and backlog that one still waits.
	skipped, backlog bool
}

func (p *planner) move(m Member, to Place, ready time.Time) bool {
	if p.locked != nil && !p.locked[m.ID] {
		p.skipped = true
		return false
	}
	p.out.Moves = append(p.out.Moves, Move{ID: m.ID, To: to, ReadyTime: ready})
	return true
}

func (p *planner) wake(at time.Time) { p.out.State.WakeTime = Earlier(p.out.State.WakeTime, at) }

// takeBack makes the unclaimed members beyond the limits wait again, ahead of later ones.
func (p *planner) takeBack() {
	for _, m := range p.Ready[:min(len(p.Ready), p.ReadyWanted())] {
		if p.move(m, PlaceWaiting, m.CreateTime) {
			p.gained--
			p.backlog = true
		}
	}
	p.out.More = p.gained == -MaxMoved
}

// admit fills the free slots. An admitted member joins the end of the ready set, behind the members
// of other groups.
func (p *planner) admit() {
	candidates := slices.Clone(p.Waiting)
	due := map[int64]bool{}
	for _, m := range p.Deferred {
		if m.ReadyTime.After(p.Now) {
			p.wake(m.ReadyTime)
			break
		}
		if len(due) == MaxMoved {
			p.out.More = true
			break
		}
		due[m.ID] = true
		candidates = append(candidates, m)
	}

	slices.SortFunc(candidates, compareMembers)
	room := p.room()
	for i, m := range candidates {
		switch {
		case i >= room:
			p.backlog = true
			if due[m.ID] {
				p.move(m, PlaceWaiting, m.ReadyTime)
			}
		case p.move(m, PlaceAdmitted, p.Now):
			p.gained++
			p.out.Admits = true
		}
	}

	fullBatch := p.Limit.MaxInFlight == 0 && p.gained == storage.MaxGroupLimit
	if fullBatch && p.backlog {
		p.out.More = true
	}
}

// charge updates the bucket, and wakes the group when its next token is due.
func (p *planner) charge() {
	if !p.rated() {
		return
	}

	s := &p.out.State
	s.Tokens = p.Stored.Tokens
	s.TokenTime = p.Stored.TokenTime
	s.Unclaimed = p.Unclaimed + p.gained

	// Recompute the bucket only if the members have changed, or its time is unset or in the future.
	// In any other case, the stored bucket still yields the right number later.
	membersChanged := p.gained != 0 || s.Unclaimed != p.Stored.Unclaimed
	timeInvalid := s.TokenTime.IsZero() || s.TokenTime.After(p.Now)
	if membersChanged || timeInvalid {
		s.Tokens = p.tokens(p.Unclaimed) - float64(max(p.gained, 0))
		s.TokenTime = p.Now
	}

	// Set a wake time only if a member waits for nothing but the rate. A full group must first have
	// a settlement, and a bucket that unclaimed members occupy must first have a claim.
	groupFull := p.slots() <= p.gained
	bucketOccupied := p.burst()-float64(s.Unclaimed) < 1
	if !p.backlog || groupFull || bucketOccupied {
		return
	}

	const longest = 10 * 365 * 24 * 3600e3 // milliseconds; prevents overflow
	millis := min(math.Ceil(1e3*(1-s.Tokens)/p.Limit.MaxClaimsPerSecond), longest)
	// The extra millisecond covers the rounding of the tokens and of the stored time.
	p.wake(s.TokenTime.Add(max(time.Duration(millis+1)*time.Millisecond, rateTick)))
}

// KeyChanges compares a queue's old and new settings. It reports whether SweepKeys must examine all
// of the queue's keys, and returns the groups whose overrides differ.
func KeyChanges(queueID int64, from, to *storage.QueueSettings) (all bool, groups []Key) {
	unblocks := from.Ordering == storage.OrderingBlockOnDead && to.Ordering != storage.OrderingBlockOnDead

	before := from.GroupOverrides.Map()
	after := to.GroupOverrides.Map()
	for _, overrides := range []map[string]storage.GroupLimit{before, after} {
		for name := range overrides {
			if before[name] != after[name] {
				groups = append(groups, Key{QueueID: queueID, Name: storage.GroupPrefix + name})
			}
		}
	}

	return unblocks || from.PerGroup != to.PerGroup, SortKeys(groups)
}
