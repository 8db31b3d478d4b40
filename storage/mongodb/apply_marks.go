package mongodb

import (
	"context"
	"errors"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// ApplyMarks implements storage.ClientTx.
func (s *Store) ApplyMarks(ctx context.Context, p storage.ApplyMarksParams) (res storage.ApplyMarksResult, err error) {
	if res.Now, err = s.Now(ctx); err != nil {
		return res, err
	}
	var errs []error
	marks := core.Marks[*message]{
		List:    func(turn core.Turn[int64], limit int) ([]*message, error) { return s.findMarked(ctx, turn, limit) },
		QueueID: func(m *message) int64 { return m.Queue },
		Apply: func(found []*message) (int, error) {
			// Each queue has its own transactions, so no failure needs to be isolated.
			n, err := s.finishMessages(ctx, found, &res)
			errs = append(errs, err)
			return n, nil
		},
	}
	more, err := marks.ApplyInTurns(ctx, &s.finishTurns, min(p.Limit, maintenanceBatch))
	res.More = more
	return res, errors.Join(append(errs, err)...)
}

// findMarked implements core.Marks.List.
func (s *Store) findMarked(ctx context.Context, turn core.Turn[int64], limit int) ([]*message, error) {
	q := tasks(taskFinish, limit)
	if turn.ByQueue {
		q = query{
			index:  indexMarked,
			filter: doc("queue", doc("$gt", turn.After), "task", taskFinish),
			sort:   doc("queue", 1, "at", 1),
			limit:  limit,
		}
	}
	found, _, err := search[message](ctx, s, q)
	return found, classify("finish", err)
}

// finishMessages applies the marks of messages, and returns how many no longer have one.
func (s *Store) finishMessages(ctx context.Context, found []*message, res *storage.ApplyMarksResult) (done int, _ error) {
	all := batches(found)
	errs := make([]error, 0, len(all))
	for _, refs := range all {
		var (
			last     *tx
			finished []storage.AppliedMark
		)
		id := refs[0].QueueID
		err := s.write(ctx, "finish", id, func(t *tx, q *queue) error {
			last = t
			finished = nil
			err := t.load(id, refs, false)
			for _, ref := range refs {
				if m := t.unlocked(ref); m != nil && m.Mark != nil {
					rec := t.finishMark(q, m)
					finished = append(finished, storage.AppliedMark{Ref: ref, Outcome: rec.Outcome, DeadReason: rec.DeadReason})
				}
			}
			return err
		})
		if errors.Is(err, storage.ErrQueueNotFound) {
			finished = nil
			var discarded bool
			err = s.discard(ctx, id, refs, &discarded)
			if discarded {
				done += len(refs)
			}
		}

		errs = append(errs, stepError("finish", id, err))
		if err == nil && len(finished) > 0 {
			done += len(finished)
			res.Finished = append(res.Finished, finished...)
			for _, queue := range core.Union(last.ready, id) {
				res.Ready = core.AddReady(res.Ready, res.Now, queue)
			}
		}
	}

	return done, errors.Join(errs...)
}

func (t *tx) finishMark(q *queue, m *message) core.Record {
	token := storage.Token(m.Token)
	rec := m.applyMark(q, t.now)
	t.record(q, m, token, rec)
	return rec
}
