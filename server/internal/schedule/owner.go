package schedule

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/telemetry/fault"
)

const suspensionAdvice = "restore the role in the auth file, store the schedule again as another principal, or delete it"

// errSuspended makes the runner suspend a stored schedule.
var errSuspended = errors.New("the schedule's owner no longer has the producer role")

// owner refers to the principal that stored a schedule. It holds no grants or limits, so that the
// current auth file decides both.
type owner struct {
	Name       string          `json:"name"`
	Identities []auth.Identity `json:"identities,omitempty"`
}

// principalOf returns o as the auth file now describes it. It returns nil if the auth file has no
// say: either the server has none, or o did not get its grants from one.
func (s *Scheduler) principalOf(o owner) *auth.Principal {
	if len(o.Identities) == 0 || s.cfg.Lookup == nil {
		return nil
	}
	p := s.cfg.Lookup(o.Identities)
	if p != nil {
		p.Name = o.Name
	}
	return p
}

// suspends reports whether p, a result of principalOf, could no longer store a schedule of the queue.
func (s *Scheduler) suspends(p *auth.Principal, queue string) bool {
	return p != nil && !s.access.Permits(new(access.Caller{Principal: p}.As(access.ActPutSchedule)), queue)
}

// ownedQueue identifies the schedules of one owner in one queue. They share a fault, because one
// change of the auth file can suspend thousands.
type ownedQueue struct{ owner, queue string }

func (k ownedQueue) subject() string { return fmt.Sprintf("schedules of %q in %q", k.owner, k.queue) }

// suspension describes the suspended schedules of an ownedQueue.
type suspension struct {
	count int
	// name and identities belong to the schedule whose name sorts first.
	name       string
	identities []auth.Identity
}

// reviewOwners applies the current auth file to the stored schedules, so that a suspension is
// reported without waiting for a tick, and ends when the role returns. Calls must not overlap.
func (s *Scheduler) reviewOwners(ctx context.Context) {
	current := s.runner.suspend()
	for k := range s.suspensions {
		if current[k] == nil {
			s.faults.Clear(api.CauseScheduleSuspended, k.subject())
		}
	}
	for k, found := range current {
		if s.suspensions[k] == nil {
			s.log.WarnContext(ctx, "schedules are suspended, because their owner no longer has the producer role",
				"queue", k.queue, "owner", k.owner, "count", found.count)
		}
		s.faults.Raise(suspensionFault(k, found))
	}
	s.suspensions = current
}

func suspensionFault(k ownedQueue, found *suspension) fault.Fault {
	which := fmt.Sprintf("Schedule %q is", found.name)
	if found.count > 1 {
		which = fmt.Sprintf("Schedule %q and %d more are", found.name, found.count-1)
	}
	return fault.Fault{
		Cause:   api.CauseScheduleSuspended,
		Subject: k.subject(),
		Queue:   k.queue,
		Owner:   k.owner,
		// The replicas get a new auth file at different times.
		Grace: fault.UsualGrace,
		Description: fmt.Sprintf("%s suspended, because the owner %q no longer has the producer role on this queue. To end this, %s.",
			which, k.owner, suspensionAdvice),
		Detail:  fmt.Sprintf("The auth file must grant the role to one of %v.", found.identities),
		Command: api.QueueCommand("schedules list", k.queue),
	}
}

// suspend suspends or resumes each stored schedule as its owner's grants require. It returns the
// suspended ones, apart from those that are paused and therefore lose nothing.
func (r *runner) suspend() map[ownedQueue]*suspension {
	r.mu.Lock()
	defer r.mu.Unlock()

	type lookup struct {
		identities []auth.Identity
		principal  *auth.Principal
	}
	latest := map[string]lookup{} // by owner; saves a lookup for each of an owner's many schedules
	all := map[ownedQueue]*suspension{}
	for _, e := range r.stored {
		d := &e.def
		known := latest[d.Owner.Name]
		if !slices.Equal(known.identities, d.Owner.Identities) {
			known = lookup{d.Owner.Identities, r.scheduler.principalOf(d.Owner)}
			latest[d.Owner.Name] = known
		}

		was := e.suspended
		e.suspended = r.scheduler.suspends(known.principal, d.Queue)
		if was && !e.suspended {
			r.signal()
		}

		if !e.suspended || d.Paused {
			continue
		}
		k := ownedQueue{d.Owner.Name, d.Queue}
		if all[k] == nil {
			all[k] = &suspension{}
		}
		all[k].add(d)
	}
	return all
}

func (u *suspension) add(d *Definition) {
	u.count++
	if u.count == 1 || d.Name < u.name {
		u.name = d.Name
		u.identities = d.Owner.Identities
	}
}
