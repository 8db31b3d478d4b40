package sqlengine

import (
	"context"
	"database/sql"
	"errors"
	"slices"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

const (
	qClaimSharedQueues  statement = "claim_shared_queues"
	qClaimSharedPeek    statement = "claim_shared_peek"
	qClaimSharedReplays statement = "claim_shared_replays"
	qClaimSharedRecord  statement = "claim_shared_record"
	qClaimSharedLock    statement = "claim_shared_lock"
)

const (
	// maxPeek limits the messages that a shared claim looks for. A claim that finds more is
	// worth a transaction of its own.
	maxPeek = 100
	// peekSlack is how many leased messages a shared claim can pass over.
	peekSlack = 16
)

// joinShared tries to serve k together with concurrent claims on other queues.
func (s *Store) joinShared(ctx context.Context, k *claimer) error {
	_, alone := s.unshared.Load(k.params.QueueID)
	if alone || !k.params.Combine || !s.engine.ShareClaims {
		return nil
	}

	wanted := core.Wanted(k.params.Calls, core.ServedCalls(len(k.params.Calls)))
	return s.sharedClaims.Do(k.params, wanted, k, func(claims ...*claimer) error {
		if len(claims) == 1 {
			return s.claimOnce(ctx, claims[0])
		}
		// One claim may have caused an error, so the unserved ones run alone unless they may hold leases.
		if err := s.claimTogether(ctx, claims); errors.Is(err, storage.ErrOutcomeUnknown) {
			return err
		}
		return nil
	})
}

// chooseSharing makes the next claim on k's queue run alone if k was large or the queue has a
// limit. Such a claim would gain nothing and delay the others.
func (s *Store) chooseSharing(k *claimer) {
	if k.limited || len(k.selected) >= maxPeek {
		s.unshared.Store(k.params.QueueID, true)
	} else {
		s.unshared.Delete(k.params.QueueID)
	}
}

// claimTogether serves those of the claims that need only pending messages. It selects those
// without locks, and then locks and leases them in one transaction. It leaves the others unserved.
func (s *Store) claimTogether(ctx context.Context, claims []*claimer) error {
	var peeks []peek
	err := s.read(ctx, "claim", func(c *session) (err error) {
		peeks, err = c.peekQueues(ctx, claims)
		return err
	})
	if err != nil {
		return err
	}

	// A claim that matches an empty case stays unserved, and Store.Claim then runs it alone.
	var takers, leased []*claimer
	for i, k := range claims {
		p := &peeks[i]
		tooLarge := p.bytes > core.MaxSharedBytes/int64(len(claims))
		switch {
		case !p.exists || k.hasReplay:
		case k.paused:
			k.served = true
		case k.limited || k.due || p.stuck || tooLarge:
		case len(p.found) == 0:
			k.res.End = true
			k.served = true
		default:
			k.res.More = len(p.found) == p.want
			k.res.End = len(p.found) < p.want
			k.assign(p.found)
			takers = append(takers, k)
		}
	}
	if len(takers) == 0 {
		return nil
	}

	err = s.write(ctx, "claim", func(c *session) (_ txAction, err error) {
		leased, err = c.leaseSelected(ctx, takers)
		return len(leased) > 0, err
	})
	for _, k := range leased {
		k.served = err == nil
	}
	return err
}

// peek is what a read without locks found in one queue.
type peek struct {
	exists bool
	want   int
	found  []candidate // the first claimable messages, in claim order
	bytes  int64
	// stuck is set if the read could not decide which messages to claim: it reached an expired
	// lease, its row limit or the size limit of the response.
	stuck bool
}

// peekQueues is the probe method for shared claims. It resets the claimers.
func (c *session) peekQueues(ctx context.Context, claims []*claimer) ([]peek, error) {
	var (
		peeks  = make([]peek, len(claims))
		queues = make([][]any, 0, len(claims))
		ids    [][]any
		steps  []step
	)
	for i, k := range claims {
		*k = claimer{session: c, params: k.params}
		k.res.Calls = core.ServedCalls(len(k.params.Calls))
		queues = append(queues, []any{i, k.params.QueueID})
		steps = append(steps, k.peekSteps(&peeks[i])...)
		for _, id := range k.claimIDs(nil) {
			ids = append(ids, []any{i, k.params.QueueID, id[0]})
		}
	}

	// Read the clock first: scan cursors advance to it.
	steps = slices.Insert(steps, 0, queryStep(qClaimSharedQueues, args(c.list(queues)), func(rows Row) error {
		var (
			i    int
			q    claimer
			next sql.NullTime
		)
		err := rows.Scan(&i, &q.res.Now, &q.paused, &q.limited, &q.maxAttemptUS, &q.maxAttempts, &next)
		k := claims[i]
		k.res.Now = q.res.Now.UTC()
		k.paused = q.paused
		k.noteDelayed(next)
		k.limited = q.limited
		k.maxAttemptUS = q.maxAttemptUS
		k.maxAttempts = q.maxAttempts
		peeks[i].exists = true
		return err
	}))

	// Check the claim ids last, so that a request sees either its messages or its earlier call (C14).
	if len(ids) > 0 {
		steps = append(steps, queryStep(qClaimSharedReplays, args(c.list(ids)), func(rows Row) error {
			var i int
			err := rows.Scan(&i)
			claims[i].hasReplay = true
			return err
		}))
	}
	return peeks, c.pipelineAll(ctx, steps)
}

// peekSteps returns the steps that fill in p. They scan the same ranges as the probe method.
func (c *claimer) peekSteps(p *peek) (steps []step) {
	p.want = core.Wanted(c.params.Calls, c.res.Calls)
	parts := segments(c.params.ScanFrom)
	limit := min(p.want, maxPeek) + peekSlack

	first := parts[0].negPriority
	for _, part := range parts[min(1, len(parts)-1):] {
		read := 0
		steps = append(steps, queryStep(qClaimSharedPeek, args(
			arg("queue_id", c.params.QueueID), arg("first_neg_priority", first), arg("last_neg_priority", part.last),
			arg("neg_priority", part.negPriority), arg("ready_time", c.session.store.engine.Values.Time(part.ready)), arg("limit", int64(limit)),
		), func(rows Row) error {
			if p.stuck || len(p.found) == p.want {
				return nil
			}

			m, err := scanCandidate(rows)
			read++
			if m.claimable {
				p.found = append(p.found, m)
				p.bytes += m.wireBytes
				p.stuck = m.previousWorker.Valid || !c.size.Add(&c.params, m.wireBytes, m.payloadBytes)
			}
			p.stuck = p.stuck || (read == limit && len(p.found) < p.want)
			return err
		}))
		first = part.last + 1
	}
	return steps
}

// leaseSelected is the body of a shared transaction. It leases the messages of each claimer that
// can lock all that it selected, and returns those claimers.
func (c *session) leaseSelected(ctx context.Context, takers []*claimer) (leased []*claimer, err error) {
	var (
		messages, calls [][]any
		steps, undo     []step
		locked          = map[int64]bool{}
	)
	for _, k := range takers {
		k.session = c
		for _, m := range k.selected {
			messages = append(messages, []any{m.id, jsonTime(m.ready)})
		}
		for i, call := range k.params.Calls {
			if got := k.res.Calls[i].Messages; call.ClaimID != (storage.ClaimID{}) && len(got) > 0 {
				calls = append(calls, []any{k.params.QueueID, k.tokenText(call.ClaimID), call.WorkerID, c.store.engine.Values.BytesText(core.EncodeClaims(got))})
			}
		}
	}

	// Insert the claim ids before locking messages. Their primary key serializes concurrent requests
	// with the same id (C14).
	if len(calls) > 0 {
		steps = append(steps, expectStep(qClaimSharedRecord, len(calls), c.list(calls)))
	}
	err = c.pipeline(ctx, append(steps, queryStep(qClaimSharedLock, args(c.list(messages)), func(rows Row) error {
		var id int64
		err := rows.Scan(&id)
		locked[id] = true
		return err
	}))...)
	if err != nil {
		return nil, err
	}

	for _, k := range takers {
		if !slices.ContainsFunc(k.selected, func(m candidate) bool { return !locked[m.id] }) {
			leased = append(leased, k)
		} else if ids := k.claimIDs(func(i int) bool { return len(k.res.Calls[i].Messages) > 0 }); len(ids) > 0 {
			undo = append(undo, expectStep(qClaimCallDrop, len(ids), arg("queue_id", k.params.QueueID), c.list(ids)))
		}
	}
	return leased, c.lease(ctx, leased, undo)
}
