package storagetest

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// RunFences runs the few tests of [Run] that together reach every statement that checks a claim's
// token or lease. Use it to verify that the suite notices when a backend omits such a check.
func RunFences(t *testing.T, b Backend) {
	t.Helper()
	afterWait := slices.DeleteFunc(lockTests(), func(tc testCase) bool {
		return !strings.HasSuffix(tc.name, "renew_single/row_locked_past_lease_end_is_rejected") &&
			!strings.HasSuffix(tc.name, "retry_single/row_locked_past_lease_end_is_rejected")
	})
	replays := slices.DeleteFunc(unclaimTests(), func(tc testCase) bool { return !strings.HasPrefix(tc.name, "C20_") })
	newFixture(t, b, true).runGroup(t, stageClientTx, group{tests: slices.Concat(fencePathTests(), afterWait, replays)})
}

// fencePath is one way to write with claims.
type fencePath struct {
	name string
	// do writes with cs, which one Claim call received, and returns how many claims were accepted.
	do    func(t *testing.T, e *env, cs []storage.Claimed, id storage.ClaimID) (int, error)
	stage stage
	needs *capability
	// single paths take one claim at a time, and tokenless paths check only the lease.
	single, tokenless bool
	// leaseless paths check only the token.
	leaseless bool
}

func fencePaths() (paths []fencePath) {
	for _, w := range append(batchWrites(), checkpointWrite()) {
		paths = append(paths, fencePath{name: "S1_S2_R2_R3_" + w.name, do: w.count})
	}
	for _, withID := range []bool{false, true} {
		paths = append(paths, fencePath{
			name: fmt.Sprint("C15_unclaim_with_claim_id_", withID), leaseless: true,
			do: func(t *testing.T, e *env, cs []storage.Claimed, id storage.ClaimID) (int, error) {
				t.Helper()
				p := storage.UnclaimParams{QueueID: e.queue.ID, Claims: heldClaims(cs...)}
				if withID {
					p.ClaimID = id
				}
				res, err := e.store.Unclaim(t.Context(), p)
				return res.Unclaimed, err
			},
		})
	}
	for _, a := range actions[:len(clientTxActions)] {
		paths = append(paths, fencePath{
			name: "E12_client_" + a.name, stage: stageClientTx, needs: capClientTx, single: true,
			do: func(t *testing.T, e *env, cs []storage.Claimed, _ storage.ClaimID) (int, error) {
				t.Helper()
				s := e.begin(t, e.anyLevel())
				rows, err := e.mark(s, t, cs[0], a.action)
				require.NoError(t, s.Commit())
				return len(rows), err
			},
		})
	}
	return append(paths, fencePath{
		name: "S8_revoke", stage: stageOperator, single: true, tokenless: true,
		do: func(t *testing.T, e *env, cs []storage.Claimed, _ storage.ClaimID) (int, error) {
			t.Helper()
			res, err := e.store.Revoke(t.Context(), storage.RevokeParams{Ref: cs[0].Message.Ref, ClaimTime: cs[0].Message.ClaimTime})
			if res.Revoked {
				return 1, err
			}
			return 0, err
		},
	})
}

// count implements fencePath.do. Every item must be either applied or lost.
func (w batchWrite) count(t *testing.T, e *env, cs []storage.Claimed, _ storage.ClaimID) (applied int, err error) {
	t.Helper()
	items, err := w.do(t.Context(), e.store, cs, 0)
	for _, item := range items {
		if item.status == storage.ItemApplied {
			applied++
		} else if item.status != storage.ItemLost {
			return applied, fmt.Errorf("an item has status %d", item.status)
		}
	}
	return applied, err
}

// fencePathTests varies the shape of a write, where fenceTests varies the reason for rejecting it.
// Backends use different statements for one message and for several, with and without an ordering
// key or a result, and after waiting for a lock.
func fencePathTests() (tests []testCase) {
	for _, shape := range []struct {
		name  string
		n     int
		keyed bool
	}{{"single", 1, false}, {"batch", 2, false}, {"single_keyed", 1, true}, {"batch_keyed", 2, true}} {
		for _, p := range fencePaths() {
			if shape.n == 1 || !p.single {
				tests = append(tests, testCase{
					name: p.name + "/" + shape.name, clocks: settable, stage: p.stage, needs: p.needs,
					run: func(t *testing.T, e *env) { t.Helper(); p.check(t, e, shape.n, shape.keyed) },
				})
			}
		}
	}
	for _, w := range append(batchWrites(), checkpointWrite()) {
		tests = append(tests, testCase{name: w.rules + "_" + w.name + "/reclaimed_during_lock_wait", clocks: settable, run: w.reclaimedDuringWait})
	}
	return tests
}

// check writes with n claims at a time. Wrong tokens and ended leases must have no effect, and
// leases that end one tick later must be accepted.
func (p fencePath) check(t *testing.T, e *env, n int, keyed bool) {
	t.Helper()
	cases := []struct {
		name       string
		lease      time.Duration
		wrongToken bool
		accepted   int
	}{
		{name: "wrong token", lease: time.Hour, wrongToken: true},
		{name: "lease that ends now", lease: lease},
		{name: "expired lease", lease: lease / 2},
		{name: "valid claim", lease: lease + e.tick, accepted: n},
	}
	var messages []storage.NewMessage
	var calls []storage.ClaimCall
	for i, c := range cases {
		calls = append(calls, storage.ClaimCall{Max: n, Lease: c.lease, WorkerID: "worker", ClaimID: storage.ClaimID{byte(i + 1)}})
		for range n {
			m := e.message()
			if keyed {
				m.OrderingKey = fmt.Sprint("key-", len(messages))
			}
			messages = append(messages, m)
		}
	}
	e.enqueue(t, messages...)
	claimed := e.claimResult(t, storage.ClaimParams{Calls: calls})
	e.advance(t, lease)
	before := e.in.Dump(t)
	for i, c := range cases {
		cs := claimed.Calls[i].Messages
		require.Len(t, cs, n)
		if c.wrongToken && p.tokenless {
			continue
		}
		for k := 0; c.wrongToken && k < n; k++ {
			cs[k].Token[15] ^= 1
		}
		if p.leaseless && !c.wrongToken {
			c.accepted = n
		}
		accepted, err := p.do(t, e, cs, calls[i].ClaimID)
		if c.accepted == 0 {
			// Package fencetest looks for this message.
			require.Equal(t, before, e.in.Dump(t), "an invalid claim changed the database: %s", c.name)
		}
		require.NoError(t, err, c.name)
		require.Equal(t, c.accepted, accepted, c.name)
	}
}

// reclaimedDuringWait writes with a token that is current until the transaction that holds the row
// commits a new claim. The lease is then live, so only the token can reject the write.
func (w batchWrite) reclaimedDuringWait(t *testing.T, e *env) {
	ref := e.enqueueOne(t)
	old := e.claimOne(t)
	e.advance(t, lease)
	end := e.openClaim(t, ref)
	leaseEnd := e.now.Add(lease)
	blocked := &blockedWrite{e: e, done: make(chan error, 1)}
	go func() {
		var err error
		blocked.got, err = w.do(t.Context(), e.store, []storage.Claimed{old}, 0)
		blocked.done <- err
	}()
	blocked.untilWaiting(t)
	end(true)
	require.Equal(t, itemResult{storage.ItemLost, storage.LostSuperseded}, blocked.result(t))
	m := e.get(t, ref)
	require.Equal(t, storage.StateProcessing, m.State)
	sameTime(t, leaseEnd, m.LeaseEnd, "the new claim's lease")
	require.Empty(t, m.Checkpoint)
	require.Empty(t, m.Progress)
}
