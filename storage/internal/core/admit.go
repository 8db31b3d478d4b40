package core

import (
	"cmp"
	"math"
	"slices"
	"time"

	"github.com/queuebox/queuebox/storage"
)

const (
	// MaxParked is the number of members of a group that one transaction takes back from the ready
	// set. After a limit is lowered, later transactions and SweepKeys continue the work.
	MaxParked = 1000
	// RateWindow is how far ahead a group with a rate admits members. It exceeds the interval of
	// SweepKeys, which admits more if no member finishes.
	RateWindow = 5 * time.Second
	// WakePeriod is how long after its [Group.WakeTime] every SweepKeys call examines a group. It keeps
	// groups without workers from taking that capacity forever.
	WakePeriod = time.Minute
)

// Member is an unfinished member of a group.
type Member struct {
	// ID is the backend's id of the row. It increases with the position.
	ID        int64
	ReadyTime time.Time
	// Delayed is set for an admitted member in the delayed stage, and for a waiting member whose
	// ready time is after its create time (D20).
	Delayed bool
	// Claimed is set unless the member is pending. An expired lease keeps its slot (G3).
	Claimed bool
}

// due returns the time from which the member may run, which is not before now.
func (m Member) due(now time.Time) time.Time {
	if m.Delayed {
		return Later(m.ReadyTime, now)
	}
	return now
}

// Group decides which members of a group are admitted, that is, ready, leased or delayed. The other
// members are parked (G1 to G6). With the group's key locked, and after all other changes to its
// members, a backend:
//
//  1. reads up to [Group.AdmittedWanted] admitted members and [Group.WaitingWanted] parked ones;
//  2. parks the members from [Group.Surplus] that it can lock and that are still pending, and
//     passes them to [Group.Parked];
//  3. applies [Group.Admit], skipping locked rows, and stores NextTime and WakeTime if
//     [Group.MustStore] reports true.
type Group struct {
	Limit storage.GroupLimit
	// Now is the database time, read after the key was locked.
	Now time.Time
	// NextTime is the earliest ready time that the rate allows for the next member. The key's row
	// must not be deleted before that time.
	NextTime time.Time
	// WakeTime is zero unless a rate holds members back. It is then the second in which the first of
	// them is due. Such a member needs SweepKeys, because claims and time do not lock the key.
	WakeTime time.Time
	Admitted []Member
	// Waiting holds the first parked members, in order of ready time and ID.
	Waiting []Member

	parked []Member // the members passed to Parked
}

// AdmittedWanted returns how many admitted members to read. It is 0 if the group has no limit.
func (g *Group) AdmittedWanted() int {
	if g.Limit == (storage.GroupLimit{}) {
		return 0
	}
	return int(cmp.Or(g.Limit.MaxInFlight, storage.MaxGroupLimit)) + MaxParked
}

// WaitingWanted returns how many parked members to read, given g.Admitted. Reading more is harmless.
func (g *Group) WaitingWanted() int {
	n := max(g.free(), 0)
	if g.Limit.MaxClaimsPerSecond > 0 {
		n++ // for WakeTime
	}
	for _, m := range g.Admitted {
		if g.yields(m) {
			n++
		}
	}
	return n
}

// free returns the number of free slots, which is negative if the group exceeds its limits.
func (g *Group) free() int {
	free := int(cmp.Or(g.Limit.MaxInFlight, storage.MaxGroupLimit)) - len(g.Admitted)
	if g.Limit.MaxClaimsPerSecond <= 0 {
		return free
	}
	// Limiting the unclaimed members bounds the burst after a time without workers.
	window := g.window()
	for _, m := range g.Admitted {
		if !m.Claimed {
			window--
		}
	}
	return min(free, window)
}

func (g *Group) window() int {
	return int(min(math.Ceil(g.Limit.MaxClaimsPerSecond*RateWindow.Seconds()), storage.MaxGroupLimit))
}

// interval returns the time between two members of a group with a rate.
func (g *Group) interval() time.Duration {
	const longest = 10 * 365 * 24 * 3600e6 // microseconds; prevents overflow
	return time.Duration(min(math.Ceil(1e6/g.Limit.MaxClaimsPerSecond), longest)) * time.Microsecond
}

// next returns the earliest ready time for the next member. It ignores a NextTime that the current
// rate cannot have produced, because the rate was then raised or the clock set back.
func (g *Group) next() time.Time {
	if g.Limit.MaxClaimsPerSecond <= 0 || g.NextTime.Sub(g.Now) > 2*time.Duration(g.window()+1)*g.interval() {
		return g.Now
	}
	return Later(g.NextTime, g.Now)
}

// yields reports whether an admitted member gives its slot to one that is due earlier. A member
// that only the rate delays does not.
func (g *Group) yields(m Member) bool { return !m.Claimed && m.due(g.Now).After(g.next()) }

// Surplus returns the ids of the admitted members to park: the latest ones beyond the group's
// limits, and delayed ones whose slot a waiting member needs earlier.
func (g *Group) Surplus() (ids []int64) {
	pending := slices.DeleteFunc(slices.Clone(g.Admitted), func(m Member) bool { return m.Claimed })
	slices.SortFunc(pending, func(a, b Member) int { return cmp.Or(b.ReadyTime.Compare(a.ReadyTime), cmp.Compare(b.ID, a.ID)) })
	free := g.free()
	for _, m := range pending[:min(len(pending), MaxParked)] {
		if free >= 0 && (free >= len(g.Waiting) || !g.yields(m) || !g.Waiting[free].due(g.Now).Before(m.ReadyTime)) {
			break
		}
		ids = append(ids, m.ID)
		free++
	}
	return ids
}

// Parked records that the backend has parked members. ids may include those of other groups.
func (g *Group) Parked(ids map[int64]bool) {
	g.Admitted = slices.DeleteFunc(g.Admitted, func(m Member) bool {
		if ids[m.ID] {
			g.parked = append(g.parked, m)
		}
		return ids[m.ID]
	})
}

// Admit returns the members to admit, with their new ready times and stages, and sets NextTime
// and WakeTime. A member that is due becomes ready now, behind the ready messages of other groups.
func (g *Group) Admit() (admit []Member) {
	next := g.next()
	for _, m := range g.Waiting[:min(max(g.free(), 0), len(g.Waiting))] {
		at := Later(m.due(g.Now), next)
		if g.Limit.MaxClaimsPerSecond > 0 {
			// Members that are cancelled or expire before their time leave the window but have
			// advanced NextTime. It must stay within the range that g.next trusts.
			if next.Sub(g.Now) > time.Duration(g.window())*g.interval() {
				break
			}
			// A distant member would make all that arrive after it wait. It is admitted once due.
			if at.Sub(next) > min(g.interval(), time.Second) {
				break
			}
			next = at.Add(g.interval())
			g.NextTime = next
		}
		admit = append(admit, Member{ID: m.ID, ReadyTime: at, Delayed: at.After(g.Now)})
	}
	g.WakeTime = time.Time{}
	if left := slices.Concat(g.Waiting[len(admit):], g.parked); len(left) > 0 && g.Limit.MaxClaimsPerSecond > 0 {
		first := slices.MinFunc(left, func(a, b Member) int { return a.due(g.Now).Compare(b.due(g.Now)) })
		g.WakeTime = first.due(g.Now).Truncate(time.Second)
	}
	return admit
}

// MustStore reports whether [Group.Admit] would change a time that has to be stored. A WakeTime that
// is no longer needed may stay, because it lapses.
func (g Group) MustStore() bool {
	next, wake := g.NextTime, g.WakeTime
	g.Admit()
	return !g.NextTime.Equal(next) || !g.WakeTime.IsZero() && !g.WakeTime.Equal(wake)
}

// Outdated reports whether the group needs a change. SweepKeys calls it before it locks the key.
func (g Group) Outdated() bool { return len(g.Surplus()) > 0 || len(g.Admit()) > 0 }
