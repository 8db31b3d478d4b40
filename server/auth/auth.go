// Package auth describes who a caller is and what the caller may do. A transport verifies a
// credential and builds a [Principal]. The server enforces the principal's grants and limits.
// See docs/reference/access.md.
package auth

import (
	"context"
	"fmt"
	"math"
	"strings"
	"time"
)

// Role names a set of operations.
type Role string

const (
	// Producer enqueues messages and waits for their outcome.
	Producer Role = "producer"
	// Worker claims messages, renews their leases and reports their outcome.
	Worker Role = "worker"
	// Observer reads queues, statistics and messages, but not payloads or results.
	Observer Role = "observer"
	// Operator includes Observer and adds repairs, such as pausing a queue or redriving messages.
	// It cannot read payloads or results, enqueue messages or delete anything.
	Operator Role = "operator"
	// Admin manages queues and messages. It includes all other roles.
	Admin Role = "admin"
)

// Includes reports whether r permits everything that other does.
func (r Role) Includes(other Role) bool {
	return r == other || r == Admin || (r == Operator && other == Observer)
}

// Grant gives a role on the queues whose names match a pattern. Its text form is "role:pattern",
// such as "worker:emails.*".
type Grant struct {
	Role Role
	// Pattern must match the whole queue name and is case-sensitive. A "*" matches any sequence of
	// characters, including an empty one. Every other character matches only itself.
	Pattern string
}

// ParseGrant parses the text form of a Grant. It rejects an unknown role and an empty pattern.
func ParseGrant(s string) (Grant, error) {
	role, pattern, _ := strings.Cut(s, ":")
	switch Role(role) {
	case Producer, Worker, Observer, Operator, Admin:
	default:
		return Grant{}, fmt.Errorf("grant %q has an unknown role; use producer, worker, observer, operator or admin, as in worker:emails", s)
	}
	if pattern == "" {
		return Grant{}, fmt.Errorf("grant %q has no queue pattern; use %s:NAME for one queue or %[2]s:* for all queues", s, role)
	}
	return Grant{Role(role), pattern}, nil
}

// String returns the text form of g.
func (g Grant) String() string { return string(g.Role) + ":" + g.Pattern }

// MarshalText implements encoding.TextMarshaler.
func (g Grant) MarshalText() ([]byte, error) { return []byte(g.String()), nil }

// UnmarshalText implements encoding.TextUnmarshaler.
func (g *Grant) UnmarshalText(text []byte) (err error) {
	*g, err = ParseGrant(string(text))
	return err
}

// Matches reports whether g.Pattern matches a queue name. Unlike path.Match, it gives no special
// meaning to "/", "?", "[" or a backslash, all of which are valid in queue names.
func (g Grant) Matches(name string) bool {
	literal, pattern, wildcard := strings.Cut(g.Pattern, "*")
	if !wildcard {
		return name == literal
	}
	name, ok := strings.CutPrefix(name, literal)
	for ok {
		if literal, pattern, wildcard = strings.Cut(pattern, "*"); !wildcard {
			return strings.HasSuffix(name, literal)
		}
		_, name, ok = strings.Cut(name, literal)
	}
	return false
}

// Unlimited disables one of a principal's [Limits], even if the server has a default for it.
const Unlimited = -1

// Limits restricts one principal's use of one replica. In a Principal, a zero field selects the
// server's default. In the server's defaults, a zero field means no limit.
type Limits struct {
	// Rate is the maximum number of calls per second. A batch counts as one call. Three kinds of
	// request do not count toward Rate: lease renewals, reports of a message's outcome, and
	// requests sent on an open stream. Each kind has its own limit, which is 10 times Rate or 1,000
	// per second, whichever is higher.
	Rate float64 `json:"rate,omitempty" yaml:"rate,omitempty"`
	// Waiters is the maximum number of Claim and WaitMessage calls that wait at the same time. If it
	// is zero in the server's defaults too, the principal may have as many as it leaves free for others.
	Waiters int `json:"waiters,omitempty" yaml:"waiters,omitempty"`
	// Streams is the maximum number of open Heartbeat streams.
	Streams int `json:"streams,omitempty" yaml:"streams,omitempty"`
	// Queues is the maximum number of existing queues that the principal has created, on any
	// replica. If it is zero in the server's defaults too, the principal may have as many as it
	// leaves free for others.
	Queues int `json:"queues,omitempty" yaml:"queues,omitempty"`
	// Messages is the maximum number of unfinished messages in all queues to which the principal
	// may add messages.
	Messages int `json:"messages,omitempty" yaml:"messages,omitempty"`
}

// Validate returns an error unless every field is zero, a finite positive number or [Unlimited].
func (l Limits) Validate() error {
	for _, n := range []float64{l.Rate, float64(l.Waiters), float64(l.Streams), float64(l.Queues), float64(l.Messages)} {
		if math.IsNaN(n) || math.IsInf(n, 0) || (n < 0 && n != Unlimited) {
			return fmt.Errorf("limits are rate %v, waiters %d, streams %d, queues %d and messages %d; "+
				"each must be a positive number, 0 for the default or -1 for no limit",
				l.Rate, l.Waiters, l.Streams, l.Queues, l.Messages)
		}
	}
	return nil
}

// Identity is an entry of the auth file through which a caller gets grants, such as a certificate's
// name or an OpenID Connect group. It holds no secret and no grants, so it can be stored.
type Identity struct {
	Kind  string `json:"kind"`
	Value string `json:"value"`
}

// String returns the kind and the quoted value.
func (id Identity) String() string { return fmt.Sprintf("%s %q", id.Kind, id.Value) }

// Principal is an authenticated caller. Concurrent requests may share a Principal, so it must not
// be modified after its first use.
type Principal struct {
	// Name identifies the principal in the audit log. Principals with the same name share their
	// limits. They also share claim ids, which are the idempotency keys of claim requests. If one
	// such principal reuses another's claim id, it receives the messages claimed with that id.
	Name string
	// Credential identifies, in the audit log, the token, certificate or session with which the
	// principal authenticated. It must not be a secret.
	Credential string
	// Identities lists the entries of the auth file from which Grants and Limits come. They stay the
	// same when a credential is renewed. The server's own principals have none.
	Identities []Identity
	// Grants lists everything that the principal may do.
	Grants []Grant
	Limits Limits
	// Expires is when the credential stops being valid. The zero value means never.
	Expires time.Time
	// Revoked, if not nil, is cancelled when the credential is revoked or its grants or limits
	// change. After that, or after Expires, the broker rejects the principal's new calls and ends
	// its open streams and waiting calls.
	Revoked context.Context //nolint:containedctx // lets waiting calls use context.AfterFunc instead of a goroutine
}

// Unrestricted returns a principal that has the admin role on all queues and no limits. The
// server uses it for its own parts. Put the name in parentheses, as in "(relay)", so that no
// authenticated caller can have the same name and share its resources.
func Unrestricted(name string) *Principal {
	return &Principal{Name: name, Grants: []Grant{{Admin, "*"}}, Limits: Limits{Unlimited, Unlimited, Unlimited, Unlimited, Unlimited}}
}

// Owner returns the name under which p's use of shared resources is accounted. It is empty for a
// nil principal, which stands for every caller of a server without authentication.
func (p *Principal) Owner() string {
	if p == nil {
		return ""
	}
	return p.Name
}

// Ended reports whether p's credential has been revoked, or has expired at the given time. It is
// false for a nil principal.
func (p *Principal) Ended(now time.Time) bool {
	return p != nil && ((p.Revoked != nil && p.Revoked.Err() != nil) || (!p.Expires.IsZero() && !now.Before(p.Expires)))
}

// Allows reports whether one of p's grants gives it the role on the named queue.
func (p *Principal) Allows(role Role, queue string) bool {
	for _, g := range p.Grants {
		if g.Role.Includes(role) && g.Matches(queue) {
			return true
		}
	}
	return false
}
