package storagetest

import (
	"testing"

	"github.com/queuebox/queuebox/storage"
)

// clock says on which clocks a test runs.
type clock int

const (
	// settable tests move the clock and compare times exactly.
	settable clock = 1 << iota
	// realClock tests run on the clock that production has, with short leases.
	realClock

	bothClocks = settable | realClock
)

// rule is one test. Its name starts with the ids of the rules that it checks.
type testCase struct {
	name   string
	clocks clock
	run    func(t *testing.T, e *env)
	// skip returns why a backend of these abilities cannot run the test, or "".
	skip func(in *Instance, c storage.Capabilities) string
}

// group is a set of rules about one concern.
type group struct {
	name  string
	tests []testCase
}

// section is a set of groups that share one database: to make one costs more than
// most groups take, and to compare one with all that every group left behind would
// cost more still.
type section struct {
	name   string
	groups []group
}

// sections is the suite, in the order in which it runs: case 1 first.
func sections() []section {
	return []section{
		{"claims", []group{
			{"case1", staleWorkerTests()},
			{"claim", claimTests()},
			{"order", claimOrderTests()},
			{"claim_id", claimReplayTests()},
			{"give_back", unclaimTests()},
			{"renew", renewTests()},
		}},
		{"settlements", []group{
			{"settle", settleTests()},
			{"repeat", settleReplayTests()},
		}},
		{"fences", []group{{"fence", fenceTests()}}},
		{"messages", []group{
			{"enqueue", enqueueTests()},
			{"admin", queueTests()},
			{"message", inspectTests()},
		}},
		{"bytes", []group{{"round_trip", roundTripTests()}, {"metadata", metadataTests()}}},
		{"volume", []group{{"volume", volumeTests()}, {"explain_volume", explainVolumeTests()}, {"operate_volume", operatorVolumeTests()}}},
		{"retention", []group{{"retention", retentionTests()}}},
		{"upkeep", []group{
			{"sweep", sweepTests()},
			{"cancel", cancelTests()},
			{"revoke", revokeTests()},
			{"look", checkClaimsTests()},
			{"first_ready", probeTests()},
			{"explain", explainTests()},
			{"upkeep_race", sweepRaceTests()},
		}},
		{"ordering", []group{
			{"ordering", orderingTests()},
			{"ordering_dead", orderingDeadTests()},
			{"ordering_settle", orderingSettleTests()},
			{"ordering_open", uncommittedClaimTests()},
			{"sweep_keys", sweepKeysTests()},
		}},
		{"follow_ups", []group{
			{"blocked", blockedTests()},
			{"follow_ups", followUpTests()},
			{"follow_ups_race", followUpRaceTests()},
		}},
		{"retain", []group{{"retain", retainTests()}}},
		{"own", []group{{"own_transaction", clientTxTests()}}},
		{"operate", []group{
			{"redrive", redriveTests()},
			{"purge", purgeTests()},
			{"redrive_ordered", redriveOrderingTests()},
			{"purge_ordered", purgeOrderingTests()},
			{"operate_race", operatorRaceTests()},
			{"ordered_race", operatorOrderingRaceTests()},
		}},
		{"limits", []group{{"limit", limitTests()}}},
		{"counts", []group{{"count", countTests()}}},
		{"sessions", []group{
			{"held", lockTests()},
			{"joined", batchedTests()},
			{"notify", notifyTests()},
			{"outage", outageTests()},
		}},
		{"races", []group{
			{"race", raceTests()},
			{"ordering_race", orderingRaceTests()},
		}},
		{"model", []group{{"model", modelTests()}}},
	}
}

// Run runs the whole suite against a backend: on the settable clock, then what
// time and concurrency decide once more on the real clock.
func Run(t *testing.T, b Backend) {
	t.Helper()
	t.Run("settable_clock", func(t *testing.T) { runOn(t, b, settable) })
	t.Run("real_clock", func(t *testing.T) { runOn(t, b, realClock) })
}

func runOn(t *testing.T, b Backend, c clock) {
	t.Helper()
	for _, s := range sections() {
		groups := s.on(c)
		if len(groups) == 0 {
			continue
		}
		t.Run(s.name, func(t *testing.T) {
			w := newFixture(t, b, c == settable)
			for _, g := range groups {
				t.Run(g.name, func(t *testing.T) { w.runGroup(t, g) })
			}
		})
	}
}

// on returns the groups that have rules for a clock, with those alone.
func (s section) on(c clock) []group {
	var groups []group
	for _, g := range s.groups {
		var tests []testCase
		for _, r := range g.tests {
			if r.clocks&c != 0 {
				tests = append(tests, r)
			}
		}
		if len(tests) > 0 {
			groups = append(groups, group{g.name, tests})
		}
	}
	return groups
}

func (w *fixture) runGroup(t *testing.T, g group) {
	t.Helper()
	for _, r := range g.tests {
		t.Run(r.name, func(t *testing.T) {
			if r.skip != nil {
				if why := r.skip(w.in, w.caps); why != "" {
					t.Skipf("%s: %s", w.caps.Name, why)
				}
			}
			r.run(t, w.env(t))
		})
	}
}

// needsRowLocks skips where another session cannot hold one row alone.
func needsRowLocks(_ *Instance, c storage.Capabilities) string {
	if !c.RowLocks {
		return "Capabilities.RowLocks is false: whoever writes holds the whole database"
	}
	return ""
}
