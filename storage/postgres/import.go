package postgres

import (
	"context"
	"slices"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/column"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// Import implements storage.Operator. Like deduplicate, it locks the keys in one round trip and
// inserts in the next. See core.ToInsert for the order of the steps.
func (s *Store) Import(ctx context.Context, p storage.ImportParams) (storage.EnqueueResult, error) {
	var plan idempotencyPlan
	messages := core.ToInsert(p.Messages)
	ordering := orderingKeys(messages)

	err := retryWithKeys(ctx, "import", len(ordering) > 0, 0, func(wait storage.LockWait) (again bool, err error) {
		var now time.Time
		reserved := s.reserve(messages)
		first := slices.Concat(s.beginWithKeys(ordering, wait), reserved.steps(wait, len(ordering) > 0), []step{s.sql.Now.one(none{}, &now)})

		_, err = s.change(ctx, "import", func(t *transaction) []step {
			return append(slices.Clip(first), after(func() []step {
				plan = planIdempotent(messages, reserved, now)
				if plan.again || plan.Reused || p.DryRun {
					return rollback()
				}
				if len(plan.New) == 0 {
					return s.confirmDuplicates()
				}

				steps := t.insertPlanned(messages, &plan, reserved, ordering, new([]insertedRow))
				steps = append(steps, s.restoreSteps(p.Messages, &plan)...)
				if len(ordering) > 0 {
					steps = append(steps, t.promote())
				}
				return append(steps, t.finishIf(len(ordering) > 0 || changesCounts(messages))...)
			}))
		})
		return plan.again, err
	})
	if err != nil {
		return storage.EnqueueResult{}, mapMissingQueue("import", err)
	}

	return storage.EnqueueResult{Items: plan.Items, Now: plan.now}, nil
}

// restoreSteps returns the steps that give the plan's new messages their past and their state.
func (s *Store) restoreSteps(imported []storage.Imported, plan *idempotencyPlan) (steps []step) {
	past := importPastArgs{QueueID: imported[0].QueueID}
	finish := importFinishArgs{QueueID: imported[0].QueueID}
	blockers := core.Blockers(imported, plan.New)
	for _, i := range plan.New {
		m := &imported[i]
		position := plan.Items[i].Ref.Position
		if core.HasPast(m) {
			past.add(position, m)
		}
		if m.State != storage.StatePending {
			finish.add(position, m, slices.Contains(blockers, i))
		}
	}

	if len(past.Positions) > 0 {
		steps = append(steps, s.sql.ImportPast.exec(past))
	}
	if len(finish.Positions) > 0 {
		steps = append(steps, s.sql.ImportFinish.exec(finish))
	}
	return steps
}

type importPastArgs struct {
	QueueID     int64
	Positions   []int64
	Attempts    []int32
	MaxAttempts []int32
	LimitBases  []int32
	WorkerIDs   []string
	ClaimTimes  []*time.Time
	LastErrors  []string
	ReasonCodes []string
	Histories   []string
	Progress    []string
	Checkpoints [][]byte
}

func (a *importPastArgs) add(position int64, m *storage.Imported) {
	a.Positions = append(a.Positions, position)
	a.Attempts = append(a.Attempts, m.Attempt)
	a.MaxAttempts = append(a.MaxAttempts, m.Limit())
	a.LimitBases = append(a.LimitBases, m.LimitBase)
	a.WorkerIDs = append(a.WorkerIDs, m.WorkerID)
	a.ClaimTimes = append(a.ClaimTimes, nullTime(m.ClaimTime))
	a.LastErrors = append(a.LastErrors, m.LastError)
	a.ReasonCodes = append(a.ReasonCodes, m.ReasonCode)
	a.Histories = append(a.Histories, column.EncodeAttempts(m.FailedAttempts))
	a.Progress = append(a.Progress, m.Progress)
	a.Checkpoints = append(a.Checkpoints, m.Checkpoint)
}

type importFinishArgs struct {
	QueueID     int64
	Positions   []int64
	States      []int16
	DeadReasons []int16
	Results     [][]byte
	Blocks      []bool
}

func (a *importFinishArgs) add(position int64, m *storage.Imported, blocks bool) {
	a.Positions = append(a.Positions, position)
	a.States = append(a.States, int16(m.State))
	a.DeadReasons = append(a.DeadReasons, int16(m.DeadReason))
	a.Results = append(a.Results, m.Result)
	a.Blocks = append(a.Blocks, blocks)
}
