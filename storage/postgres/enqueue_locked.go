package postgres

import (
	"context"
	"encoding/json"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/queuebox/queuebox/storage"
)

const (
	setNames  = `SELECT set_config('queuebox.names', $1, true)`
	getLocked = `SELECT current_setting('queuebox.locked')`
	// probeTimeout is the lock timeout for each ordering or idempotency key that findLocked tests.
	// It is PostgreSQL's minimum.
	probeTimeout = time.Millisecond
)

// findLocked marks a message as storage.EnqueueLocked if another transaction has locked its
// group, ordering key or idempotency key. It returns false if no key is locked or the check failed,
// and the caller then enqueues as usual.
func (s *Store) findLocked(ctx context.Context, messages []storage.NewMessage) (out storage.EnqueueResult, found bool) {
	type name struct {
		Ord      int    `json:"ord"`
		QueueID  int64  `json:"queue_id"`
		Name     string `json:"name"`
		Ordering bool   `json:"ordering"`
	}

	var names []name
	at := map[name]int{}
	users := [][]int{} // for each key, the indexes of the messages that use it
	add := func(i int, n name) {
		k, known := at[n]
		if !known {
			k = len(names)
			at[n] = k
			n.Ord = k
			names = append(names, n)
			users = append(users, nil)
		}
		users[k] = append(users[k], i)
	}

	for i := range messages {
		m := &messages[i]
		if m.IdempotencyKey != "" {
			add(i, name{QueueID: m.QueueID, Name: m.IdempotencyKey})
		}
		if m.OrderingKey != "" {
			add(i, name{QueueID: m.QueueID, Name: m.OrderingKey, Ordering: true})
		}
		if m.InGroup() {
			add(i, name{QueueID: m.QueueID, Name: storage.GroupPrefix + m.GroupKey, Ordering: true})
		}
	}
	if len(names) == 0 {
		return out, false
	}

	raw, err := json.Marshal(names)
	if err != nil {
		return out, false
	}

	var locked string
	steps := append(setLockTimeout(probeTimeout),
		step{sql: setNames, args: []any{string(raw)}},
		s.sql.FindLocked.exec(none{}),
		step{sql: getLocked, scan: scanOne(func(r pgx.Rows) error { return r.Scan(&locked) })},
		s.sql.Now.one(none{}, &out.Now))
	// Always roll back, because this transaction only tests for locks.
	err = s.transact(ctx, "enqueue: find locked keys", steps, func() ([]step, bool) { return nil, false })
	if err != nil {
		return out, false
	}

	out.Items = make([]storage.Enqueued, len(messages))
	for ord := range strings.SplitSeq(locked, ",") {
		k, err := strconv.Atoi(ord)
		if err != nil || k < 0 || k >= len(users) {
			continue // empty element after the trailing comma
		}
		for _, i := range users[k] {
			out.Items[i].Status = storage.EnqueueLocked
			found = true
		}
	}
	return out, found
}
