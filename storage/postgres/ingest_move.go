package postgres

import (
	"context"
	"slices"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/column"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// A disposition tells the statement "ingest" what to do with a row.
const (
	dispositionInsert    int16 = 1
	dispositionDuplicate int16 = 2
	dispositionReused    int16 = 3
	dispositionReplaced  int16 = 4
)

// ingestion is one run of the transaction of MoveIncoming.
type ingestion struct {
	*transaction

	// rows holds the rows that are still waiting. For each, messages has its queue, keys, options and
	// content hash, and flows its new flow.
	rows     []storage.Incoming
	messages []storage.NewMessage
	flows    []storage.Flow

	positions    []int64
	dispositions []int16
	result       storage.IngestResult
	// again reports a rollback because an idempotency key was deleted concurrently.
	again bool
}

// moveOnce runs one transaction of MoveIncoming. It locks the ordering keys and then the incoming
// rows, allocates message positions, locks the idempotency keys and inserts the messages.
func (s *Store) moveOnce(ctx context.Context, batch []storage.Incoming) (res storage.IngestResult, again bool, err error) {
	var in ingestion
	t, err := s.change(ctx, "ingest", func(t *transaction) []step {
		in = ingestion{transaction: t}
		return in.lock(batch)
	})
	if err != nil {
		return res, in.again, err
	}
	if in.again {
		return res, true, nil
	}

	for i, position := range in.positions {
		if status := t.refused[position]; status != 0 {
			return res, false, core.RefusalReason(status)
		}
		if r, ok := t.replacers[position]; ok {
			in.result.Ready = core.AddReady(in.result.Ready, r.readyTime, in.rows[i].QueueID)
			in.result.ReplacedQueues = core.AddReplaced(in.result.ReplacedQueues, in.rows[i].QueueID, r.replaced)
		}
	}

	in.result.Ready = core.AddReady(in.result.Ready, in.result.Now, t.ready...)
	return in.result, false, nil
}

type ingestLockRow struct {
	Ord          int
	ContentHash  []byte
	Flow         string
	DefaultGroup bool
}

// lock returns the first steps, which lock the ordering keys of a batch and then its rows.
func (in *ingestion) lock(batch []storage.Incoming) []step {
	all := core.Map(batch, messageOf)
	lock := in.sql.IngestLock.each(incomingIDs(batch), nil, func(row *ingestLockRow) error {
		options := storage.DecodeFlow(row.Flow)
		m := all[row.Ord-1]
		m.DefaultGroup = row.DefaultGroup
		m.SetOptions(options)
		copy(m.ContentHash[:], row.ContentHash)
		flow := m.Flow()
		flow.ReplacedBy = options.ReplacedBy

		in.rows = append(in.rows, batch[row.Ord-1])
		in.messages = append(in.messages, m)
		in.flows = append(in.flows, flow)
		return nil
	})

	return append(in.beginWithKeys(orderingKeys(all), clientKeyTimeout), lock.andThen(in.reserveKeys))
}

// ordered reports whether the rows have ordering keys. Either all of them do, or none.
func (in *ingestion) ordered() bool { return in.rows[0].OrderingKey != "" }

// reserveKeys returns the steps that reserve the idempotency keys and then store the rows. While it
// holds ordering keys, it waits only briefly, because other transactions may need them (E6).
func (in *ingestion) reserveKeys() []step {
	if len(in.rows) == 0 {
		return rollback()
	}

	reserved := in.reserve(in.messages)
	insert := reserved.insert.andThen(func() []step {
		if reserved.allNew {
			return in.store(reserved)
		}
		return append(reserved.lookup, after(func() []step { return in.store(reserved) }))
	})

	if in.ordered() {
		return append(setLockTimeout(briefLockTimeout), insert)
	}
	return []step{insert}
}

type ingestArgs struct {
	rowIDsArgs
	Positions    []int64
	Dispositions []int16
	QueueIDs     []int64
	Flows        []*string
	memberArgs
}

// ingestRow holds the earliest ready time of the messages that "ingest" added to a queue.
type ingestRow struct {
	Now, ReadyTime time.Time
	QueueID        int64 // 0 if it added none
}

// store returns the steps that turn the rows into messages.
func (in *ingestion) store(reserved *reservation) []step {
	plan := planIdempotent(in.messages, reserved, time.Time{}) // the time is unused; each row has its own create time
	if plan.again {
		in.again = true
		return rollback()
	}

	in.positions = reserved.positions
	in.decide(&plan)
	args := ingestArgs{
		rowIDsArgs:   incomingIDs(in.rows),
		Positions:    in.positions,
		Dispositions: in.dispositions,
		QueueIDs:     core.Map(in.rows, func(r storage.Incoming) int64 { return r.QueueID }),
		memberArgs:   newMemberArgs(in.messages),
	}
	for i, flow := range in.flows {
		args.Flows = setText(args.Flows, i, len(in.flows), column.EncodeFlow(flow))
	}

	ingest := in.sql.Ingest.each(args, nil, func(row *ingestRow) error {
		in.result.Now = row.Now
		if row.QueueID != 0 {
			in.result.Ready = append(in.result.Ready, storage.QueueReady{QueueID: row.QueueID, ReadyTime: row.ReadyTime})
		}
		return nil
	})

	var steps []step
	if in.ordered() {
		steps = setLockTimeout(clientKeyTimeout)
	}
	steps = append(steps, in.reassignKeys(&plan)...)
	steps = append(steps, in.blockQueueDeletion(args.QueueIDs), ingest.onScanned(in.note))
	steps = append(steps, in.cancelInheritedRows()...)

	if in.ordered() {
		steps = slices.Concat(steps, in.replace(), []step{in.promote()})
	}
	return append(steps, in.finishIf(in.ordered() || changesCounts(in.messages))...)
}

// decide chooses the disposition of each row, and counts the rows in the result.
func (in *ingestion) decide(plan *idempotencyPlan) {
	in.dispositions = slices.Repeat([]int16{dispositionDuplicate}, len(in.rows))
	for _, i := range plan.New {
		in.dispositions[i] = dispositionInsert
	}

	res := &in.result
	for i, r := range in.rows {
		d := &in.dispositions[i]
		if plan.Items[i].Status == storage.EnqueueKeyReused {
			*d = dispositionReused
		}
		if *d != dispositionDuplicate && in.flows[i].ReplacedBy != (storage.Ref{}) {
			*d = dispositionReplaced
		}

		switch *d {
		case dispositionDuplicate:
			res.Duplicates++
			res.DuplicateQueues = append(res.DuplicateQueues, r.QueueID)
		case dispositionReused:
			res.Reused++
			res.ReusedQueues = append(res.ReusedQueues, r.QueueID)
		default:
			res.Inserted++
			res.InsertedQueues = append(res.InsertedQueues, r.QueueID)
		}
	}
}

// note records what has become of the rows.
func (in *ingestion) note() {
	for i, d := range in.dispositions {
		m := &in.messages[i]
		switch d {
		case dispositionDuplicate:
			in.batches.Drop(m.Batch)
		case dispositionReplaced: // it is finished, and has no batch
		case dispositionReused:
			in.noteNew(m, in.positions[i], in.result.Now)
			in.batches.End(m.QueueID, in.flows[i], storage.StateDead)
		default:
			in.noteNew(m, in.positions[i], in.result.Now)
		}
	}
}

// cancelInheritedRows returns the steps that cancel the inserted rows that inherit a cancelled
// batch.
func (in *ingestion) cancelInheritedRows() []step {
	var refs refsArgs
	for i, d := range in.dispositions {
		if d == dispositionInsert && in.inheritsCancellation(&in.messages[i]) {
			refs.add(in.messages[i].QueueID, in.positions[i])
		}
	}
	if len(refs.Positions) == 0 {
		return nil
	}
	return []step{in.sql.ReplaceCancel.exec(refs), in.promote()}
}

// replace returns the steps with which the inserted rows supersede older versions.
func (in *ingestion) replace() []step {
	var (
		messages        []storage.NewMessage
		positions, seqs []int64
	)
	for i, d := range in.dispositions {
		if d == dispositionInsert && in.messages[i].ReplacePending {
			messages = append(messages, in.messages[i])
			positions = append(positions, in.positions[i])
			seqs = append(seqs, in.rows[i].Seq)
		}
	}
	return in.replaceOlder(messages, positions, seqs)
}
