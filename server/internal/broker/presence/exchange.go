package presence

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/queuebox/queuebox/internal/retry"
	"github.com/queuebox/queuebox/storage"
)

const (
	// Interval is how often a replica must call Exchange.Publish.
	Interval = time.Second
	// firstWait is how long Collect waits for the other replicas to write their first reports.
	firstWait = 2 * Interval
	// staleAfter is the age after which Collect ignores the workers in a replica's report.
	staleAfter = 5 * Interval
	// requestTTL is how long a request for reports lasts. Collect extends a request that is older
	// than extendAfter.
	requestTTL, extendAfter = time.Minute, 20 * time.Second
	// requestTimeout limits the database writes with which Collect requests reports. If they time
	// out, Collect still returns a result, with a warning.
	requestTimeout = 5 * time.Second
	// maxReportBytes limits the encoded size of the list of workers in one report.
	maxReportBytes = 1_000_000
	// maxReports limits the number of reports that Collect reads.
	maxReports = 10_000
	// recordKind is the kind of the shared records that hold the reports.
	recordKind = "workers"
)

// A replica asks the others for reports by writing the row named requestID. The row's body is
// requestNew if reporting has just started, so readers must wait for the first reports. It is
// requestExtended if the replicas were already reporting.
const (
	requestID                   = "ask" // sorts before the names of the reports
	requestNew, requestExtended = "new", "extended"
)

// report lists the workers of one replica. The replica stores it as JSON in a database row.
type report struct {
	Replica    string     `json:"replica"`
	Incomplete bool       `json:"incomplete,omitempty"`
	Workers    []Activity `json:"workers"`
}

// Exchange lets replicas see each other's workers. Each replica writes the contents of its Table to
// a database row, called a report, which the other replicas read. A replica does so only while some
// replica is requesting reports, so that waiting workers normally cause no writes.
type Exchange struct {
	*Table

	store     storage.Records
	id        string
	replica   string
	published bool // reports were requested at the last Publish, so this replica may have a row
}

// NewExchange returns an Exchange with an empty Table. The replica name need not be unique.
func NewExchange(store storage.Records, replica string, now func() time.Time) *Exchange {
	return &Exchange{Table: NewTable(now), store: store, id: "replica/" + rand.Text(), replica: replica}
}

// Publish removes idle workers from the table. It then writes this replica's report if any replica
// has requested reports. If no workers remain, Publish deletes the previous report and makes no
// more queries until a worker appears. Calls must not overlap.
func (x *Exchange) Publish(ctx context.Context) error {
	if x.expire() == 0 {
		if !x.published {
			return nil
		}
		x.published = false
		return x.put(ctx, x.id, nil)
	}

	rows, err := x.store.GetRecords(ctx, recordKind, []string{requestID})
	if err != nil {
		return err
	}
	x.published = requested(rows)
	if !x.published {
		return nil
	}

	body, err := x.encode()
	if err != nil {
		return err
	}
	return x.put(ctx, x.id, body)
}

func (x *Exchange) put(ctx context.Context, name string, body []byte) error {
	return x.store.PutRecord(ctx, storage.PutRecordParams{Kind: recordKind, Name: name, Body: body, IfVersion: storage.AnyVersion})
}

// requested returns true if the first of rows is an unexpired request for worker reports. It uses
// the absolute value of the row's age, because the age can be negative after the database clock has
// been set back.
func requested(rows []storage.Record) bool {
	return len(rows) > 0 && rows[0].Name == requestID && rows[0].Age.Abs() < requestTTL
}

// encode returns this replica's report as JSON, with the list of workers truncated to
// maxReportBytes. To keep a client with many worker ids from crowding out other clients, encode
// first orders the list round-robin by principal and, within each principal, by queue.
func (x *Exchange) encode() ([]byte, error) {
	r := report{Replica: x.replica}
	r.Workers, r.Incomplete = x.list("")
	r.Workers = interleave(r.Workers, func(a *Activity) string { return a.Queue })
	r.Workers = interleave(r.Workers, func(a *Activity) string { return a.Principal })

	size := 0
	for i := range r.Workers {
		text, err := json.Marshal(&r.Workers[i])
		if err != nil {
			return nil, err
		}
		size += len(text) + 1
		if size > maxReportBytes {
			r.Workers = r.Workers[:i]
			r.Incomplete = true
			break
		}
	}

	return json.Marshal(r)
}

// interleave returns the first element of every group, then the second of every group, and so on.
func interleave(list []Activity, group func(*Activity) string) []Activity {
	var rounds [][]Activity
	next := map[string]int{}
	for i := range list {
		g := group(&list[i])
		if next[g] == len(rounds) {
			rounds = append(rounds, nil)
		}
		rounds[next[g]] = append(rounds[next[g]], list[i])
		next[g]++
	}
	return slices.Concat(rounds...)
}

// View holds worker activity by queue name, and the reasons why it may be incomplete.
type View struct {
	Queues   map[string][]Activity
	Warnings []string
}

func (v *View) warn(format string, args ...any) {
	v.Warnings = append(v.Warnings, fmt.Sprintf(format, args...))
}

func (v *View) add(r report, age time.Duration) {
	for _, a := range r.Workers {
		a.Replica = r.Replica
		a.Idle += age
		v.Queues[a.Queue] = append(v.Queues[a.Queue], a)
	}
	if r.Incomplete {
		v.warn("replica %s has too many workers to list them all", r.Replica)
	}
}

// Collect returns the workers of the other replicas. If those replicas are not writing reports yet,
// Collect requests reports and waits up to firstWait before reading them.
func (x *Exchange) Collect(ctx context.Context) (View, error) {
	v := View{Queues: map[string][]Activity{}}
	rows, err := x.store.ListRecords(ctx, storage.RecordRange{Kind: recordKind}, maxReports)
	if err != nil {
		return v, err
	}

	switch wait, err := x.request(ctx, rows); {
	case errors.Is(err, storage.ErrReadOnly):
		v.warn("the workers of other replicas may be missing, because the database is read-only")
	case err != nil:
		v.warn("the workers of other replicas may be missing, because a database write failed; run queuebox-server doctor")
	case wait > 0:
		if err := retry.Sleep(ctx, wait); err != nil {
			return v, err
		}
		if rows, err = x.store.ListRecords(ctx, storage.RecordRange{Kind: recordKind}, maxReports); err != nil {
			return v, err
		}
	}

	for _, row := range rows {
		var r report
		switch age := row.Age.Abs(); {
		case row.Name == requestID || row.Name == x.id || age > Linger:
		case json.Unmarshal(row.Body, &r) != nil:
			v.warn("the report of a replica is unreadable, so its workers are missing")
		case age > staleAfter:
			v.warn("replica %s stopped reporting; if it is still running, its workers are missing", r.Replica)
		default:
			v.add(r, age)
		}
	}
	return v, nil
}

// request asks the replicas to start or continue reporting, and returns how long to wait for their
// reports. Whenever it writes the request row, it also deletes outdated reports.
func (x *Exchange) request(ctx context.Context, rows []storage.Record) (wait time.Duration, err error) {
	body := requestNew
	wait = firstWait
	switch {
	case !requested(rows):
	case rows[0].Age.Abs() >= extendAfter:
		body = requestExtended
		wait = 0
	case string(rows[0].Body) == requestNew:
		return firstWait - rows[0].Age.Abs(), nil
	default:
		return 0, nil
	}

	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	for _, row := range rows {
		if row.Name != requestID && row.Age.Abs() > requestTTL {
			if err := x.put(ctx, row.Name, nil); err != nil {
				return 0, err
			}
		}
	}

	return wait, x.put(ctx, requestID, []byte(body))
}

// WithLocal returns a copy of remote with this replica's workers added. If queue is not empty, the
// copy has only that queue.
func (x *Exchange) WithLocal(remote View, queue string) View {
	v := View{Queues: map[string][]Activity{}, Warnings: slices.Clone(remote.Warnings)}
	for name, list := range remote.Queues {
		if queue == "" || name == queue {
			v.Queues[name] = slices.Clone(list)
		}
	}

	r := report{Replica: x.replica}
	r.Workers, r.Incomplete = x.list(queue)
	v.add(r, 0)
	return v
}
