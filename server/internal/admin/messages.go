package admin

import (
	"context"
	"time"

	"github.com/queuebox/queuebox/internal/wireid"
	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/storage"
)

// maxPayloadPage is the maximum number of messages that ListMessages returns with payloads.
const maxPayloadPage = 50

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
	m, err = a.db.GetMessage(call, ref, r.IncludePayload)
	a.access.Redact(c, r.Queue, &m)
	if r.OmitResult && !r.IncludePayload {
		api.OmitContent(&m)
	}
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
}

// ListMessages returns a page of messages, newest first. Any page may have fewer messages than
// requested. The last page is the one whose nextToken is empty.
func (a *Admin) ListMessages(ctx context.Context, c access.Caller, r ListRequest) (ms []storage.Message, nextToken string, err error) {
	defer api.WrapError(ctx, &err)
	if ctx, err = a.access.Begin(ctx, &c, access.ReadAction(access.ActListMessages, r.IncludePayload)); err != nil {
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
	p.Limit = size
	p.Before = before.Position

	call, cancel := a.db.Statement(ctx)
	defer cancel()
	res, err := a.readPage(call, q.Name, p)
	if err != nil {
		return nil, "", err
	}
	var total int64
	for i := range res.Messages {
		a.access.Redact(c, q.Name, &res.Messages[i])
		total += messageBytes(q.Name, &res.Messages[i])
		if i > 0 && total > api.MaxResponseBytes(a.cfg.MaxPayloadBytes) {
			res.Next = res.Messages[i-1].Ref.Position
			res.Messages = res.Messages[:i]
			break
		}
	}
	if res.Next != 0 {
		nextToken = wireid.Message(storage.Ref{QueueID: q.ID, Position: res.Next})
	}
	return res.Messages, nextToken, nil
}

// readPage lists messages. If p asks for payloads, readPage reads a few messages at a time and
// stops at the response size limit. This avoids loading many payloads that would not be returned.
func (a *Admin) readPage(ctx context.Context, queue string, p storage.ListMessagesParams) (page storage.ListMessagesResult, _ error) {
	if !p.Payload {
		return a.db.ListMessages(ctx, p)
	}
	size := p.Limit
	room := api.MaxResponseBytes(a.cfg.MaxPayloadBytes)
	for {
		p.Limit = min(size-len(page.Messages), int(room/a.cfg.MaxPayloadBytes)+1)
		part, err := a.db.ListMessages(ctx, p)
		if err != nil {
			return page, err
		}
		page.Messages = append(page.Messages, part.Messages...)
		page.Next = part.Next
		p.Before = part.Next
		for i := range part.Messages {
			room -= messageBytes(queue, &part.Messages[i])
		}
		if room <= 0 || part.Next == 0 || len(part.Messages) < p.Limit || len(page.Messages) == size {
			return page, nil
		}
	}
}

// messageBytes returns an upper bound on the encoded size of a stored message.
func messageBytes(queue string, m *storage.Message) int64 {
	state := len(m.Result) + len(m.LastError) + len(m.ReasonCode) + len(m.WorkerID) + len(m.Checkpoint) + len(m.Progress)
	return int64(api.EnvelopeBytes + state + api.ContentBytes(&storage.NewMessage{
		Queue: queue, Payload: m.Payload, ContentType: m.ContentType, Attributes: m.Attributes,
		IdempotencyKey: m.IdempotencyKey, OrderingKey: m.OrderingKey, GroupKey: m.GroupKey, AfterGroup: m.Flow.AfterGroup, Metadata: m.Metadata,
	}))
}

// Stats holds a queue's message counts.
type Stats struct {
	storage.QueueStats
	// WaitingClaims is the number of claim requests waiting for this queue on this replica.
	WaitingClaims int
	Paused        bool
	Now           time.Time
}

// QueueStats returns a queue's message counts. The counts are computed on request and cached for
// half a second, or longer for a large queue. AsOf is the time of the count.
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
	err = a.db.Clock.Fill(ctx, &st.Now)
	return st, err
}
