package broker

import (
	"context"
	"encoding/base64"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/dustin/go-humanize/english"

	"github.com/queuebox/queuebox/internal/costcache"
	"github.com/queuebox/queuebox/server/internal/store/gate"
	"github.com/queuebox/queuebox/storage"
)

// refusedCache holds the number of refused messages by queue name (E15). The map is shared and must
// not be modified.
type refusedCache = costcache.Cache[struct{}, map[string]int64]

func newRefusedCache(e *env) *refusedCache {
	load := func(ctx context.Context, _ struct{}) (counts map[string]int64, rows int64, err error) {
		call, cancel := e.statement(gate.With(ctx, gate.User{})) // all principals wait for this count
		defer cancel()
		counts, err = e.cfg.Store.CountRefused(call)
		for _, n := range counts {
			rows += n
		}
		return counts, rows, err
	}
	return &refusedCache{Load: load, MinTTL: time.Second / 2, Now: e.now, Recovered: e.recovered}
}

// RefusedCounts returns a recent count of the refused messages of each queue that has some and that
// the caller may observe. The queues need not exist.
func (in *Inspector) RefusedCounts(ctx context.Context, c Caller) (_ map[string]int64, err error) {
	defer wrapError(ctx, &err)
	if ctx, err = in.beginUnscoped(ctx, &c, actListRefused); err != nil {
		return nil, err
	}
	counts, err := in.refused.Get(ctx, struct{}{}, true)
	return in.permittedCounts(&c, counts), err
}

func (e *env) permittedCounts(c *Caller, counts map[string]int64) map[string]int64 {
	counts = maps.Clone(counts)
	maps.DeleteFunc(counts, func(queue string, _ int64) bool { return !e.permits(c, queue) })
	return counts
}

// RefusedList is a page of refused messages.
type RefusedList struct {
	// Messages is sorted by queue and then oldest first.
	Messages []storage.Incoming
	// NextToken is empty on the last page.
	NextToken string
	// Counts holds the number of messages on all pages, by queue. It is set only on the first page.
	Counts map[string]int64
}

// ListRefused returns a page of the messages that client transactions committed for a queue and
// that could not be added to it. The queue need not exist. If queue is empty, the list covers the
// queues that the caller may observe, among at most [storage.MaxRefusedQueues].
func (in *Inspector) ListRefused(ctx context.Context, c Caller, queue string, page Page) (list RefusedList, err error) {
	defer wrapError(ctx, &err)
	begin := in.begin
	if queue == "" {
		begin = in.beginUnscoped
	}
	if ctx, err = begin(ctx, &c, actListRefused); err != nil {
		return list, err
	}
	var v validator
	v.name("queue", queue)
	size, from := v.pageSize(page.Size), v.refusedToken(page.Token, queue)
	if err := v.err(); err != nil {
		return list, err
	}
	if queue != "" {
		if err := in.authorize(ctx, &c, queue); err != nil {
			return list, err
		}
	}
	counts := in.refused.Peek(struct{}{}).Value
	if page.Token == "" || counts == nil {
		if counts, err = in.refused.Reload(ctx, struct{}{}); err != nil {
			return list, err
		}
	}
	if queue == "" {
		counts = in.permittedCounts(&c, counts)
	} else {
		counts = map[string]int64{queue: counts[queue]}
	}
	call, cancel := in.statement(ctx)
	defer cancel()
	for _, name := range slices.Sorted(maps.Keys(counts)) {
		if name < from.Queue {
			continue
		}
		f := storage.IncomingFilter{Queue: name, Refused: true, Limit: size - len(list.Messages)}
		if name == from.Queue {
			f.After = from.After
		}
		rows, err := in.cfg.Store.ListIncoming(call, f)
		if err != nil {
			return RefusedList{}, err
		}
		counts[name] = max(counts[name], int64(len(rows))) // the counts cover a limited number of queues
		if list.Messages = append(list.Messages, rows...); len(rows) == f.Limit {
			list.NextToken = refusedToken(name, rows[len(rows)-1].Seq)
			break
		}
	}
	if page.Token == "" {
		list.Counts = counts
	}
	return list, nil
}

// ResolveRequest selects refused messages of one queue, which need not exist.
type ResolveRequest struct {
	Queue string
	// Exactly one of IdempotencyKey and All must be set.
	IdempotencyKey string
	All            bool
	// Discard deletes the messages instead of retrying them. It requires the admin role.
	Discard bool
	// PageToken is the token that the previous call returned, or empty for the first call.
	PageToken string
}

// ResolveRefused retries or discards up to 500 refused messages, oldest first, and returns their
// number. If nextToken is not empty, repeat the request with it. A retried message is refused again
// if the cause remains.
func (o *Operator) ResolveRefused(ctx context.Context, c Caller, r ResolveRequest) (count int, nextToken string, err error) {
	defer wrapError(ctx, &err)
	if ctx, err = o.begin(ctx, &c, actResolveRefused); err != nil {
		return 0, "", err
	}
	defer func() { o.audit(ctx, c, r.Queue, err, "all", r.All, "discard", r.Discard, "count", count) }()
	var v validator
	if r.Queue == "" {
		v.invalid("queue", "is required")
	}
	v.name("queue", r.Queue) // a message may have been refused because of whitespace in this name
	v.name("idempotency_key", r.IdempotencyKey)
	if r.All == (r.IdempotencyKey != "") {
		v.invalid("idempotency_key", "must be set, or else all, but not both")
	}
	from := v.refusedToken(r.PageToken, r.Queue)
	if err := v.err(); err != nil {
		return 0, "", err
	}
	needed := c
	if r.Discard {
		needed.action = actDiscardRefused
	}
	if err := o.authorize(ctx, &needed, r.Queue); err != nil {
		return 0, "", err
	}
	call, cancel := o.statement(ctx)
	defer cancel()
	res, err := o.cfg.Store.ResolveRefused(call, storage.RefusedParams{Discard: r.Discard, Rows: storage.IncomingFilter{
		Queue: r.Queue, Refused: true, IdempotencyKey: r.IdempotencyKey, After: from.After, Limit: bulkPageSize,
	}})
	if err != nil {
		return 0, "", err
	}
	if res.Count > 0 && !r.Discard {
		o.wakeIngest()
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

// refusedToken parses a page token into the fields Queue and After. If queue is not empty, the
// token must belong to that queue.
func (v *validator) refusedToken(token, queue string) (f storage.IncomingFilter) {
	if token == "" {
		return f
	}
	text, _ := base64.RawURLEncoding.DecodeString(token)
	seq, name, _ := strings.Cut(string(text), " ")
	f.Queue = name
	f.After, _ = strconv.ParseInt(seq, 10, 64)
	if token != refusedToken(name, f.After) || f.After <= 0 {
		v.malformed("page_token")
	} else if queue != "" && name != queue {
		v.invalid("page_token", "belongs to another queue")
	}
	return f
}

// findRefused sets d.refused if the queue, which need not exist, has refused messages.
func (in *Inspector) findRefused(ctx context.Context, d *diagnosis) error {
	call, cancel := in.statement(ctx)
	defer cancel()
	oldest, err := in.cfg.Store.ListIncoming(call, storage.IncomingFilter{Queue: d.queue.Name, Refused: true, Limit: 1})
	if err != nil || len(oldest) == 0 {
		return err
	}
	counts, err := in.refused.Reload(ctx, struct{}{})
	number := "at least 1 message" // the counts cover a limited number of queues
	if n := counts[d.queue.Name]; n > 0 {
		number = english.Plural(int(n), "message", "")
	}
	f := QueueFinding{Cause: CauseRefusedMessages, Problem: true, Command: d.command("refused retry --all")}
	advice := "Fix the cause and retry, or discard the messages."
	if d.queue.ID == 0 {
		f.Command, advice = d.command("queues create"), "Create the queue, which retries the messages, or discard them."
	}
	f.Description = fmt.Sprintf("The server refused %s from client transactions. The reason for the oldest is %q. %s", number, oldest[0].Refusal, advice)
	d.refused = f
	return err
}

// explainMissing explains a queue that does not exist. It fails unless the queue has refused
// messages or a disabled stage.
func (in *Inspector) explainMissing(ctx context.Context, queue string) (QueueExplanation, error) {
	d := diagnosis{queue: storage.Queue{Name: queue}}
	if err := in.findRefused(ctx, &d); err != nil {
		return QueueExplanation{}, err
	}
	remote, _ := in.remoteFaults.get(ctx, struct{}{}) // without them, the answer is that the queue is missing
	d.faults = in.currentFaults(&shared{faults: remote})[queue]
	if d.explainFaults(queue); d.refused.Problem {
		d.problems = append(d.problems, d.refused)
	}
	if !d.refused.Problem && !d.hasFault(CauseStageDisabled) { // a stage may be unable to create its queue
		return QueueExplanation{}, queueNotFound(queue)
	}
	x := QueueExplanation{Findings: d.problems}
	err := in.clock.fill(ctx, &x.Now)
	return x, err
}
