package admin

import (
	"context"
	"errors"
	"strconv"
	"unicode/utf8"

	"github.com/queuebox/queuebox/internal/wireid"
	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/catalog"
	"github.com/queuebox/queuebox/storage"
)

const (
	// importKeyPrefix starts the idempotency keys that Import derives from message ids.
	importKeyPrefix = "import/"
	// maxImportedAttempt leaves room for further attempts in a 32-bit column.
	maxImportedAttempt = 1 << 30
	// The limits of a message's history (S16).
	maxFailedAttempts = 10
	maxAttemptError   = 256 // characters
)

// ImportItem is an exported message. Its State may also be StateProcessing.
type ImportItem struct {
	storage.Imported

	// MessageID is the id that the message had when it was exported.
	MessageID string
	// Member and Callback report that the message was a member or a callback of a batch, which its copy
	// is not.
	Member, Callback bool
	// PayloadOmitted reports that the original has a payload which the item lacks.
	PayloadOmitted bool
	// source is set if the idempotency key and the content may not identify the original.
	source storage.Ref
}

// ImportResult accounts for the messages of an import.
type ImportResult struct {
	Imported, Duplicates int64
}

// Import adds messages to a queue, in order and in their states, and skips those that the queue
// already has. It adds all or none. It creates a missing queue if Enqueue would, and modifies items.
func (a *Admin) Import(ctx context.Context, c access.Caller, queue string, items []ImportItem) (res ImportResult, err error) {
	defer api.WrapError(ctx, &err)
	if ctx, err = a.access.Begin(ctx, &c, access.ActImportMessages); err != nil {
		return res, err
	}

	if err := a.validateImport(ctx, queue, items); err != nil {
		return res, err
	}
	if err := a.access.Authorize(ctx, &c, queue); err != nil {
		return res, err
	}
	defer func() {
		a.access.Audit(ctx, c, queue, err, "messages", len(items), "count", res.Imported, "duplicates", res.Duplicates)
	}()

	if len(items) == 0 {
		return res, nil
	}

	q, err := a.findOrCreate(ctx, c, queue)
	if err != nil {
		return res, err
	}
	batch, err := a.newImportBatch(ctx, &q, items)
	if err != nil {
		return res, err
	}

	if len(batch.messages) > 0 {
		if res.Imported, err = batch.store(ctx, &c); err != nil {
			return res, err
		}
	}
	res.Duplicates = int64(len(items)) - res.Imported
	return res, nil
}

// validateImport validates a request, and converts its items to the form in which they are stored.
func (a *Admin) validateImport(ctx context.Context, queue string, items []ImportItem) error {
	v := api.Validator{Reached: a.db.Clock.Reached(ctx)}
	v.NewQueue("queue", queue)
	v.Count("messages", len(items))
	if err := v.Err(); err != nil {
		return err
	}
	for i := range items {
		m := &items[i]
		start := len(v.Violations)
		m.Queue = queue
		m.deriveKey(&v)
		v.Message(&m.NewMessage, a.cfg.MaxPayloadBytes)
		if m.PayloadOmitted {
			v.Invalid("payload", "was left out, as in a listing; import the output of 'queuebox-server export' (ExportMessages) instead")
		}
		v.Payload("result", m.Result, a.cfg.MaxPayloadBytes)
		m.checkState(&v)
		m.checkAttempts(&v)
		m.checkPast(&v)
		v.Qualify(start, api.ItemPrefix("messages", i))
	}
	return v.Err()
}

// deriveKey gives the message a key by which a repeated import recognizes it, if it has none. The key
// of a message that was dead-lettered for reusing it belongs to another message (E12).
func (m *ImportItem) deriveKey(v *api.Validator) {
	if m.IdempotencyKey != "" && m.DeadReason != storage.DeadReasonKeyReused {
		// The original's content includes its batch, and excludes a group that it inherited.
		if m.Member || m.Callback || m.GroupKey != "" {
			m.source, _ = wireid.ParseMessage(m.MessageID)
		}
		return
	}
	if m.MessageID == "" {
		v.Invalid("message_id", "is required for a message without an idempotency key of its own")
		return
	}
	m.source = v.MessageID("message_id", m.MessageID)
	if m.source != (storage.Ref{}) {
		m.IdempotencyKey = importKeyPrefix + m.MessageID
	}
}

// standsFor reports whether m is still the exported message. With another key, it is a new one.
func (m *ImportItem) standsFor(original *storage.Message) bool {
	return m.IdempotencyKey == original.IdempotencyKey || m.IdempotencyKey == importKeyPrefix+m.MessageID
}

// checkState validates the state and the fields that only some states have.
func (m *ImportItem) checkState(v *api.Validator) {
	if m.State < storage.StatePending || m.State > storage.StateCancelled || m.State == storage.StateSettling {
		v.Invalid("state", "must be pending, processing, completed, dead or cancelled")
		return
	}
	if m.State == storage.StateDead && (m.DeadReason < storage.DeadReasonRejected || m.DeadReason > storage.DeadReasonKeyReused) {
		v.Invalid("dead_reason", "must be a known reason, because the message is dead")
	}
	if m.State != storage.StateDead && m.DeadReason != storage.DeadReasonNone {
		v.Invalid("dead_reason", "is allowed only for a dead message")
	}
	if m.Callback && m.State != storage.StateCompleted && m.State != storage.StateCancelled {
		v.Invalid("after_batch", "is allowed only for a completed or cancelled message, because batches are not imported "+
			"and the callback would run without waiting; omit the message")
	}
	if m.BlocksKey && (m.State != storage.StateDead || m.OrderingKey == "") {
		v.Invalid("blocks_ordering_key", "is allowed only for a dead message with an ordering key")
	}
	if m.State != storage.StateCompleted && len(m.Result) > 0 {
		v.Invalid("result", "is allowed only for a completed message")
	}
	if m.State == storage.StateCompleted && len(m.Checkpoint) > 0 {
		v.Invalid("checkpoint", "is not allowed for a completed message")
	}
}

// checkAttempts validates the attempt count, and makes a running message pending.
func (m *ImportItem) checkAttempts(v *api.Validator) {
	v.NonNegative("max_attempts", int64(m.InheritedLimit))
	if m.Attempt < 0 || m.Attempt > maxImportedAttempt {
		v.Invalid("attempt", "is %d; it must be from 0 to %d", m.Attempt, maxImportedAttempt)
		return
	}
	if m.State == storage.StateProcessing {
		// No worker can finish the attempt, so it is given back, as by Release.
		m.State = storage.StatePending
		m.Attempt = max(m.Attempt-1, 0)
	}
	if m.State == storage.StatePending && m.Limit() > 0 && m.Attempt >= m.Limit() {
		v.Invalid("attempt", "leaves an unfinished message no attempt; lower it or raise max_attempts (%d)", m.Limit())
	}
}

// checkPast validates what workers have left in the message.
func (m *ImportItem) checkPast(v *api.Validator) {
	v.Name("worker_id", m.WorkerID)
	v.Name("reason_code", m.ReasonCode)
	v.Checkpoint(&storage.Checkpoint{Data: m.Checkpoint, Progress: m.Progress})
	m.ClaimTime = v.Time("claim_time", m.ClaimTime)
	m.LastError = v.ErrorText("last_error", m.LastError)
	if len(m.FailedAttempts) > maxFailedAttempts {
		v.Invalid("failed_attempts", "has %d items; at most %d are allowed", len(m.FailedAttempts), maxFailedAttempts)
		return
	}
	for i := range m.FailedAttempts {
		start := len(v.Violations)
		checkFailedAttempt(v, &m.FailedAttempts[i])
		v.Qualify(start, api.ItemPrefix("failed_attempts", i))
	}
}

func checkFailedAttempt(v *api.Validator, a *storage.FailedAttempt) {
	v.NonNegative("attempt", int64(a.Attempt))
	v.Name("worker_id", a.WorkerID)
	a.ClaimTime = v.Time("claim_time", a.ClaimTime)
	a.EndTime = v.Time("end_time", a.EndTime)
	if a.Outcome < storage.AttemptLeaseExpired || a.Outcome > storage.AttemptRevoked {
		v.Invalid("outcome", "must be a known outcome")
	}
	if n := utf8.RuneCountInString(a.Error); n > maxAttemptError {
		v.Invalid("error", "has %d characters; at most %d are allowed", n, maxAttemptError)
		return
	}
	v.Text("error", a.Error, utf8.UTFMax*maxAttemptError)
}

// findOrCreate reads a queue, or creates it if Enqueue would.
func (a *Admin) findOrCreate(ctx context.Context, c access.Caller, name string) (storage.Queue, error) {
	queues := a.catalog.For(c)
	q, found, err := queues.Refresh(ctx, name)
	if err != nil || found {
		return q, err
	}
	created := map[string]storage.Queue{}
	_, err = queues.CreateTargets(ctx, nil, []catalog.Target{{Name: name, Field: "queue"}}, created, new(1))
	return created[name], err
}

// importBatch holds the messages of one request that go to storage.
type importBatch struct {
	*Admin

	queue    *storage.Queue
	messages []storage.Imported
	indexes  []int // of each message in the request
}

// newImportBatch leaves out the messages that were exported from q itself and are still there. Their
// keys would not reveal them.
func (a *Admin) newImportBatch(ctx context.Context, q *storage.Queue, items []ImportItem) (*importBatch, error) {
	call, cancel := a.db.Statement(ctx)
	defer cancel()
	b := &importBatch{Admin: a, queue: q}
	for i := range items {
		m := &items[i]
		if m.source.QueueID == q.ID {
			original, err := a.db.GetMessage(call, m.source, false)
			if err == nil && m.standsFor(&original) {
				continue
			}
			if err != nil && !errors.Is(err, storage.ErrMessageNotFound) {
				return nil, err
			}
		}
		m.QueueID = q.ID
		m.DefaultGroup = catalog.JoinsDefaultGroup(&m.NewMessage, q)
		if m.MaxAttempts == 0 && q.MaxAttempts > 0 {
			// A redrive raises an inherited limit (S17). The message keeps the attempts that it gained.
			m.LimitBase = min(max(m.InheritedLimit-q.MaxAttempts, 0), m.Attempt)
		}
		b.messages = append(b.messages, m.Imported)
		b.indexes = append(b.indexes, i)
	}
	return b, nil
}

// store imports the batch within the limits on unfinished messages, and returns the number added.
func (b *importBatch) store(ctx context.Context, c *access.Caller) (imported int64, _ error) {
	var (
		held  catalog.Reservation
		added []storage.NewMessage
	)
	defer b.catalog.ReleaseCounts(&held, func(int64) int64 { return int64(len(added)) })
	if err := b.reserve(ctx, c, &held); err != nil {
		return 0, b.access.OverQuota(ctx, c, b.queue.Name, err)
	}
	began := b.now()
	res, err := b.write(ctx, false)
	if err != nil {
		return 0, err
	}
	for i := range res.Items {
		if res.Items[i].Status == storage.EnqueueInserted {
			imported++
		}
	}
	added = b.unfinished(res.Items)
	b.recorder.Enqueued(added, func(int) bool { return false })
	if imported > 0 {
		b.broker.Announce(b.queue.ID, began, res.Now)
	}
	return imported, nil
}

// reserve reserves room for the unfinished messages. If they do not fit, it tries again without those
// that the queue already has, because an import that is continued sends them again.
func (b *importBatch) reserve(ctx context.Context, c *access.Caller, held *catalog.Reservation) error {
	try := func(items []storage.Enqueued) error {
		n := int64(len(b.unfinished(items)))
		if n == 0 {
			return nil
		}
		if err := b.catalog.ReserveQuota(ctx, c, held, n, ""); err != nil {
			return err
		}
		return b.catalog.ReserveIn(ctx, held, b.queue, n)
	}
	if err := try(nil); err == nil || api.AsError(err).Reason != api.ReasonQueueFull {
		return err
	}
	b.catalog.ReleaseCounts(held, func(int64) int64 { return 0 })
	preview, err := b.write(ctx, true)
	if err != nil {
		return err
	}
	return try(preview.Items)
}

// unfinished returns the pending messages that items reports as inserted, or all if items is nil.
func (b *importBatch) unfinished(items []storage.Enqueued) (ms []storage.NewMessage) {
	for i := range b.messages {
		if b.messages[i].State == storage.StatePending && (items == nil || items[i].Status == storage.EnqueueInserted) {
			ms = append(ms, b.messages[i].NewMessage)
		}
	}
	return ms
}

// write calls storage, and converts a reused idempotency key to an error.
func (b *importBatch) write(ctx context.Context, dryRun bool) (storage.EnqueueResult, error) {
	call, cancel := b.db.Statement(ctx)
	defer cancel()
	res, err := b.db.Import(call, storage.ImportParams{Messages: b.messages, DryRun: dryRun})
	if errors.Is(err, storage.ErrQueueNotFound) {
		return res, api.QueueNotFound(b.queue.Name)
	}
	for i := range res.Items {
		if res.Items[i].Status == storage.EnqueueKeyReused {
			reused := api.Errorf(api.ReasonIdempotencyKeyReused, "belongs to a message with different content; change the key or omit the message")
			index := b.indexes[i]
			return res, reused.At(api.ItemPrefix("messages", index)+"idempotency_key").With("index", strconv.Itoa(index))
		}
	}
	return res, err
}
