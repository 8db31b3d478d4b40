package admin

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/storage"
)

// Declared is the result of a declaration.
type Declared struct {
	Queue storage.Queue
	// Applied is true if the call created the queue or changed its declaration.
	Applied bool
	// Differences lists the declared settings that the queue does not have.
	Differences []api.Difference
}

// declaration says what a call may do to a queue.
type declaration struct {
	queue    string
	owner    api.Owner
	settings api.Settings
	defaults storage.QueueSettings
	// create allows it to create a missing queue, and replace to change an existing one.
	create, replace bool
	// replaceUnused allows it to change a queue that nobody has configured and no worker has used.
	replaceUnused bool
	// deferring keeps it from replacing a worker's declaration.
	deferring bool
}

// DeclareQueue creates a missing queue with the settings s. If the queue exists and c is one of its
// workers, s replaces its previous declaration. Without Config.CreateQueues it changes nothing, and
// fails with [api.ReasonQueueNotFound] if there is no queue. Errors and differences name the fields
// of the DeclareQueue request.
func (a *Admin) DeclareQueue(ctx context.Context, c access.Caller, name string, s api.Settings) (Declared, error) {
	return a.declareQueue(ctx, c, name, s, false)
}

// DeclareQueueDeferring is DeclareQueue for a process that may not be one of the queue's workers,
// whatever its role. It does not replace settings that DeclareQueue has declared. A producer's
// enqueue can create the queue first, so it needs no worker role while the queue is not yet in use.
func (a *Admin) DeclareQueueDeferring(ctx context.Context, c access.Caller, name string, s api.Settings) (Declared, error) {
	return a.declareQueue(ctx, c, name, s, true)
}

func (a *Admin) declareQueue(ctx context.Context, c access.Caller, name string, s api.Settings, deferring bool) (res Declared, err error) {
	defer api.WrapError(ctx, &err)
	if ctx, err = a.access.Begin(ctx, &c, access.ActDeclareQueue); err != nil {
		return res, err
	}

	worker := c.As(access.ActClaim)
	res, err = a.declare(ctx, c, declaration{
		queue:         name,
		owner:         api.OwnerDeclaration,
		settings:      s,
		defaults:      a.catalog.Defaults(name),
		deferring:     deferring,
		create:        a.cfg.CreateQueues,
		replace:       a.cfg.CreateQueues && a.access.Permits(&worker, name),
		replaceUnused: a.cfg.CreateQueues && deferring,
	})

	const policy = "retry_policy."
	if invalid, ok := errors.AsType[*api.Error](err); ok && invalid.Reason == api.ReasonInvalidArgument && len(invalid.Violations) > 0 {
		v := api.Validator{Violations: invalid.Violations}
		for i := range v.Violations {
			v.Violations[i].Field = strings.TrimPrefix(v.Violations[i].Field, policy)
		}
		return res, v.Err()
	}

	for i := range res.Differences {
		d := &res.Differences[i]
		d.Field = strings.TrimPrefix(d.Field, policy)
		if d.Field == api.SettingOrdering {
			blocks := res.Queue.Ordering == storage.OrderingBlockOnDead
			*d = api.Difference{Field: "block_on_dead", Declared: strconv.FormatBool(!blocks), Stored: strconv.FormatBool(blocks)}
		}
	}
	return res, err
}

// ConfigureQueue is DeclareQueue for the server's configuration file, whose declaration is kept
// apart from an application's and beats it. If s is nil, it only creates a missing queue. The given
// defaults replace the server's, and Config.CreateQueues does not apply.
func (a *Admin) ConfigureQueue(ctx context.Context, c access.Caller, name string, s *api.Settings, defaults storage.QueueSettings) (res Declared, err error) {
	defer api.WrapError(ctx, &err)
	if ctx, err = a.access.Begin(ctx, &c, access.ActCreateQueue); err != nil {
		return res, err
	}
	d := declaration{queue: name, owner: api.OwnerConfiguration, defaults: defaults, create: true}
	if s != nil {
		d.settings = *s
		d.replace = true
	}
	return a.declare(ctx, c, d)
}

// RaiseDefaultAttempts raises a queue's max_attempts to n, unless it is unlimited or someone has
// chosen that setting.
func (a *Admin) RaiseDefaultAttempts(ctx context.Context, c access.Caller, name string, n int32) (q storage.Queue, err error) {
	defer api.WrapError(ctx, &err)
	if ctx, err = a.access.Begin(ctx, &c, access.ActUpdateQueue); err != nil {
		return q, err
	}
	defer func() { a.access.Audit(ctx, c, name, err, "default_max_attempts", strconv.Itoa(int(n))) }()
	return a.change(ctx, c, name, func(ctx context.Context, store storage.Queues) (storage.Queue, error) {
		old, err := store.GetQueue(ctx, name)
		if err != nil || old.MaxAttempts == 0 || !api.HasDefaultAttempts(&old.QueueSettings) {
			return old, err
		}
		s := old.QueueSettings
		s.MaxAttempts = max(s.MaxAttempts, n)
		return a.replace(ctx, c, store, old, s)
	})
}

func (a *Admin) declare(ctx context.Context, c access.Caller, d declaration) (Declared, error) {
	var v api.Validator
	v.NewQueue("queue", d.queue)
	if err := v.Err(); err != nil {
		return Declared{}, err
	}
	if err := api.CheckDeclaration(d.settings, d.defaults); err != nil {
		return Declared{}, err
	}

	var version int64 // of the queue as it was found
	q, err := a.change(ctx, c, d.queue, func(ctx context.Context, store storage.Queues) (storage.Queue, error) {
		old, err := store.GetQueue(ctx, d.queue)
		version = old.Version
		if errors.Is(err, storage.ErrQueueNotFound) && d.create {
			return a.createDeclared(ctx, c, d)
		}
		if err != nil {
			return old, err
		}

		if allowed, err := a.mayReplace(ctx, &d, &old); err != nil || !allowed {
			return old, err
		}

		s, err := api.Declare(old.QueueSettings, d.defaults, d.owner, d.settings, d.deferring)
		if err != nil {
			return old, err
		}
		return a.replace(ctx, c, store, old, s)
	})
	if err != nil {
		return Declared{}, err
	}

	applied := q.Version != version
	if applied {
		a.access.Audit(ctx, c, d.queue, nil, "settings", access.AuditText(d.settings.String()))
	}
	return Declared{Queue: q, Applied: applied, Differences: d.settings.Differences(&q.QueueSettings)}, nil
}

// mayReplace reports whether d may replace the declaration of q.
func (a *Admin) mayReplace(ctx context.Context, d *declaration, q *storage.Queue) (bool, error) {
	switch {
	case d.deferring && api.DeclaredByWorker(&q.QueueSettings):
		return false, nil
	case d.replace:
		return true, nil
	case !d.replaceUnused || q.Paused || api.Configured(&q.QueueSettings):
		return false, nil
	case api.Declares(&q.QueueSettings, d.settings):
		return false, nil // nothing would change, so do not read the messages
	}
	return a.unused(ctx, q)
}

// unused reports whether the messages of q show that no worker has claimed from it.
func (a *Admin) unused(ctx context.Context, q *storage.Queue) (bool, error) {
	// The counts miss a message that was claimed and is now ready, scheduled or cancelled. Workers
	// take the oldest messages first, so look at those too.
	const checked = 100
	page, err := a.db.ListMessages(ctx, storage.ListMessagesParams{QueueID: q.ID, OldestFirst: true, Limit: checked})
	if err != nil || slices.ContainsFunc(page.Messages, func(m storage.Message) bool { return !m.ClaimTime.IsZero() }) {
		return false, err
	}
	st, err := a.db.QueueStats(ctx, q.ID, storage.CountOptions{Completed: true})
	if err != nil || st.Running+st.LeaseExpired+st.Retrying+st.Completed+st.Dead > 0 {
		return false, err
	}
	if st.AsOf.Sub(q.CreateTime) < q.CompletedRetention {
		return true, nil
	}
	// Retention may have removed what workers did, unless one of the first messages still waits.
	return !st.OldestReady.IsZero() && st.OldestReady.Sub(q.CreateTime) < time.Minute, nil
}

func (a *Admin) createDeclared(ctx context.Context, c access.Caller, d declaration) (storage.Queue, error) {
	s, err := api.Declare(d.defaults, d.defaults, d.owner, d.settings, d.deferring)
	if err != nil {
		return storage.Queue{}, err
	}
	q, err := a.create(ctx, &c, d.queue, s)
	if errors.Is(err, storage.ErrQueueExists) {
		return q, errRaced
	}
	return q, err
}
