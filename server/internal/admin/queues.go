package admin

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/catalog"
	"github.com/queuebox/queuebox/storage"
)

// ETag returns the opaque version of a queue's settings. It is a hash instead of q.Version, because
// that number can repeat after a restore or after the queue is re-created.
func ETag(q storage.Queue) string {
	sum := sha256.Sum256(fmt.Append(nil, q.ID, q.Version, q.QueueSettings))
	return formatETag(1 + binary.BigEndian.Uint64(sum[:])>>16)
}

func formatETag(n uint64) string { return "v" + strconv.FormatUint(n, 10) }

// CreateQueue creates a queue. It fails with [api.ReasonQueueExists] if the name is in use, or with
// [api.ReasonQueueLimit] at Options.MaxQueues or the principal's quota.
func (a *Admin) CreateQueue(ctx context.Context, c access.Caller, spec api.QueueSpec) (q storage.Queue, err error) {
	defer api.WrapError(ctx, &err)
	if ctx, err = a.access.Begin(ctx, &c, access.ActCreateQueue); err != nil {
		return q, err
	}
	defer func() { a.access.Audit(ctx, c, spec.Name, err, "settings", access.AuditText(spec.Settings.String())) }()
	s, err := spec.NewSettings(a.cfg.QueueDefaults)
	if err != nil {
		return q, err
	}
	return a.catalog.For(c).Direct(ctx, spec.Name, func(ctx context.Context, store storage.Queues) (storage.Queue, error) {
		if short := a.catalog.RelayNeed(spec.Name).Check(&s); short != nil {
			_, err := store.GetQueue(ctx, spec.Name)
			if errors.Is(err, storage.ErrQueueNotFound) {
				return storage.Queue{}, short
			}
			return storage.Queue{}, cmp.Or(err, storage.ErrQueueExists)
		}
		return a.create(ctx, &c, spec.Name, s)
	})
}

// create creates a queue whose settings someone has chosen.
func (a *Admin) create(ctx context.Context, c *access.Caller, name string, s storage.QueueSettings) (storage.Queue, error) {
	q, err := a.catalog.CreateQueue(ctx, c, name, s)
	if err != nil {
		return q, err
	}
	a.broker.QueueCreated(name)
	return q, nil
}

// GetQueue returns a queue, or fails with [api.ReasonQueueNotFound].
func (a *Admin) GetQueue(ctx context.Context, c access.Caller, name string) (q storage.Queue, err error) {
	defer api.WrapError(ctx, &err)
	if ctx, err = a.access.Begin(ctx, &c, access.ActGetQueue); err != nil {
		return q, err
	}
	return a.catalog.For(c).Get(ctx, name)
}

// SetPaused pauses or resumes claims from a queue on all replicas. Existing leases are unaffected.
func (a *Admin) SetPaused(ctx context.Context, c access.Caller, name string, paused bool) (q storage.Queue, err error) {
	defer api.WrapError(ctx, &err)
	act := access.ActResumeQueue
	if paused {
		act = access.ActPauseQueue
	}
	if ctx, err = a.access.Begin(ctx, &c, act); err != nil {
		return q, err
	}
	defer func() { a.access.Audit(ctx, c, name, err) }()
	q, err = a.catalog.For(c).Direct(ctx, name, func(ctx context.Context, store storage.Queues) (storage.Queue, error) {
		return store.SetPaused(ctx, name, paused)
	})
	if err == nil && !paused {
		a.broker.QueueChanged(q.ID)
	}
	return q, err
}

// DeleteQueue permanently deletes a queue and returns its last settings. Unless force is set, it
// fails with [api.ReasonQueueNotEmpty] if the queue has unfinished or dead messages. The name can be
// used again at once. A background job frees the queue's storage. If etag is not empty, the queue
// must still have that [ETag].
func (a *Admin) DeleteQueue(ctx context.Context, c access.Caller, name, etag string, force bool) (q storage.Queue, err error) {
	defer api.WrapError(ctx, &err)
	if ctx, err = a.access.Begin(ctx, &c, access.ActDeleteQueue); err != nil {
		return q, err
	}
	defer func() { a.access.Audit(ctx, c, name, err, "force", force) }()

	q, err = a.catalog.For(c).Direct(ctx, name, func(ctx context.Context, store storage.Queues) (storage.Queue, error) {
		if etag != "" {
			current, err := store.GetQueue(ctx, name)
			if err != nil {
				return storage.Queue{}, err
			}
			if etag != ETag(current) {
				return storage.Queue{}, storage.ErrVersionMismatch
			}
		}
		return store.DeleteQueue(ctx, name, force)
	})

	if a.access.Permits(&c, name) {
		a.catalog.Forget(name)
	}
	if err == nil {
		a.broker.QueueChanged(q.ID) // wake waiting claim requests so that they notice the deletion
		a.eraseErrors(ctx, q.ID, name)
		a.db.ForgetRepairs(ctx, q.ID)
		a.catalog.Deleted(q.ID)
		a.broker.Jobs.WakeDeleted()
	}
	return q, err
}

// UpdateQueue applies spec to a queue, and gives back the settings that reset names. It refuses a
// retention that is too short for one of the queue's schedules or relay sources.
func (a *Admin) UpdateQueue(ctx context.Context, c access.Caller, spec api.QueueSpec, reset ...string) (q storage.Queue, err error) {
	defer api.WrapError(ctx, &err)
	if ctx, err = a.access.Begin(ctx, &c, access.ActUpdateQueue); err != nil {
		return q, err
	}
	defer func() {
		a.access.Audit(ctx, c, spec.Name, err, "settings", access.AuditText(spec.Settings.String()), "reset_settings", access.AuditText(reset))
	}()

	var v api.Validator
	v.Queue("queue.queue", spec.Name)
	if spec.ETag != "" {
		n, _ := strconv.ParseUint(spec.ETag[1:], 10, 64)
		if n == 0 || formatETag(n) != spec.ETag {
			v.Malformed("queue.etag")
		}
	}
	if err := v.Err(); err != nil {
		return q, err
	}
	if spec.Settings == (api.Settings{}) && len(reset) == 0 {
		return q, api.InvalidField(api.ReasonInvalidArgument, "queue", "has no setting; set or reset at least one")
	}

	return a.change(ctx, c, spec.Name, func(ctx context.Context, store storage.Queues) (storage.Queue, error) {
		old, err := store.GetQueue(ctx, spec.Name)
		if err != nil {
			return old, err
		}
		if spec.ETag != "" && spec.ETag != ETag(old) {
			return old, storage.ErrVersionMismatch
		}

		s, err := spec.Update(old.QueueSettings, a.catalog.Defaults(spec.Name), reset)
		if err != nil {
			return old, err
		}
		return a.replace(ctx, c, store, old, s)
	})
}

// RaiseRetention applies [api.RaiseRetention] to a queue.
func (a *Admin) RaiseRetention(ctx context.Context, c access.Caller, name string, period time.Duration) (q storage.Queue, err error) {
	defer api.WrapError(ctx, &err)
	if ctx, err = a.access.Begin(ctx, &c, access.ActUpdateQueue); err != nil {
		return q, err
	}
	defer func() { a.access.Audit(ctx, c, name, err, "minimum_retention", period.String()) }()
	return a.change(ctx, c, name, func(ctx context.Context, store storage.Queues) (storage.Queue, error) {
		old, err := store.GetQueue(ctx, name)
		if err != nil {
			return old, err
		}
		return a.replace(ctx, c, store, old, api.RaiseRetention(old.QueueSettings, period))
	})
}

// errRaced reports that another request changed a queue between a read and a write.
var errRaced = errors.New("the queue has changed")

// changeAttempts limits the attempts to change a queue that other requests change too.
const changeAttempts = 10

// change runs attempt, which reads and then writes a queue, until it does not fail with errRaced.
func (a *Admin) change(ctx context.Context, c access.Caller, name string, attempt func(context.Context, storage.Queues) (storage.Queue, error)) (storage.Queue, error) {
	for range changeAttempts {
		q, err := a.catalog.For(c).Direct(ctx, name, attempt)
		if !errors.Is(err, errRaced) {
			return q, err
		}
	}
	return storage.Queue{}, api.Errorf(api.ReasonStorageUnavailable, "other requests keep changing queue %q; nothing changed; retry the request", name)
}

// replace gives a queue the settings s, unless it has them. It fails with errRaced if the queue is
// no longer as in old.
func (a *Admin) replace(ctx context.Context, c access.Caller, store storage.Queues, old storage.Queue, s storage.QueueSettings) (storage.Queue, error) {
	if s == old.QueueSettings {
		return old, nil
	}
	if err := a.checkRetentionUpdate(ctx, c, &old, &s); err != nil {
		return old, err
	}
	q, err := store.UpdateQueue(ctx, old.Name, s, old.Version)
	if errors.Is(err, storage.ErrVersionMismatch) || errors.Is(err, storage.ErrQueueNotFound) {
		return q, errRaced
	}
	if err != nil {
		return q, err
	}
	a.broker.QueueChanged(q.ID)
	if s.PerGroup != old.PerGroup || s.GroupOverrides != old.GroupOverrides {
		a.broker.Jobs.GroupLimitsChanged()
	}
	return q, nil
}

// ownersBytes bounds the size of a queue's owners in a response.
const ownersBytes = 1 << 10

// ListQueues returns a page of queues in bytewise name order. nextToken is empty on the last page.
// The list has only the queues on which the caller has the observer role.
func (a *Admin) ListQueues(ctx context.Context, c access.Caller, p api.Page) (_ []storage.Queue, nextToken string, err error) {
	defer api.WrapError(ctx, &err)
	if ctx, err = a.access.BeginUnscoped(ctx, &c, access.ActListQueues); err != nil {
		return nil, "", err
	}
	var v api.Validator
	size := v.PageSize(p.Size)
	after := v.QueuePageToken(p.Token)
	if err := v.Err(); err != nil {
		return nil, "", err
	}
	list, err := a.catalog.For(c).List(ctx, after, size+1) // one extra row shows whether more queues follow
	// Only group overrides can make a page too large for a response.
	room := api.MaxResponseBytes(a.cfg.MaxPayloadBytes)
	for i := range list {
		room -= int64(api.EnvelopeBytes + ownersBytes + 2*len(list[i].GroupOverrides))
		if room < 0 {
			size = min(size, max(i, 1))
		}
	}
	if len(list) > size {
		return list[:size], api.QueuePageToken(list[size-1].Name), err
	}
	return list, "", err
}

// checkRetentionUpdate fails if giving q the settings s would break a schedule or a source. It
// allows any update that does not shorten the retention, so that a queue can be repaired in steps.
func (a *Admin) checkRetentionUpdate(ctx context.Context, c access.Caller, q *storage.Queue, s *storage.QueueSettings) error {
	if catalog.KeyRetention(s) >= catalog.KeyRetention(&q.QueueSettings) {
		return nil
	}
	need, err := a.cfg.RetentionNeed(ctx, c, q.Name)
	return cmp.Or(err, need.Check(s))
}
