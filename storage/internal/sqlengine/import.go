package sqlengine

import (
	"context"
	"slices"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/column"
	"github.com/queuebox/queuebox/storage/internal/core"
)

const (
	qImportPast      statement = "import_past"
	qImportCompleted statement = "import_completed"
)

// Import implements storage.Operator.
func (s *Store) Import(ctx context.Context, p storage.ImportParams) (out storage.EnqueueResult, err error) {
	messages := core.ToInsert(p.Messages)
	err = core.RetryLocked(ctx, core.LockTimeout, func(time.Duration) error {
		_, err := s.change(ctx, "import", TxEnqueue, func(c *session) (txAction, error) {
			b := c.newBatch(messages)
			b.noWait = true
			action, err := b.importAll(ctx, p)
			out = storage.EnqueueResult{Items: b.Items, Now: b.now}
			return action, err
		})
		return err
	})
	if err != nil {
		return storage.EnqueueResult{}, err
	}
	return out, nil
}

// importAll is the body of an Import transaction. It inserts the messages as pending ones, restores
// their attempt history, and then moves those that were imported in a final state.
func (b *batch) importAll(ctx context.Context, p storage.ImportParams) (txAction, error) {
	keys, err := b.session.lockNames(ctx, core.OrderingKeys(b.messages), waitLocked)
	if err != nil {
		return rollback, err
	}

	if err := b.plan(ctx, b.queuesStep()); err != nil {
		return rollback, err
	}
	if b.Reused || p.DryRun || len(b.New) == 0 {
		b.Items = b.Preview()
		return rollback, b.checkQueues(ctx)
	}

	if err := b.insertNew(ctx, keys.byName); err != nil {
		return rollback, err
	}
	if err := b.restorePast(ctx, p.Messages); err != nil {
		return rollback, err
	}
	if err := b.finishImported(ctx, p.Messages); err != nil {
		return rollback, err
	}

	if err := b.blockImported(ctx, p.Messages, keys); err != nil {
		return rollback, err
	}
	_, err = b.session.promote(ctx, keys)
	return commit, err
}

// restorePast writes the columns that an enqueue leaves empty.
func (b *batch) restorePast(ctx context.Context, imported []storage.Imported) error {
	var rows [][]any
	for _, i := range b.New {
		m := &imported[i]
		if !core.HasPast(m) {
			continue
		}

		var claimed, checkpoint any
		if !m.ClaimTime.IsZero() {
			claimed = jsonTime(m.ClaimTime)
		}
		if len(m.Checkpoint) > 0 {
			checkpoint = b.session.store.engine.Values.BytesText(m.Checkpoint)
		}

		rows = append(rows, []any{
			core.IDOf(b.Items[i].Ref.Position), m.Attempt, m.Limit(), m.LimitBase,
			m.WorkerID, claimed, nullText(m.LastError), m.ReasonCode,
			nullText(column.EncodeAttempts(m.FailedAttempts)), nullText(m.Progress), checkpoint,
		})
	}

	for _, part := range splitList(rows) {
		if err := b.session.execExpect(ctx, qImportPast, len(part), b.session.list(part)); err != nil {
			return err
		}
	}
	return nil
}

// finishImported moves the new messages that have a final state to their tables.
func (b *batch) finishImported(ctx context.Context, imported []storage.Imported) error {
	var (
		moves     []deadMove
		completed [][]any
		ids       []int64
	)
	for _, i := range b.New {
		m := &imported[i]
		ref := b.Items[i].Ref
		if m.State == storage.StateCompleted {
			b.session.noteEnd(ref.QueueID, b.ties[i], m.State)
			ids = append(ids, core.IDOf(ref.Position))
			completed = append(completed, []any{core.IDOf(ref.Position), resultText(m.Result)})
		} else if m.State != storage.StatePending {
			moves = append(moves, b.end(i, m.State, m.DeadReason))
		}
	}

	if err := b.session.moveToDead(ctx, b.now, moves); err != nil {
		return err
	}
	if len(ids) == 0 {
		return nil
	}

	for _, part := range splitList(completed) {
		err := b.session.execExpect(ctx, qImportCompleted, len(part), b.session.list(part), arg("now", b.session.store.engine.Values.Time(b.now)))
		if err != nil {
			return err
		}
	}
	return b.session.execExpect(ctx, qMessageDelete, len(ids), b.session.ids(ids))
}

// blockImported blocks the ordering keys of core.Blockers that are not blocked yet.
func (b *batch) blockImported(ctx context.Context, imported []storage.Imported, keys lockedKeys) error {
	heads := core.Map(core.Blockers(imported, b.New), func(i int) deadHead {
		key := core.Key{QueueID: imported[i].QueueID, Name: imported[i].OrderingKey}
		return deadHead{keyID: keys.byName[key], ref: b.Items[i].Ref}
	})

	states, err := b.session.readKeys(ctx, core.Map(heads, func(h deadHead) int64 { return h.keyID }))
	if err != nil {
		return err
	}

	blocked := map[int64]bool{}
	for _, k := range states {
		blocked[k.id] = k.blocked
	}
	return b.session.blockKeys(ctx, slices.DeleteFunc(heads, func(h deadHead) bool { return blocked[h.keyID] }))
}

// splitList divides rows into parts that each fit in one JSON list.
func splitList(rows [][]any) (parts [][][]any) {
	for len(rows) > 0 {
		n := rowsPerList(rows)
		parts = append(parts, rows[:n])
		rows = rows[n:]
	}
	return parts
}
