package sqlengine

import (
	"database/sql"
	"slices"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/column"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// liveScanner scans unfinished messages from rows that hold the columns of the message_columns SQL
// fragment followed by the payload. It reuses its scan targets, so a row allocates only its values.
type liveScanner struct {
	targets []any

	out storage.Claimed
	// state is the state stored in the last row. Unlike a message's State, it may be
	// storage.StateSettling.
	state                     storage.State
	id, negPriority           int64
	key                       sql.NullInt64
	outcome                   sql.NullInt16
	expire, leaseEnd, claimed sql.NullTime
	limitBase                 sql.NullInt32
	encoded                   column.Encoded
	orderingKey, lastError    sql.NullString
	group, progress           sql.NullString
}

// newLiveScanner returns a scanner that stores any columns after the payload in more.
func newLiveScanner(v Values, more ...any) *liveScanner {
	s := &liveScanner{}
	m := &s.out.Message
	s.targets = slices.Concat([]any{
		&s.id, &m.Ref.QueueID, &s.key, v.ScanToken((*[16]byte)(&s.out.Token)), &s.state, &s.outcome, &s.negPriority,
		&m.Attempt, &m.MaxAttempts, &m.PayloadBytes, &s.limitBase, &m.IdempotencyKey,
	}, column.Targets(&s.encoded), []any{
		&s.orderingKey, &s.group, &m.CreateTime, &m.ReadyTime, &s.expire, &s.leaseEnd, &s.lastError, &m.ReasonCode, &m.WorkerID, &s.claimed,
		&s.progress, &m.Checkpoint, &m.Payload,
	}, more)
	return s
}

// scanClaimed returns the message in the current row as a claim delivers it.
func (s *liveScanner) scanClaimed(rows Row) (storage.Claimed, error) {
	out, err := s.scan(rows)
	out.Message = core.WithPayload(out.Message, true)
	out.Message.Progress = ""
	return out, err
}

// scan returns the message in the current row.
func (s *liveScanner) scan(rows Row) (storage.Claimed, error) {
	if err := rows.Scan(s.targets...); err != nil {
		return storage.Claimed{}, err
	}

	out := s.out
	m := &out.Message
	m.Ref.Position = core.PositionOf(s.id, s.key.Valid || s.group.Valid || s.encoded.Flow.Valid)
	m.Ref.Created = m.CreateTime.UnixMicro()
	m.InheritsLimit = s.limitBase.Valid
	m.Priority = int32(-s.negPriority)
	m.OrderingKey = s.orderingKey.String
	setGroup(m, s.group)
	m.LastError = core.SanitizeText(s.lastError.String)
	m.ReasonCode = core.SanitizeText(m.ReasonCode)
	m.State = core.VisibleState(s.state, storage.Outcome(s.outcome.Int16))
	m.CreateTime = m.CreateTime.UTC()
	m.ReadyTime = m.ReadyTime.UTC()
	m.ExpireTime = utc(s.expire)
	m.ClaimTime = utc(s.claimed)
	m.Progress = s.progress.String

	if s.state == storage.StateProcessing {
		m.LeaseEnd = utc(s.leaseEnd)
	}

	err := s.encoded.DecodeInto(m)
	return out, err
}

// scanVisible scans a row of the message table as clients should see it. A message that a client
// transaction has settled appears settled, even before [Store.ApplyMarks] has processed the settlement
// (E12). The row holds the message_columns SQL fragment, the payload, the mark_columns fragment and
// the is_blocked fragment.
func (c *session) scanVisible(rows Row) (storage.Message, error) {
	var (
		reason                       sql.NullInt16
		settled                      sql.NullTime
		delay                        sql.NullInt64
		failure, reasonCode, history sql.NullString
		result                       []byte
		nextLimit                    int32
		blocked                      bool
	)

	live := newLiveScanner(c.store.engine.Values, &reason, &settled, &delay, &failure, &reasonCode, &result, &history, &nextLimit, &blocked)
	out, err := live.scan(rows)
	m := out.Message
	if m.State == storage.StatePending {
		m.MaxAttempts = nextLimit
	}
	m.Blocked = blocked
	m.FailedAttempts = column.DecodeAttempts(history.String)
	if err != nil {
		return m, err
	}
	if live.state != storage.StateSettling {
		return m, nil
	}

	m.DeadReason = storage.DeadReason(reason.Int16)
	m.Result = result
	if m.State == storage.StatePending {
		m.ReadyTime = utc(settled).Add(microseconds(delay.Int64))
	} else {
		m.FinishTime = utc(settled)
	}

	if m.State == storage.StateCompleted {
		m.Checkpoint = nil
		m.ReasonCode = core.VisibleCode(m.State, m.ReasonCode)
	} else {
		m.LastError = core.SanitizeText(failure.String)
		m.ReasonCode = core.SanitizeText(reasonCode.String)
	}
	return m, nil
}

// scanFinished scans a completed, dead or cancelled message. The row holds the columns of the
// finished_columns SQL fragment, followed by the state, dead reason, result and payload.
func scanFinished(rows Row) (storage.Message, error) {
	var (
		m                  storage.Message
		id                 int64
		expire, claimed    sql.NullTime
		limitBase          sql.NullInt32
		encoded            column.Encoded
		lastError, history sql.NullString
		group, progress    sql.NullString
	)
	err := rows.Scan(slices.Concat([]any{
		&id, &m.Ref.QueueID, &m.Priority, &m.Attempt, &m.MaxAttempts, &m.PayloadBytes, &limitBase, &m.IdempotencyKey,
	}, column.Targets(&encoded), []any{
		&m.OrderingKey, &group, &m.CreateTime, &m.ReadyTime, &expire, &m.FinishTime, &lastError,
		&m.ReasonCode, &m.WorkerID, &claimed, &history, &progress, &m.Checkpoint, &m.State, &m.DeadReason, &m.Result, &m.Payload,
	})...)
	if err != nil {
		return m, err
	}

	m.Ref.Position = core.PositionOf(id, m.OrderingKey != "" || group.Valid || encoded.Flow.Valid)
	m.Ref.Created = m.CreateTime.UnixMicro()
	m.InheritsLimit = limitBase.Valid
	setGroup(&m, group)
	m.LastError = core.SanitizeText(lastError.String)
	m.ReasonCode = core.VisibleCode(m.State, core.SanitizeText(m.ReasonCode))

	m.CreateTime = m.CreateTime.UTC()
	m.ReadyTime = m.ReadyTime.UTC()
	m.FinishTime = m.FinishTime.UTC()
	m.ExpireTime = utc(expire)
	m.ClaimTime = utc(claimed)
	m.FailedAttempts = column.DecodeAttempts(history.String)
	m.Progress = progress.String

	err = encoded.DecodeInto(&m)
	return m, err
}

// setGroup sets the group of m from its group_key column.
func setGroup(m *storage.Message, group sql.NullString) {
	m.GroupKey = group.String
	m.DefaultGroup = group.Valid && group.String == ""
}

func utc(t sql.NullTime) time.Time {
	if !t.Valid {
		return time.Time{}
	}
	return t.Time.UTC()
}

func microseconds(us int64) time.Duration { return time.Duration(us) * time.Microsecond }
