package admin

import (
	"context"
	"time"

	"github.com/queuebox/queuebox/internal/wireid"
	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/storage"
)

const (
	// maxPayloadPage is the maximum number of messages that ListMessages returns with payloads.
	maxPayloadPage = 50
	// searchTime is how long ListMessages searches before it returns a short page.
	searchTime = 5 * time.Second
)

// GetRequest selects one message.
type GetRequest struct {
	api.Target
	// IncludePayload returns the payload, and requires the admin role. Without it, an admin still
	// receives the result and the checkpoint.
	IncludePayload bool
	// OmitResult omits those too, unless IncludePayload is set. A caller that would not use them sets
	// it, because the audit log records each one returned.
	OmitResult bool
}

// GetMessage returns a message, including a finished one that has not been deleted yet, or fails
// with [api.ReasonMessageNotFound].
func (a *Admin) GetMessage(ctx context.Context, c access.Caller, r GetRequest) (m storage.Message, err error) {
	defer api.WrapError(ctx, &err)
	if ctx, err = a.access.Begin(ctx, &c, access.ReadAction(access.ActGetMessage, r.IncludePayload)); err != nil {
		return m, err
	}
	defer func() { a.access.AuditRead(ctx, c, r.Queue, access.HasContent(m), err, "message_id", r.MessageID) }()
	ref, err := a.broker.Resolve(ctx, c, r.Target)
	if err != nil {
		return m, err
	}
	r.MessageID = wireid.Message(ref) // for the audit record
	call, cancel := a.db.Statement(ctx)
	defer cancel()
	if m, err = a.db.GetMessage(call, ref, r.IncludePayload); err != nil {
		return m, err
	}
	a.access.Redact(c, r.Queue, &m)
	if r.OmitResult && !r.IncludePayload {
		api.OmitContent(&m)
	}
	now, err := a.db.Now(call)
	m.Status = m.StatusAt(now)
	return m, err
}

// ListRequest selects a page of one queue's messages.
type ListRequest struct {
	Queue  string
	Filter api.Filter
	Page   api.Page
	// IncludePayload returns the messages with their payloads, results and checkpoints. It caps the
	// page size at 50.
	IncludePayload bool
	// IncludePreview returns the start of each payload, if the caller may read payloads.
	IncludePreview bool
}

// ListMessages returns a page of messages, newest first. A search stops after a few seconds, so any
// page may have fewer messages than requested. The last page is the one whose nextToken is empty.
func (a *Admin) ListMessages(ctx context.Context, c access.Caller, r ListRequest) (ms []storage.Message, nextToken string, err error) {
	defer api.WrapError(ctx, &err)
	if ctx, err = a.access.Begin(ctx, &c, access.ReadAction(access.ActListMessages, r.IncludePayload || r.Filter.ReadsPayloads())); err != nil {
		return nil, "", err
	}
	defer func() {
		a.access.AuditRead(ctx, c, r.Queue, access.HasContent(ms...), err, "filter", access.AuditedFilter(r.Filter), "count", len(ms))
	}()

	var v api.Validator
	v.Queue("queue", r.Queue)
	size := v.PageSize(r.Page.Size)
	if r.IncludePayload {
		size = min(size, maxPayloadPage)
	}
	p, refs := v.Filter(r.Filter)
	var before storage.Ref
	if r.Page.Token != "" {
		before = v.MessageID("page_token", r.Page.Token)
	}
	if err := v.Err(); err != nil {
		return nil, "", err
	}

	q, err := a.catalog.For(c).Queue(ctx, r.Queue)
	if err != nil {
		return nil, "", err
	}
	if r.Page.Token != "" && !api.InQueue(q, before) {
		return nil, "", api.InvalidField(api.ReasonInvalidArgument, "page_token", "belongs to another queue")
	}
	if !api.Restrict(&p, q, refs) {
		return nil, "", nil
	}

	p.Payload = r.IncludePayload
	p.Preview = r.IncludePreview && a.access.MayRead(c, q.Name)
	p.Limit = size
	p.Before = before.Position
	res, err := a.fillPage(ctx, q.Name, p)
	if err != nil {
		return nil, "", err
	}

	for i := range res.Messages {
		a.access.Redact(c, q.Name, &res.Messages[i])
	}
	if res.Next != 0 {
		nextToken = wireid.Message(storage.Ref{QueueID: q.ID, Position: res.Next})
	}
	return res.Messages, nextToken, nil
}

// fillPage lists messages, in bounded steps, until the page or the response is full or searchTime
// has passed.
func (a *Admin) fillPage(ctx context.Context, queue string, p storage.ListMessagesParams) (page storage.ListMessagesResult, _ error) {
	deadline := deadlineWithin(ctx, a.now(), searchTime)
	room := api.MaxResponseBytes(a.cfg.MaxPayloadBytes)
	p.Bounded = true
	for {
		part, err := a.list(ctx, p)
		if err != nil {
			return page, err
		}
		for i := range part.Messages {
			room -= messageBytes(queue, &part.Messages[i])
			if room < 0 && len(page.Messages) > 0 {
				page.Next = page.Messages[len(page.Messages)-1].Ref.Position
				return page, nil
			}
			page.Messages = append(page.Messages, part.Messages[i])
		}
		page.Next = part.Next
		p.Before = part.Next
		p.Limit -= len(part.Messages)
		if part.Next == 0 || p.Limit == 0 || !a.now().Before(deadline) || a.broker.Draining() {
			return page, nil
		}
		if ctx.Err() != nil {
			return page, ctx.Err()
		}
	}
}

// messageBytes returns an upper bound on the encoded size of a stored message.
func messageBytes(queue string, m *storage.Message) int64 {
	state := len(m.Result) + len(m.LastError) + len(m.ReasonCode) + len(m.WorkerID) + len(m.Checkpoint) + len(m.Progress)
	state += len(m.Preview) + len(m.Task())
	return int64(api.EnvelopeBytes + state + api.ContentBytes(&storage.NewMessage{
		Queue: queue, Payload: m.Payload, ContentType: m.ContentType, Attributes: m.Attributes,
		IdempotencyKey: m.IdempotencyKey, OrderingKey: m.OrderingKey, GroupKey: m.GroupKey, Metadata: m.Metadata,
		Batch: m.Flow.Batch, AfterBatch: m.Flow.AfterBatch,
	}))
}

// Stats holds a queue's message counts.
type Stats struct {
	storage.QueueStats
	// WaitingClaims is the number of claim requests waiting for this queue on this replica.
	WaitingClaims int
	// Demand is the number of messages that need a worker now.
	Demand int64
	Paused bool
	Now    time.Time
}

// QueueStats returns a queue's message counts. The counts are computed on request and cached for
// half a second. AsOf is the time of the count.
func (a *Admin) QueueStats(ctx context.Context, c access.Caller, queue string) (st Stats, err error) {
	defer api.WrapError(ctx, &err)
	if ctx, err = a.access.Begin(ctx, &c, access.ActGetQueueStats); err != nil {
		return st, err
	}
	q, err := a.catalog.For(c).Queue(ctx, queue)
	if err != nil {
		return st, err
	}
	if st.QueueStats, err = a.catalog.Counts.Stats(ctx, q.ID); err != nil {
		return st, err
	}
	st.WaitingClaims = a.broker.WaitingFor(q.ID)
	st.Paused = q.Paused
	st.Demand = st.Running
	if !q.Paused {
		st.Demand += st.Ready + st.LeaseExpired + st.Incoming
		// More workers do not help the members that wait for a slot, but one must stay for them.
		if !st.OldestMember.IsZero() {
			st.Demand = max(st.Demand, 1)
		}
	}
	if q.MaxInFlight > 0 {
		st.Demand = min(st.Demand, int64(q.MaxInFlight))
	}
	err = a.db.Clock.Fill(ctx, &st.Now)
	return st, err
}
