package postgres

import (
	"sync"

	"github.com/jackc/pgx/v5"

	"github.com/queuebox/queuebox/storage"
)

// queueSet is a concurrency-safe set of queue ids.
type queueSet struct{ ids sync.Map }

func (s *queueSet) has(id int64) bool { _, ok := s.ids.Load(id); return ok }

func (s *queueSet) set(id int64, in bool) {
	if in {
		s.ids.Store(id, true)
	} else {
		s.ids.Delete(id)
	}
}

// fastPath reports whether claim_ready.sql can serve the batch, which requires that no claim call
// has a claim id or a payload limit.
func (b *claimRequest) fastPath() bool {
	return len(b.claimIDs) == 0 && b.args[3] == int64(0)
}

// readyStep returns a step that runs claim_ready.sql. That statement also returns no rows when it
// does not apply, so an empty result does not mean that the queue is empty.
func (b *claimRequest) readyStep(p storage.ClaimParams, sql string, out *claimRows) step {
	a := b.args
	return step{
		sql: sql, args: []any{a[0], a[1], a[2], a[4], a[5], a[6], a[9], a[10], a[11], a[8], a[13], a[14]},
		scan: scanEach(
			func() { *out = claimRows{open: true} },
			func(r pgx.Rows) error {
				row := rawRow(r)
				if out.rows == nil {
					out.now, out.picked, out.next = row.time(0), row.int(1), row.time(2)
				}
				return out.add(b, p, &row, 3)
			},
		),
	}
}

// suitsFastPath reports whether messages were claimed and the faster claim_ready.sql would have
// claimed the same ones.
func (c *claimRows) suitsFastPath() bool {
	return len(c.rows) > 0 && c.due == 0 && c.picked == int64(len(c.rows))
}
