package core

import (
	"cmp"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/queuebox/queuebox/storage"
)

// placeLeased is the place of a member that has been claimed.
const placeLeased Place = -1

type simulatedMember struct {
	Member

	place Place
}

// simulatedGroup is a backend with one group.
type simulatedGroup struct {
	limit   storage.GroupLimit
	state   GroupState
	now     time.Time
	members []*simulatedMember
	lastID  int64
	// locked is the id of a member whose row another transaction holds.
	locked int64
	// unreported is set from a claim until the next transaction.
	unreported bool
	deliveries []time.Time
}

func newSimulatedGroup(limit storage.GroupLimit) *simulatedGroup {
	return &simulatedGroup{limit: limit, now: time.Unix(1e9, 0)}
}

func (s *simulatedGroup) in(place Place, compare func(a, b Member) int) (members []Member) {
	for _, m := range s.members {
		if m.place == place {
			members = append(members, m.Member)
		}
	}
	slices.SortFunc(members, compare)
	return members
}

func (s *simulatedGroup) count(place Place) int64 { return int64(len(s.in(place, compareMembers))) }

// read returns the least that a backend must read.
func (s *simulatedGroup) read(freed int64, now time.Time) *Group {
	g := &Group{Limit: s.limit, Stored: s.state, Now: now, Freed: freed, Unclaimed: s.count(PlaceAdmitted)}
	ready := s.in(PlaceAdmitted, func(a, b Member) int { return cmp.Compare(b.ID, a.ID) })
	g.Ready = ready[:min(len(ready), g.ReadyWanted())]
	waiting := s.in(PlaceWaiting, compareMembers)
	g.Waiting = waiting[:min(len(waiting), g.WaitingWanted())]
	deferred := s.in(PlaceDeferred, func(a, b Member) int { return a.ReadyTime.Compare(b.ReadyTime) })
	g.Deferred = deferred[:min(len(deferred), MaxMoved+1)]
	return g
}

// commit ends a transaction that has freed the given number of slots.
func (s *simulatedGroup) commit(freed int64) GroupPlan {
	g := s.read(freed, s.now)
	locked := map[int64]bool{}
	for _, move := range g.Plan(nil).Moves {
		locked[move.ID] = move.ID != s.locked
	}
	plan := g.Plan(locked)
	moves := map[int64]Move{}
	for _, move := range plan.Moves {
		moves[move.ID] = move
	}
	for _, m := range s.members {
		if move, ok := moves[m.ID]; ok {
			m.place = move.To
			m.ReadyTime = move.ReadyTime
		}
	}
	s.state = plan.State
	s.unreported = false
	return plan
}

func (s *simulatedGroup) makePending(m *simulatedMember, delay time.Duration) {
	m.ReadyTime = s.now.Add(delay)
	m.place = PlaceWaiting
	if delay > 0 {
		m.place = PlaceDeferred
	}
}

func (s *simulatedGroup) enqueue(n int, priority int32, delay time.Duration) GroupPlan {
	for range n {
		s.lastID++
		m := &simulatedMember{Member: Member{ID: s.lastID, Priority: priority, CreateTime: s.now}}
		s.makePending(m, delay)
		s.members = append(s.members, m)
	}
	return s.commit(0)
}

func (s *simulatedGroup) claim(n int) (claimed []*simulatedMember) {
	for _, m := range s.members {
		if m.place == PlaceAdmitted && len(claimed) < n {
			m.place = placeLeased
			claimed = append(claimed, m)
			s.deliveries = append(s.deliveries, s.now)
			s.unreported = true
		}
	}
	return claimed
}

func (m *simulatedMember) slots() int64 {
	if m.place == PlaceAdmitted || m.place == placeLeased {
		return 1
	}
	return 0
}

func (s *simulatedGroup) end(m *simulatedMember) {
	s.members = slices.DeleteFunc(s.members, func(other *simulatedMember) bool { return other == m })
	s.commit(m.slots())
}

func (s *simulatedGroup) retry(m *simulatedMember, delay time.Duration) {
	freed := m.slots()
	s.makePending(m, delay)
	s.commit(freed)
}

// sweep does what SweepKeys does without a scan.
func (s *simulatedGroup) sweep() {
	woken := !s.state.WakeTime.IsZero() && !s.state.WakeTime.After(s.now)
	if woken || s.unreported && s.read(0, s.now).Outdated() {
		s.commit(0)
	}
	s.unreported = false
}

func (s *simulatedGroup) requireRate(t require.TestingT) {
	rate := s.limit.MaxClaimsPerSecond
	for i, from := range s.deliveries {
		for j, to := range s.deliveries[i:] {
			if window := to.Sub(from); float64(j+1) > rate*window.Seconds()+max(1, rate)+1e-6 {
				require.FailNow(t, "rate exceeded", "%d deliveries in %v at the rate %v", j+1, window, rate)
			}
		}
	}
}

// requireWoken asserts that the group has nothing to do before its wake time.
func (s *simulatedGroup) requireWoken(t require.TestingT) {
	last := s.now.Add(1000 * time.Hour)
	if !s.state.WakeTime.IsZero() {
		last = s.state.WakeTime.Add(-rateTick)
	}
	if !s.unreported && !last.Before(s.now) {
		require.Empty(t, s.read(0, last).Plan(nil).Moves, "work is due before the wake time %v", s.state.WakeTime)
	}
}

func drawLimit(t *rapid.T) storage.GroupLimit {
	return storage.GroupLimit{
		MaxInFlight:        rapid.SampledFrom([]int32{0, 1, 2, 5}).Draw(t, "in flight"),
		MaxClaimsPerSecond: rapid.SampledFrom([]float64{0, 0.1, 0.7, 1, 1.5, 2, 3.3, 30}).Draw(t, "rate"),
	}
}

func (s *simulatedGroup) actions() map[string]func(*rapid.T) {
	duration := rapid.SampledFrom([]time.Duration{0, 0, time.Millisecond, 70 * time.Millisecond, time.Second, 11 * time.Second})
	member := func(t *rapid.T) *simulatedMember {
		if len(s.members) == 0 {
			t.Skip("no member")
		}
		return rapid.SampledFrom(s.members).Draw(t, "member")
	}
	return map[string]func(*rapid.T){
		"enqueue": func(t *rapid.T) {
			s.enqueue(rapid.IntRange(1, 40).Draw(t, "n"), rapid.Int32Range(0, 1).Draw(t, "priority"), duration.Draw(t, "delay"))
		},
		"claim":   func(t *rapid.T) { s.claim(rapid.IntRange(1, 40).Draw(t, "n")) },
		"end":     func(t *rapid.T) { s.end(member(t)) },
		"retry":   func(t *rapid.T) { s.retry(member(t), duration.Draw(t, "delay")) },
		"lock":    func(t *rapid.T) { s.locked = member(t).ID },
		"advance": func(t *rapid.T) { s.now = s.now.Add(duration.Draw(t, "time")) },
		"sweep":   func(*rapid.T) { s.sweep() },
		"": func(t *rapid.T) {
			require.Equal(t, s.count(PlaceAdmitted)+s.count(placeLeased), s.state.Admitted)
			s.requireWoken(t)
		},
	}
}

// Rules: G1, G6
func TestAdmit_GroupKeepsItsLimitsAndItsWakeTime(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		s := newSimulatedGroup(drawLimit(t))
		actions := s.actions()
		check := actions[""]
		actions[""] = func(t *rapid.T) {
			check(t)
			if s.limit.MaxInFlight > 0 {
				require.LessOrEqual(t, s.state.Admitted, int64(s.limit.MaxInFlight))
			}
		}
		t.Repeat(actions)
		if s.limit.MaxClaimsPerSecond > 0 {
			s.requireRate(t)
		}
	})
}

// Rules: G5, G7
func TestAdmit_ChangedLimitAppliesInOneTransaction(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		s := newSimulatedGroup(drawLimit(t))
		actions := s.actions()
		actions["change"] = func(t *rapid.T) {
			s.limit = drawLimit(t)
			s.limit.Paused = rapid.Bool().Draw(t, "paused")
			s.locked = 0
			s.commit(0)
			unclaimed := s.count(PlaceAdmitted)
			if s.limit.Paused {
				require.Zero(t, unclaimed)
			}
			if s.limit.MaxInFlight > 0 && unclaimed > 0 {
				require.LessOrEqual(t, s.state.Admitted, int64(s.limit.MaxInFlight))
			}
			if rate := s.limit.MaxClaimsPerSecond; rate > 0 {
				require.LessOrEqual(t, float64(unclaimed), max(1, rate))
			}
			require.False(t, s.read(0, s.now).Outdated(), "a second transaction would write again")
		}
		t.Repeat(actions)
	})
}

// Rules: G6
func TestAdmit_GroupReachesItsRate(t *testing.T) {
	const step = 50 * time.Millisecond // how soon the server reports a claim
	for _, rate := range []float64{0.1, 1, 1.5, 2, 7.3, 100} {
		for _, inFlight := range []int32{0, 20} {
			s := newSimulatedGroup(storage.GroupLimit{MaxInFlight: inFlight, MaxClaimsPerSecond: rate})
			s.enqueue(int(rate)+30, 0, 0)
			total := max(2*time.Second, time.Duration(20/rate*float64(time.Second)))
			var running []*simulatedMember
			for range total / step {
				s.sweep()
				for _, m := range running {
					s.retry(m, 0)
				}
				running = s.claim(1000)
				s.now = s.now.Add(step)
			}
			s.requireRate(t)
			require.GreaterOrEqual(t, float64(len(s.deliveries)), 0.9*rate*total.Seconds(), "rate %v, limit %d", rate, inFlight)
		}
	}
}

// Rules: G1
func TestAdmit_SettlementReadsTwoMembersAndKeepsTheRow(t *testing.T) {
	for _, n := range []int32{8, 2000} {
		s := newSimulatedGroup(storage.GroupLimit{MaxInFlight: n})
		s.enqueue(int(n)+10, 0, 0)
		g := s.read(1, s.now)
		require.Empty(t, g.Ready)
		require.Len(t, g.Waiting, 2)
		plan := g.Plan(nil)
		require.Len(t, plan.Moves, 1)
		require.True(t, plan.State.Equal(s.state))
	}
}

// Rules: G5
func TestAdmit_LargeChangesContinueAtOnce(t *testing.T) {
	s := newSimulatedGroup(storage.GroupLimit{})
	requireTwoTransactions := func(first GroupPlan, admitted int64) {
		t.Helper()
		require.True(t, first.More)
		require.Equal(t, s.now, first.State.WakeTime)
		require.False(t, s.commit(0).More)
		require.Zero(t, s.state.WakeTime)
		require.Equal(t, admitted, s.state.Admitted)
	}
	s.enqueue(MaxMoved+5, 0, time.Second)
	s.now = s.now.Add(time.Second)
	requireTwoTransactions(s.commit(0), MaxMoved+5)

	s.limit.MaxInFlight = 2
	requireTwoTransactions(s.commit(0), 2)
	require.EqualValues(t, 2, s.claim(2)[1].ID, "the oldest members keep their slots")

	s = newSimulatedGroup(storage.GroupLimit{})
	requireTwoTransactions(s.enqueue(storage.MaxGroupLimit+1, 0, 0), storage.MaxGroupLimit+1)
}

// Rules: G6
func TestAdmit_RowIsIdleOnceItsBucketIsFull(t *testing.T) {
	s := newSimulatedGroup(storage.GroupLimit{MaxClaimsPerSecond: 0.5})
	s.enqueue(1, 0, 0)
	require.False(t, s.read(0, s.now.Add(time.Hour)).Idle())
	s.end(s.claim(1)[0])
	require.False(t, s.read(0, s.now.Add(1999*time.Millisecond)).Idle())
	require.True(t, s.read(0, s.now.Add(2*time.Second)).Idle())
}

// Rules: G6, D20
func TestAdmit_ClockThatIsSetBackCostsOneInterval(t *testing.T) {
	s := newSimulatedGroup(storage.GroupLimit{MaxClaimsPerSecond: 1})
	s.enqueue(2, 0, 0)
	s.end(s.claim(1)[0])
	s.now = s.now.Add(-time.Hour)
	require.True(t, s.read(0, s.now).Outdated())
	require.False(t, s.commit(0).Admits)
	s.now = s.now.Add(time.Second + time.Millisecond)
	s.sweep()
	require.Len(t, s.claim(1), 1)
}
