package sqlengine

import (
	"context"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/sqlrows"
)

const (
	qSampleReady   statement = "sample_ready"
	qSampleDelayed statement = "sample_delayed"
	qSampleKeys    statement = "sample_keys"
	qReportPut     statement = "report_put"
	qReportDelete  statement = "report_delete"
	qReportList    statement = "report_list"
)

// SampleQueue implements storage.Inspector.
func (s *Store) SampleQueue(ctx context.Context, p storage.SampleParams) (out storage.QueueSample, err error) {
	queue := arg("queue_id", p.QueueID)
	err = s.read(ctx, "sample queue", func(c *session) (err error) {
		out, err = sqlrows.Sampler{
			Ready: func(maxPriority int32, f sqlrows.RowFunc) error {
				params := args(queue, arg("neg_priority", -int64(maxPriority)), arg("limit", p.Rows))
				return c.each(ctx, qSampleReady, params, func(r Row) error { return f(r.Scan) })
			},
			Delayed: func(f sqlrows.RowFunc) error {
				return c.each(ctx, qSampleDelayed, args(queue, arg("limit", p.Rows)), func(r Row) error { return f(r.Scan) })
			},
			Keys: func(f sqlrows.RowFunc) error {
				return c.each(ctx, qSampleKeys, args(queue, arg("limit", p.Keys)), func(r Row) error { return f(r.Scan) })
			},
			Now: func() (time.Time, error) { return c.now(ctx) },
		}.Sample(p)
		return err
	})
	return out, err
}

// PutReport implements storage.Reports.
func (s *Store) PutReport(ctx context.Context, id int64, body []byte) error {
	return s.write(ctx, "put report", func(c *session) (_ txAction, err error) {
		if len(body) == 0 {
			_, err = c.exec(ctx, qReportDelete, arg("id", id))
		} else {
			_, err = c.exec(ctx, qReportPut, arg("id", id), arg("body", s.engine.Values.Bytes(body)))
		}
		return commit, err
	})
}

// ListReports implements storage.Reports.
func (s *Store) ListReports(ctx context.Context, maxID int64) (reports []storage.Report, err error) {
	err = s.read(ctx, "list reports", func(c *session) error {
		reports = nil
		return c.each(ctx, qReportList, args(arg("last", maxID)), func(r Row) error {
			var (
				report       storage.Report
				written, now time.Time
			)
			err := r.Scan(&report.ID, &report.Body, &written, &now)
			report.Age = now.Sub(written)
			reports = append(reports, report)
			return err
		})
	})
	return reports, err
}
