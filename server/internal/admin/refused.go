package admin

import (
	"context"
	"encoding/base64"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/storage"
)

// refusedPage is the number of refused messages that one call retries or discards.
const refusedPage = 500

// RefusedCounts returns a recent count of the refused messages of each queue that has some and that
// the caller may observe. The queues need not exist.
func (a *Admin) RefusedCounts(ctx context.Context, c access.Caller) (_ map[string]int64, err error) {
	defer api.WrapError(ctx, &err)
	if ctx, err = a.access.BeginUnscoped(ctx, &c, access.ActListRefused); err != nil {
		return nil, err
	}
	counts, err := a.catalog.Refused.Get(ctx, struct{}{}, true)
	return a.access.PermittedCounts(&c, counts), err
}

// RefusedList is a page of refused messages.
type RefusedList struct {
	// Messages is sorted by queue and then oldest first.
	Messages []storage.Incoming
	// NextToken is empty on the last page.
	NextToken string
	// Counts holds the number of messages on all pages, by queue. It is set only on the first page.
	Counts map[string]int64
	// AwaitingIngestion reports that the named queue has rows that are neither ingested nor refused. It
	// is set only on the first page.
	AwaitingIngestion bool
}

// ListRefused returns a page of the messages that client transactions committed for a queue and
// that could not be added to it. The queue need not exist. If queue is empty, the list covers the
// queues that the caller may observe, among at most [storage.MaxRefusedQueues].
func (a *Admin) ListRefused(ctx context.Context, c access.Caller, queue string, page api.Page) (list RefusedList, err error) {
	defer api.WrapError(ctx, &err)
	begin := a.access.Begin
	if queue == "" {
		begin = a.access.BeginUnscoped
	}
	if ctx, err = begin(ctx, &c, access.ActListRefused); err != nil {
		return list, err
	}

	var v api.Validator
	v.Name("queue", queue)
	size := v.PageSize(page.Size)
	from := parseRefusedToken(&v, "page_token", page.Token, queue)
	if err := v.Err(); err != nil {
		return list, err
	}

	if queue != "" {
		if err := a.access.Authorize(ctx, &c, queue); err != nil {
			return list, err
		}
	}

	if queue != "" && page.Token == "" {
		// Look before counting, so that a row that is refused in between is not missed by both.
		if list.AwaitingIngestion, err = a.awaitsIngestion(ctx, queue); err != nil {
			return list, err
		}
	}

	counts := a.catalog.Refused.Peek(struct{}{}).Value
	if page.Token == "" || counts == nil {
		if counts, err = a.catalog.Refused.Reload(ctx, struct{}{}); err != nil {
			return list, err
		}
	}
	if queue == "" {
		counts = a.access.PermittedCounts(&c, counts)
	} else {
		counts = map[string]int64{queue: counts[queue]}
	}

	call, cancel := a.db.Statement(ctx)
	defer cancel()
	for _, name := range slices.Sorted(maps.Keys(counts)) {
		if name < from.Queue {
			continue
		}

		f := storage.IncomingFilter{Queue: name, Refused: true, Limit: size - len(list.Messages)}
		if name == from.Queue {
			f.After = from.After
		}
		rows, err := a.db.ListIncoming(call, f)
		if err != nil {
			return RefusedList{}, err
		}

		counts[name] = max(counts[name], int64(len(rows))) // the counts cover a limited number of queues
		list.Messages = append(list.Messages, rows...)
		if len(rows) == f.Limit {
			list.NextToken = refusedToken(name, rows[len(rows)-1].Seq)
			break
		}
	}

	if page.Token == "" {
		list.Counts = counts
	}
	return list, nil
}

func (a *Admin) awaitsIngestion(ctx context.Context, queue string) (bool, error) {
	call, cancel := a.db.Statement(ctx)
	defer cancel()
	rows, err := a.db.ListIncoming(call, storage.IncomingFilter{Queue: queue, Limit: 1})
	return len(rows) > 0, err
}

// ResolveRequest selects refused messages of one queue, which need not exist.
type ResolveRequest struct {
	Queue string
	// Exactly one of IdempotencyKey and All must be set.
	IdempotencyKey string
	All            bool
	// Discard deletes the messages instead of retrying them. It requires the admin role.
	Discard bool
	// ResumeToken is the token that the previous call returned, or empty for the first call.
	ResumeToken string
}

// ResolveRefused retries or discards up to 500 refused messages, oldest first, and returns their
// number. If nextToken is not empty, repeat the request with it. A retried message is refused again
// if the cause remains.
func (a *Admin) ResolveRefused(ctx context.Context, c access.Caller, r ResolveRequest) (count int, nextToken string, err error) {
	defer api.WrapError(ctx, &err)
	action := access.ActRetryRefused
	if r.Discard {
		action = access.ActDiscardRefused
	}
	if ctx, err = a.access.Begin(ctx, &c, action); err != nil {
		return 0, "", err
	}
	defer func() { a.access.Audit(ctx, c, r.Queue, err, "all", r.All, "count", count) }()

	var v api.Validator
	if r.Queue == "" {
		v.Invalid("queue", "is required")
	}
	v.Name("queue", r.Queue) // a message may have been refused because of whitespace in this name
	v.Name("idempotency_key", r.IdempotencyKey)
	if r.All == (r.IdempotencyKey != "") {
		v.Invalid("idempotency_key", "must be set, or else all, but not both")
	}
	from := parseRefusedToken(&v, "resume_token", r.ResumeToken, r.Queue)
	if err := v.Err(); err != nil {
		return 0, "", err
	}

	if err := a.access.Authorize(ctx, &c, r.Queue); err != nil {
		return 0, "", err
	}

	call, cancel := a.db.Statement(ctx)
	defer cancel()
	res, err := a.db.ResolveRefused(call, storage.RefusedParams{Discard: r.Discard, Rows: storage.IncomingFilter{
		Queue: r.Queue, Refused: true, IdempotencyKey: r.IdempotencyKey, After: from.After, Limit: refusedPage,
	}})
	if err != nil {
		return 0, "", err
	}

	if res.Count > 0 && !r.Discard {
		a.wakeIngest()
	}
	if res.Next != 0 {
		nextToken = refusedToken(r.Queue, res.Next)
	}
	return res.Count, nextToken, nil
}

// refusedToken returns the page token that continues after a row of the named queue.
func refusedToken(queue string, seq int64) string {
	return base64.RawURLEncoding.EncodeToString(fmt.Appendf(nil, "%d %s", seq, queue))
}

// parseRefusedToken parses the token in a request's field into Queue and After. If queue is not
// empty, the token must belong to that queue.
func parseRefusedToken(v *api.Validator, field, token, queue string) (f storage.IncomingFilter) {
	if token == "" {
		return f
	}
	text, _ := base64.RawURLEncoding.DecodeString(token)
	seq, name, _ := strings.Cut(string(text), " ")
	f.Queue = name
	f.After, _ = strconv.ParseInt(seq, 10, 64)
	if token != refusedToken(name, f.After) || f.After <= 0 {
		v.Malformed(field)
	} else if queue != "" && name != queue {
		v.Invalid(field, "belongs to another queue")
	}
	return f
}
