package postgres

import (
	"context"
	"slices"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

type redriveArgs struct {
	seenFinishedArgs
	DelayNS, StepNS int64
	MaxAttempts     int32
	// The positions of the callbacks, and the batches that they wait for.
	Callbacks    []int64
	AfterBatches []string
}

// Redrive implements storage.Operator.
func (s *Store) Redrive(ctx context.Context, p storage.RedriveParams) (storage.BulkResult, error) {
	var moved changedRow
	seen := core.InState(p.Messages, storage.StateDead)
	refs := keyedRefs(seen)
	rows, err := s.readDead(ctx, p.QueueID, refs)
	if err != nil {
		return storage.BulkResult{}, err
	}

	keys := deadKeys(p.QueueID, rows)
	t := &transaction{}
	if len(refs) == 0 {
		err = s.write(ctx, "redrive", s.sql.Redrive.one(newRedriveArgs(&p, seen, rows), &moved))
	} else {
		t, err = s.changeWithKeys(ctx, "redrive", func(t *transaction, skipLocked bool) []step {
			seen = t.withoutCancelledCallbacks(p.QueueID, seen, rows)
			redrive := s.sql.Redrive.one(newRedriveArgs(&p, seen, rows), &moved)
			revive := func() []step { return t.revive(p.QueueID, rows, moved.Changed) }
			// A dead letter that an unfinished replacement has yet to supersede must not come back.
			return []step{s.sql.KeyCreate.exec(keys), s.lockNames(keys, skipLocked), t.resumeReplacements(), redrive.andThen(revive)}
		})
	}
	if err != nil {
		return storage.BulkResult{}, err
	}

	changed := refsAt(seen, moved.Changed)
	if t.headLocked {
		core.RetryPromotion(ctx, s.log, func() (locked bool, err error) {
			t, err := s.change(ctx, "redrive: promote", func(t *transaction) []step { return t.withKeys(refs, 0) })
			return t.headLocked, err
		})
	}
	return storage.BulkResult{Changed: changed, Ready: len(changed) > 0, Now: moved.Now}, nil
}

// withoutCancelledCallbacks removes from seen the callbacks of the batches that an earlier run found
// cancelled.
func (t *transaction) withoutCancelledCallbacks(queueID int64, seen []storage.Message, rows []deadRow) []storage.Message {
	if len(t.cancelled) == 0 {
		return seen
	}
	skipped := map[int64]bool{}
	for _, row := range rows {
		skipped[row.Position] = t.cancelled[core.Key{QueueID: queueID, Name: storage.DecodeFlow(row.Flow).AfterBatch}]
	}
	return slices.DeleteFunc(slices.Clone(seen), func(m storage.Message) bool { return skipped[m.Ref.Position] })
}

func newRedriveArgs(p *storage.RedriveParams, seen []storage.Message, rows []deadRow) redriveArgs {
	args := redriveArgs{
		seenFinishedArgs: newSeenFinishedArgs(p.QueueID, seen),
		DelayNS:          p.Delay.Nanoseconds(),
		StepNS:           p.Step.Nanoseconds(),
		MaxAttempts:      p.MaxAttempts,
	}

	for _, row := range rows {
		if flow := storage.DecodeFlow(row.Flow).Revived(); flow.Waits() {
			args.Callbacks = append(args.Callbacks, row.Position)
			args.AfterBatches = append(args.AfterBatches, flow.AfterBatch)
		}
	}
	return args
}

// revive records the redrive of the dead messages at positions. It returns the step, if any, that
// stores the flows that change.
func (t *transaction) revive(queueID int64, rows []deadRow, positions []int64) []step {
	var args setFlowsArgs
	for _, row := range rows {
		if !slices.Contains(positions, row.Position) {
			continue
		}
		flow := storage.DecodeFlow(row.Flow)
		t.batches.Revive(queueID, flow)
		if revived := flow.Revived(); revived != flow {
			args.set(queueID, row.Position, revived)
		}
	}

	if len(args.Positions) == 0 {
		return nil
	}
	return []step{t.sql.SetFlows.exec(args)}
}
