package broker

import (
	"context"
	"errors"
	"time"

	"github.com/queuebox/queuebox/internal/wireid"
	"github.com/queuebox/queuebox/server/internal/broker/maintenance"
	"github.com/queuebox/queuebox/server/internal/broker/presence"
	"github.com/queuebox/queuebox/server/internal/telemetry/fault"
	"github.com/queuebox/queuebox/storage"
)

// maxPayloadPage is the maximum number of messages that ListMessages returns with payloads.
const maxPayloadPage = 50

// Inspector provides read-only access to messages, statistics and server information.
type Inspector struct {
	*env
	store storage.Inspector
	jobs  *maintenance.Runner
	// remoteWorkers caches the list of workers that use the other replicas.
	remoteWorkers *cache[struct{}, presence.View]
	remoteFaults  *cache[struct{}, []fault.Record[QueueCause]]
	groups        *groupCache
	problems      problemState
}

// GetMessage is shorthand for [Inspector.FindMessage] with a message id.
func (in *Inspector) GetMessage(ctx context.Context, c Caller, queue, messageID string, withPayload bool) (storage.Message, error) {
	return in.FindMessage(ctx, c, Target{Queue: queue, MessageID: messageID}, withPayload)
}

// FindMessage returns a message, including a finished one that has not been deleted yet, or fails
// with [ReasonMessageNotFound].
func (in *Inspector) FindMessage(ctx context.Context, c Caller, t Target, withPayload bool) (m storage.Message, err error) {
	defer wrapError(ctx, &err)
	if ctx, err = in.begin(ctx, &c, readAction(actGetMessage, withPayload)); err != nil {
		return m, err
	}
	defer func() { in.auditRead(ctx, c, t.Queue, hasContent(m), err, "message_id", t.MessageID) }()
	ref, err := in.resolver(c).target(ctx, t)
	if err != nil {
		return m, err
	}
	t.MessageID = wireid.Message(ref) // for the audit record
	call, cancel := in.statement(ctx)
	defer cancel()
	m, err = in.store.GetMessage(call, ref, withPayload)
	in.redact(c, t.Queue, &m)
	return m, err
}

// ListRequest selects a page of one queue's messages.
type ListRequest struct {
	Queue  string
	Filter Filter
	Page   Page
	// IncludePayload returns the messages with their payloads, results and checkpoints. It caps the
	// page size at 50.
	IncludePayload bool
}

// ListMessages returns a page of messages, newest first. Any page may have fewer messages than
// requested. The last page is the one whose nextToken is empty.
func (in *Inspector) ListMessages(ctx context.Context, c Caller, r ListRequest) (ms []storage.Message, nextToken string, err error) {
	defer wrapError(ctx, &err)
	if ctx, err = in.begin(ctx, &c, readAction(actListMessages, r.IncludePayload)); err != nil {
		return nil, "", err
	}
	defer func() {
		in.auditRead(ctx, c, r.Queue, hasContent(ms...), err, "filter", auditedFilter(r.Filter), "count", len(ms))
	}()
	var v validator
	v.queue("queue", r.Queue)
	size := v.pageSize(r.Page.Size)
	if r.IncludePayload {
		size = min(size, maxPayloadPage)
	}
	p, refs := v.filter(r.Filter)
	var before storage.Ref
	if r.Page.Token != "" {
		before = v.messageID("page_token", r.Page.Token)
	}
	if err := v.err(); err != nil {
		return nil, "", err
	}
	q, err := in.resolver(c).queue(ctx, r.Queue)
	if err != nil {
		return nil, "", err
	}
	if r.Page.Token != "" && !contains(q, before) {
		return nil, "", InvalidField(ReasonInvalidArgument, "page_token", "belongs to another queue")
	}
	if !restrict(&p, q, refs) {
		return nil, "", nil
	}
	p.Payload, p.Limit, p.Before = r.IncludePayload, size, before.Position

	call, cancel := in.statement(ctx)
	defer cancel()
	res, err := in.readPage(call, q.Name, p)
	if err != nil {
		return nil, "", err
	}
	var total int64
	for i := range res.Messages {
		in.redact(c, q.Name, &res.Messages[i])
		if total += messageBytes(q.Name, &res.Messages[i]); i > 0 && total > in.cfg.maxResponseBytes() {
			res.Messages, res.Next = res.Messages[:i], res.Messages[i-1].Ref.Position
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
func (in *Inspector) readPage(ctx context.Context, queue string, p storage.ListMessagesParams) (page storage.ListMessagesResult, _ error) {
	if !p.Payload {
		return in.store.ListMessages(ctx, p)
	}
	size, room := p.Limit, in.cfg.maxResponseBytes()
	for {
		p.Limit = min(size-len(page.Messages), int(room/in.cfg.MaxPayloadBytes)+1)
		part, err := in.store.ListMessages(ctx, p)
		if err != nil {
			return page, err
		}
		page.Messages, page.Next, p.Before = append(page.Messages, part.Messages...), part.Next, part.Next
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
	return int64(envelopeBytes + state + contentBytes(&NewMessage{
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
func (in *Inspector) QueueStats(ctx context.Context, c Caller, queue string) (st Stats, err error) {
	defer wrapError(ctx, &err)
	if ctx, err = in.begin(ctx, &c, actGetQueueStats); err != nil {
		return st, err
	}
	q, err := in.resolver(c).queue(ctx, queue)
	if err != nil {
		return st, err
	}
	if st.QueueStats, err = in.counts.Stats(ctx, q.ID); err != nil {
		return st, err
	}
	st.WaitingClaims, st.Paused = in.dispatch.Waiting(q.ID), q.Paused
	err = in.clock.fill(ctx, &st.Now)
	return st, err
}

// Info describes a broker and its configurable limits.
type Info struct {
	Version string
	// Storage is the name of the backend, such as "postgres".
	Storage         string
	MaxPayloadBytes int64
	MaxWait         time.Duration
	Now             time.Time
}

// Info returns the broker's version and limits.
func (in *Inspector) Info(ctx context.Context, c Caller) (info Info, err error) {
	defer wrapError(ctx, &err)
	if ctx, err = in.beginUnscoped(ctx, &c, actGetServerInfo); err != nil {
		return info, err
	}
	info = Info{Version: in.cfg.Version, Storage: in.cfg.Store.Capabilities().Name, MaxPayloadBytes: in.cfg.MaxPayloadBytes, MaxWait: in.cfg.MaxWait}
	err = in.clock.fill(ctx, &info.Now)
	return info, err
}

// TransactionSQL returns the SQL statements with which a client can enqueue and settle a queue's
// messages in its own database transaction. The statements embed the queue's name. The queue
// need not exist. The error has [ReasonUnimplemented] if the backend does not support client transactions.
func (in *Inspector) TransactionSQL(ctx context.Context, c Caller, queue string) (res storage.TransactionSQL, dialect string, err error) {
	defer wrapError(ctx, &err)
	if ctx, err = in.begin(ctx, &c, actGetTransactionSQL); err != nil {
		return res, "", err
	}
	if err := validateQueue(queue); err != nil {
		return res, "", err
	}
	if err := in.authorize(ctx, &c, queue); err != nil {
		return res, "", err
	}
	dialect = in.cfg.Store.Capabilities().Name
	res, err = in.cfg.Store.TransactionSQL(queue)
	if errors.Is(err, storage.ErrNotSupported) {
		err = errorf(ReasonUnimplemented, "the %s backend has no SQL for client transactions; use the API or, on MongoDB, the Go package mongotx", dialect)
	}
	return res, dialect, err
}
