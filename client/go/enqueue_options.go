package queuebox

import "time"

// EnqueueOption sets a field of a message for a typed [Queue]. [NewMessage] describes each field and
// its limits.
type EnqueueOption func(*NewMessage)

// WithIdempotencyKey makes the enqueue safe to retry. If the queue already holds a message with
// this key, the enqueue adds nothing.
func WithIdempotencyKey(key string) EnqueueOption {
	return func(m *NewMessage) { m.IdempotencyKey = key }
}

// WithOrderingKey makes messages with the same key run one at a time, in order.
func WithOrderingKey(key string) EnqueueOption {
	return func(m *NewMessage) { m.OrderingKey = key }
}

// WithGroupKey makes the message a member of a group, such as a tenant or a batch.
func WithGroupKey(key string) EnqueueOption {
	return func(m *NewMessage) { m.GroupKey = key }
}

// WithAfterGroup holds the message until the group has no unfinished member.
func WithAfterGroup(key string) EnqueueOption {
	return func(m *NewMessage) { m.AfterGroup = key }
}

// WithHoldOnDead makes [WithAfterGroup] also wait until dead members are redriven or purged.
func WithHoldOnDead() EnqueueOption {
	return func(m *NewMessage) { m.HoldOnDead = true }
}

// WithReplacePending cancels the unclaimed messages that have the same ordering key.
func WithReplacePending() EnqueueOption {
	return func(m *NewMessage) { m.ReplacePending = true }
}

// WithMaxDelay limits how long [WithReplacePending] may postpone the work.
func WithMaxDelay(d time.Duration) EnqueueOption {
	return func(m *NewMessage) { m.MaxDelay = d }
}

// WithPriority delivers the message before those with a smaller priority. The default is 0.
func WithPriority(priority int32) EnqueueOption {
	return func(m *NewMessage) { m.Priority = priority }
}

// WithDelay postpones delivery by d.
func WithDelay(d time.Duration) EnqueueOption {
	return func(m *NewMessage) { m.Delay = d }
}

// WithAvailableTime postpones delivery until t.
func WithAvailableTime(t time.Time) EnqueueOption {
	return func(m *NewMessage) { m.AvailableTime = t }
}

// WithExpireTime sets the time at which the message expires. After t, the server dead-letters the
// message instead of delivering it.
func WithExpireTime(t time.Time) EnqueueOption {
	return func(m *NewMessage) { m.ExpireTime = t }
}

// WithMaxAttempts limits the number of delivery attempts.
func WithMaxAttempts(n int32) EnqueueOption {
	return func(m *NewMessage) { m.MaxAttempts = n }
}

// WithAttributes sets application-defined headers.
func WithAttributes(attributes map[string]string) EnqueueOption {
	return func(m *NewMessage) { m.Attributes = attributes }
}

// WithMetadata sets headers that describe how the message was sent, such as a request ID. Unlike
// attributes, they may differ between two enqueues with the same idempotency key.
func WithMetadata(metadata map[string]string) EnqueueOption {
	return func(m *NewMessage) { m.Metadata = metadata }
}

// WithContentType overrides the codec's media type.
func WithContentType(mediaType string) EnqueueOption {
	return func(m *NewMessage) { m.ContentType = mediaType }
}
