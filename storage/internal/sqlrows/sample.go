package sqlrows

import (
	"database/sql"
	"math"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// RowFunc receives a result row. It calls scan to copy the row's columns.
type RowFunc func(scan func(dest ...any) error) error

// Sampler implements storage.Inspector.SampleQueue with a backend's statements. Ready, Delayed and
// Keys run sample_ready, sample_delayed and sample_keys, and call f for every row.
// Delayed and Keys may postpone their statements until Now is called, to save round trips.
type Sampler struct {
	Ready         func(maxPriority int32, f RowFunc) error
	Delayed, Keys func(f RowFunc) error
	Now           func() (time.Time, error)
}

// Sample reads the first messages of each priority in claim order. It has no separate query for
// leased messages, because no index covers leases. A leased message keeps its place in claim order,
// so it is normally among the first messages.
func (s Sampler) Sample(p storage.SampleParams) (out storage.QueueSample, err error) {
	var messages []storage.SampledMessage
	add := func(scan func(...any) error) error {
		m, err := scanSampled(p.QueueID, scan)
		messages = append(messages, m)
		return err
	}

	for page, maxPriority := 1, int32(math.MaxInt32); ; page++ {
		before := len(messages)
		if err := s.Ready(maxPriority, add); err != nil {
			return out, err
		}
		if len(messages)-before < p.Rows {
			break
		}

		last := messages[len(messages)-1]
		out.MoreReady = true
		out.MoreLeased = out.MoreLeased || last.State != storage.StatePending || page == core.SamplePages
		if page == core.SamplePages || last.Priority == math.MinInt32 {
			break
		}
		maxPriority = last.Priority - 1
	}

	before, keys := len(messages), 0
	if p.Keys > 0 {
		if err := s.Delayed(add); err != nil {
			return out, err
		}
		if err := s.Keys(func(scan func(...any) error) error {
			keys++
			out.MoreKeys = keys == p.Keys
			return AddBlockedKey(&out.Keys, p.QueueID, scan)
		}); err != nil {
			return out, err
		}
	}

	// Read the clock last, so that a message enqueued during the call does not appear delayed.
	if out.Now, err = s.Now(); err != nil {
		return out, err
	}

	for _, m := range messages {
		core.AddSampled(&out, m)
	}
	if len(messages)-before == p.Rows && out.NextDelayed.ReadyTime.IsZero() {
		out.MoreReady = true
	}
	return out, nil
}

// scanSampled scans the columns of the sample_columns fragment.
func scanSampled(queueID int64, scan func(...any) error) (m storage.SampledMessage, err error) {
	var (
		created           time.Time
		claimed, leaseEnd sql.NullTime
		leaseMicros       sql.NullInt64
		worker            sql.NullString
	)
	err = scan(&m.Ref.Position, &created, &m.State, &m.Priority, &m.ReadyTime, &worker, &claimed, &leaseEnd, &leaseMicros)
	m.Ref.QueueID = queueID
	m.Ref.Created = created.UnixMicro()
	m.ReadyTime = m.ReadyTime.UTC()
	m.ClaimTime = claimed.Time.UTC()
	m.LeaseEnd = leaseEnd.Time.UTC()
	m.WorkerID = worker.String
	m.Lease = time.Duration(leaseMicros.Int64) * time.Microsecond
	return m, err
}

// AddBlockedKey scans a row of sample_keys. It adds that ordering key to keys if one of
// the key's messages is waiting behind another.
func AddBlockedKey(keys *[]storage.BlockedKey, queueID int64, scan func(...any) error) error {
	var (
		k                    storage.BlockedKey
		head, state          sql.NullInt64
		next, created, ready sql.NullTime
	)
	if err := scan(&k.Name, &next, &head, &created, &state, &ready); err != nil || !next.Valid {
		return err
	}
	if head.Valid {
		k.Head = storage.Ref{QueueID: queueID, Position: head.Int64, Created: created.Time.UnixMicro()}
		k.State = storage.State(state.Int64)
		k.ReadyTime = ready.Time.UTC()
	}
	k.NextReadyTime = next.Time.UTC()
	*keys = append(*keys, k)
	return nil
}
