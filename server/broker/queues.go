package broker

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/base64"
	"encoding/binary"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/queuebox/queuebox/storage"
)

// Queues creates, reads, configures and deletes queues. It always reads settings from the database,
// not from the broker's cache.
type Queues struct {
	*env
	schedules *Schedules
	// wakeCleanup wakes the job that removes the rows of deleted queues.
	wakeCleanup func()
	// wakeIngest wakes the job that ingests the refused messages that creating a queue retries.
	wakeIngest func()
}

// QueueSpec describes a queue to create or update.
type QueueSpec struct {
	Name string
	// Settings are the requested settings. Use Unlimited or Forever to request no limit. A zero
	// field normally takes its value from Config.QueueDefaults. In an update, however, a zero limit
	// means no limit, so that the result of GetQueue can be written back unchanged. Likewise, a
	// zero Retry.Jitter in an update means no jitter, unless Retry is unset (see HasRetry).
	Settings storage.QueueSettings
	// HasRetry marks Settings.Retry as explicitly set. It matters only in an update in which all of
	// Retry's fields are zero: the queue then gets no jitter instead of the default jitter.
	HasRetry bool
	// ETag is an optional precondition for an update. If it is set and differs from the queue's
	// current [ETag], the update fails with ReasonETagMismatch.
	ETag string
}

// ETag returns the opaque version of a queue's settings. It is a hash instead of q.Version, because
// that number can repeat after a restore or after the queue is re-created.
func ETag(q storage.Queue) string {
	sum := sha256.Sum256(fmt.Append(nil, q.ID, q.Version, q.QueueSettings))
	return formatETag(1 + binary.BigEndian.Uint64(sum[:])>>16)
}

func formatETag(n uint64) string { return "v" + strconv.FormatUint(n, 10) }

// CreateQueue creates a queue. It fails with [ReasonQueueExists] if the name is in use, or with
// [ReasonQueueLimit] at Config.MaxQueues or the principal's quota.
func (qs *Queues) CreateQueue(ctx context.Context, c Caller, spec QueueSpec) (q storage.Queue, err error) {
	defer wrapError(ctx, &err)
	if ctx, err = qs.begin(ctx, &c, actCreateQueue); err != nil {
		return q, err
	}
	defer func() { qs.audit(ctx, c, spec.Name, err, "settings", auditText(spec.Settings)) }()
	s, err := qs.newSettings(spec)
	if err != nil {
		return q, err
	}
	return qs.resolver(c).direct(ctx, spec.Name, func(ctx context.Context, store storage.Queues) (storage.Queue, error) {
		if short := qs.relayNeed(spec.Name).check(&s); short != nil {
			_, err := store.GetQueue(ctx, spec.Name)
			if errors.Is(err, storage.ErrQueueNotFound) {
				return storage.Queue{}, short
			}
			return storage.Queue{}, cmp.Or(err, storage.ErrQueueExists)
		}
		return qs.create(ctx, &c, store, spec.Name, s)
	})
}

// newSettings validates spec and returns the settings of the queue to create.
func (e *env) newSettings(spec QueueSpec) (storage.QueueSettings, error) {
	var v validator
	v.newQueue("queue", spec.Name)
	if spec.ETag != "" {
		v.invalid("etag", "is set by the server; leave it unset when creating a queue")
	}
	s := resolveLimits(spec.withDefaults(e.cfg.QueueDefaults), e.cfg.QueueDefaults)
	v.settings(s)
	v.qualify(0, "queue.")
	return s, v.err()
}

// create creates a queue whose settings someone has chosen.
func (qs *Queues) create(ctx context.Context, c *Caller, store storage.Queues, name string, s storage.QueueSettings) (storage.Queue, error) {
	q, err := qs.createQueue(ctx, c, name, s)
	if err != nil {
		return q, err
	}
	qs.dispatch.WakeName(name)
	qs.wakeIngest()
	if qs.unconfigured(q) {
		// The chosen settings are the defaults. Advance the version, so that DeclareQueue does not
		// take the queue for one that an enqueue created.
		if q, err = store.UpdateQueue(ctx, name, s, q.Version); errors.Is(err, storage.ErrVersionMismatch) {
			err = storage.ErrQueueExists // someone else configured it first
		}
	}
	return q, err
}

// GetQueue returns a queue, or fails with [ReasonQueueNotFound].
func (qs *Queues) GetQueue(ctx context.Context, c Caller, name string) (q storage.Queue, err error) {
	defer wrapError(ctx, &err)
	if ctx, err = qs.begin(ctx, &c, actGetQueue); err != nil {
		return q, err
	}
	return qs.resolver(c).get(ctx, name)
}

// SetPaused pauses or resumes claims from a queue on all replicas. Existing leases are unaffected.
func (qs *Queues) SetPaused(ctx context.Context, c Caller, name string, paused bool) (q storage.Queue, err error) {
	defer wrapError(ctx, &err)
	act := actResumeQueue
	if paused {
		act = actPauseQueue
	}
	if ctx, err = qs.begin(ctx, &c, act); err != nil {
		return q, err
	}
	defer func() { qs.audit(ctx, c, name, err) }()
	q, err = qs.resolver(c).direct(ctx, name, func(ctx context.Context, store storage.Queues) (storage.Queue, error) {
		return store.SetPaused(ctx, name, paused)
	})
	if err == nil && !paused {
		qs.dispatch.Announce(q.ID, time.Time{})
	}
	return q, err
}

// DeleteQueue permanently deletes a queue and returns its last settings. Unless force is set, it
// fails with [ReasonQueueNotEmpty] if the queue has unfinished or dead messages. The name can be
// used again at once. A background job frees the queue's storage.
func (qs *Queues) DeleteQueue(ctx context.Context, c Caller, name string, force bool) (q storage.Queue, err error) {
	defer wrapError(ctx, &err)
	if ctx, err = qs.begin(ctx, &c, actDeleteQueue); err != nil {
		return q, err
	}
	defer func() { qs.audit(ctx, c, name, err, "force", force) }()
	q, err = qs.resolver(c).direct(ctx, name, func(ctx context.Context, store storage.Queues) (storage.Queue, error) {
		return store.DeleteQueue(ctx, name, force)
	})
	if qs.permits(&c, name) {
		qs.catalog.byName.forget(name)
	}
	if err == nil {
		qs.dispatch.Announce(q.ID, time.Time{}) // wake waiting claim requests so that they notice the deletion
		qs.counts.Forget(q.ID)
		qs.creations.deleted.Add(1)
		qs.wakeCleanup()
	}
	return q, err
}

// updateAttempts is the maximum number of attempts that UpdateQueue makes. If the request has no
// etag, UpdateQueue retries after a conflict with a concurrent update.
const updateAttempts = 5

// UpdateQueue copies selected settings from spec to the queue. Each entry of mask is the API name
// of a setting, such as "default_lease_ms". The single entry "*" selects all settings. It refuses a
// retention that is too short for one of the queue's schedules or relay sources.
func (qs *Queues) UpdateQueue(ctx context.Context, c Caller, spec QueueSpec, mask []string) (q storage.Queue, err error) {
	defer wrapError(ctx, &err)
	if ctx, err = qs.begin(ctx, &c, actUpdateQueue); err != nil {
		return q, err
	}
	defer func() {
		qs.audit(ctx, c, spec.Name, err, "update_mask", auditText(mask), "settings", auditText(spec.Settings))
	}()
	var v validator
	v.queue("queue.queue", spec.Name)
	if spec.ETag != "" {
		n, _ := strconv.ParseUint(spec.ETag[1:], 10, 64)
		if n == 0 || formatETag(n) != spec.ETag {
			v.malformed("queue.etag")
		}
	}
	setters := v.mask(mask, resolveLimits(spec.withDefaults(qs.cfg.QueueDefaults), storage.QueueSettings{}))
	if err := v.err(); err != nil {
		return q, err
	}

	var old storage.Queue
	q, err = qs.resolver(c).direct(ctx, spec.Name, func(ctx context.Context, store storage.Queues) (q storage.Queue, err error) {
		for range updateAttempts {
			if old, err = store.GetQueue(ctx, spec.Name); err != nil {
				return q, err
			}
			if spec.ETag != "" && spec.ETag != ETag(old) {
				return q, storage.ErrVersionMismatch
			}
			s := old.QueueSettings
			for _, set := range setters {
				set(&s)
			}
			v.settings(s)
			v.qualify(0, "queue.")
			if err := v.err(); err != nil {
				return q, err
			}
			if err := qs.checkRetentionUpdate(ctx, c, &old, &s); err != nil {
				return q, err
			}
			if q, err = store.UpdateQueue(ctx, spec.Name, s, old.Version); !errors.Is(err, storage.ErrVersionMismatch) {
				break
			}
		}
		return q, err
	})
	if err == nil && (old.Paused && !q.Paused || old.MaxInFlight != q.MaxInFlight || old.MaxClaimsPerSecond != q.MaxClaimsPerSecond) {
		qs.dispatch.Announce(q.ID, time.Time{})
	}
	return q, err
}

// Page selects a page of a list.
type Page struct {
	// Size defaults to 100 and is capped at 1000.
	Size int
	// Token is the value returned with the previous page, or empty for the first page.
	Token string
}

// ListQueues returns a page of queues in bytewise name order. nextToken is empty on the last page.
// The list has only the queues on which the caller has the observer role.
func (qs *Queues) ListQueues(ctx context.Context, c Caller, p Page) (_ []storage.Queue, nextToken string, err error) {
	defer wrapError(ctx, &err)
	if ctx, err = qs.beginUnscoped(ctx, &c, actListQueues); err != nil {
		return nil, "", err
	}
	var v validator
	size := v.pageSize(p.Size)
	after := v.queuePageToken(p.Token)
	if err := v.err(); err != nil {
		return nil, "", err
	}
	list, err := qs.resolver(c).list(ctx, after, size+1) // one extra row shows whether more queues follow
	// Only group overrides can make a page too large for a response.
	for i, room := 0, qs.cfg.maxResponseBytes(); i < len(list); i++ {
		if room -= int64(envelopeBytes + 2*len(list[i].GroupOverrides)); room < 0 {
			size = min(size, max(i, 1))
		}
	}
	if len(list) > size {
		return list[:size], queuePageToken(list[size-1].Name), err
	}
	return list, "", err
}

// queuePageToken validates and decodes a page token. It returns the name of the last queue on the
// previous page.
func (v *validator) queuePageToken(token string) string {
	after, _ := base64.RawURLEncoding.DecodeString(strings.TrimPrefix(token, "q"))
	if token != "" && (queuePageToken(string(after)) != token || validateQueue(string(after)) != nil) {
		v.malformed("page_token")
	}
	return string(after)
}

func queuePageToken(name string) string {
	return "q" + base64.RawURLEncoding.EncodeToString([]byte(name))
}
