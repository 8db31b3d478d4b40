package postgres

import (
	"context"
	"database/sql"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/column"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// pager returns the core.Pager with which Redrive, Reschedule and Purge process messages in
// batches.
func (s *Store) pager() core.Pager {
	return core.Pager{TxRows: 500, DryRunRows: 10_000, Now: s.Now, Scan: s.scanTable, Details: s.details}
}

type pickArgs struct {
	filterArgs
	After, Limit int64
}

// pickRow is a message that matches a filter, or else the last position scanned.
type pickRow struct {
	Matches, BlocksKey     bool
	Position, PayloadBytes int64
	OrderingKey            string
	CreateTime             time.Time
}

// scanTable implements core.Pager.Scan. The ID of each match is the message's position.
func (s *Store) scanTable(ctx context.Context, t core.Table, f storage.ListMessagesParams, after int64, limit int) (out core.Page, err error) {
	var pick *statement[pickArgs, pickRow]
	switch t {
	case core.Completed:
		pick = &s.sql.PickCompleted
	case core.Dead:
		pick = &s.sql.PickDead
	default:
		pick = &s.sql.PickPending
	}
	args := pickArgs{filterArgs: newFilterArgs(f), After: after, Limit: int64(limit)}
	reset := func() { out = core.Page{} }
	err = s.read(ctx, "scan messages", pick.each(args, reset, func(row *pickRow) error {
		ref := storage.Ref{QueueID: f.QueueID, Position: row.Position, Created: row.CreateTime.UnixMicro()}
		if !row.Matches {
			out.Last = row.Position
		} else if core.Requested(&f, ref) {
			out.Rows = append(out.Rows, core.Match{
				ID:          row.Position,
				CreateTime:  row.CreateTime,
				Bytes:       row.PayloadBytes,
				OrderingKey: row.OrderingKey,
				BlocksKey:   row.BlocksKey,
			})
		}
		return nil
	}))
	return out, err
}

type detailsArgs struct {
	QueueID   int64
	Positions []int64
}

type detailsRow struct {
	Position                          int64
	CreateTime, ReadyTime, ExpireTime time.Time
	Attributes                        sql.NullString
	DeadReason                        storage.DeadReason
	ReasonCode, LastError             string
}

// details implements core.Pager.Details.
func (s *Store) details(ctx context.Context, _ core.Table, queueID int64, positions []int64, visit func(int64, *storage.Message)) error {
	args := detailsArgs{QueueID: queueID, Positions: positions}
	return s.read(ctx, "read message details", s.sql.PickDetails.each(args, nil, func(row *detailsRow) error {
		attributes, _, err := column.Encoded{Attributes: row.Attributes}.Decode()
		visit(row.Position, &storage.Message{
			Ref:        storage.Ref{Position: row.Position},
			CreateTime: row.CreateTime,
			ReadyTime:  row.ReadyTime,
			ExpireTime: row.ExpireTime,
			Attributes: attributes,
			DeadReason: row.DeadReason,
			ReasonCode: row.ReasonCode,
			LastError:  row.LastError,
		})
		return err
	}))
}

// matchArgs holds the arguments of a statement that locks the messages at the filter's positions
// and rechecks the filter.
type matchArgs struct {
	filterArgs
	CreateTimes []time.Time
}

func newMatchArgs(f storage.ListMessagesParams, rows []core.Match) matchArgs {
	f.Refs = core.Map(rows, func(m core.Match) storage.Ref { return storage.Ref{Position: m.ID} })
	return matchArgs{filterArgs: newFilterArgs(f), CreateTimes: createTimes(rows)}
}

func createTimes(rows []core.Match) []time.Time {
	return core.Map(rows, func(m core.Match) time.Time { return m.CreateTime })
}

// keyedMatches returns the messages in rows that have ordering keys. It also returns those ordering
// keys as statement arguments. If blocking is true, it includes only dead messages that block their
// ordering keys.
func keyedMatches(queueID int64, rows []core.Match, blocking bool) (refs []storage.Ref, keys keyNamesArgs) {
	for _, m := range rows {
		ref := storage.Ref{QueueID: queueID, Position: m.ID}
		if core.Keyed(ref) && (m.BlocksKey || !blocking) {
			refs = append(refs, ref)
			keys.QueueIDs = append(keys.QueueIDs, queueID)
			keys.Names = append(keys.Names, m.OrderingKey)
		}
	}
	return refs, keys
}

// lockNames returns a step that locks the given ordering keys.
func (s *Store) lockNames(keys keyNamesArgs, skipLocked bool) step {
	if skipLocked {
		return s.sql.TryLockKeysByName.exec(keys)
	}
	return s.sql.LockKeysByName.exec(keys)
}

// lockKeysOf returns a step that locks the ordering keys of live messages.
func (s *Store) lockKeysOf(refs []storage.Ref, skipLocked bool) step {
	if skipLocked {
		return lockRefs(&s.sql.TryLockKeys, refs, 0)
	}
	return lockRefs(&s.sql.LockKeys, refs, 0)
}

// operatorKeyTimeout keeps lock waits in Redrive, Reschedule and Purge short. These operations lock
// many ordering keys. While they wait for one key, other transactions cannot use the keys that are
// already locked.
const operatorKeyTimeout = "SELECT set_config('lock_timeout', '100ms', true)"

// runWithKeyLocks locks the keys of refs, runs st and then chooses each key's claimable messages,
// all in one transaction. After a lock timeout, it retries once without the keys that other
// transactions have locked.
//
// ready receives the queues in which a message became claimable. *skipped is set if a locked
// message row prevented a change of a key's claimable message. Either pointer may be nil.
func (s *Store) runWithKeyLocks(ctx context.Context, op string, refs []storage.Ref, lock func(skipLocked bool) []step, ready *[]int64, skipped *bool, st step) error {
	steps := func(skipLocked bool) []step {
		all := append([]step{{sql: operatorKeyTimeout}}, lock(skipLocked)...)
		all = append(all, st, s.headsStep(ready, skipped))
		return append(all, s.admitIf(hasMember(refs...), ready)...)
	}
	err := s.write(ctx, op, steps(false)...)
	if hasCode(err, codeLockNotAvailable) {
		err = s.write(ctx, op, steps(true)...)
	}
	return err
}

// batchResult returns the result of a statement that was to change the given rows.
func batchResult(changed countRow, rows []core.Match) storage.BatchResult {
	return storage.BatchResult{Now: changed.Now, Count: changed.Count, Left: len(rows) - changed.Count}
}
