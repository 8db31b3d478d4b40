package console

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/broker/maintenance"
	"github.com/queuebox/queuebox/server/internal/store"
	"github.com/queuebox/queuebox/storage"
)

const (
	sessionKind = "session"
	// A session ends sessionIdle after its record's last write, or sessionLifetime after its first.
	// Activity rewrites the record at most once per sessionTouch.
	sessionIdle     = time.Hour
	sessionLifetime = 12 * time.Hour
	sessionTouch    = time.Minute

	maxSessionsPerPrincipal = 20
	// maxSessionLookups limits concurrent lookups. They precede authentication, so anyone can cause
	// them, and they must not occupy many database connections.
	maxSessionLookups = 2
	sessionsPerRead   = 100
	// sweepInterval is how often idle sessions are deleted.
	sweepInterval = 10 * time.Minute
)

// Sessions stores the web console's sessions in the database, where every replica finds them.
//
// A session holds an identity: an opaque value from which the transport derives the principal for
// each request. The identity must not contain a secret.
type Sessions struct {
	db      *store.DB
	access  *access.Control
	lookups chan struct{}
	// swept is the name of the last record that the running sweep has examined.
	swept string
}

// NewSessions returns a Sessions, and adds to jobs the job that deletes idle sessions.
func NewSessions(db *store.DB, ac *access.Control, jobs *maintenance.Runner) *Sessions {
	s := &Sessions{db: db, access: ac, lookups: make(chan struct{}, maxSessionLookups)}
	jobs.Add("sessions", sweepInterval, s.sweepSessions)
	return s
}

// IdentityResolver returns the principal that a session's identity has now.
type IdentityResolver func(identity []byte) (*auth.Principal, error)

// sessionBody is the body of a session's record.
type sessionBody struct {
	Identity []byte `json:"identity"`
	// Started is zero until the record is rewritten. Until then, its write time serves instead.
	Started time.Time `json:"started,omitzero"`
}

// A session id has the form OWNER.SECRET, and its record is named OWNER.HASH. OWNER is derived from
// the principal's name, so that a principal's sessions form a range of records.
func sessionOwner(p *auth.Principal) string { return hashText(p.Owner())[:32] }

func sessionName(id string) (name string, ok bool) {
	owner, _, _ := strings.Cut(id, ".")
	_, err := hex.DecodeString(owner)
	return owner + "." + hashText(id), err == nil && len(owner) == 32
}

func hashText(s string) string {
	sum := sha256.Sum256([]byte(s))
	return hex.EncodeToString(sum[:])
}

// sessionLabel identifies a session in the audit log.
func sessionLabel(id string) string { return hashText(id)[:12] }

// StartSession stores a session for the caller and returns its id, which is a secret. If the
// principal then has more than 20 sessions, the least recently used ones end.
func (s *Sessions) StartSession(ctx context.Context, c access.Caller, identity []byte) (id string, err error) {
	if ctx, err = s.access.Begin(ctx, &c, access.ActSignIn); err != nil {
		return "", err
	}
	owner := sessionOwner(c.Principal)
	id = owner + "." + rand.Text()
	defer func(label string) { s.access.Audit(ctx, c, "", err, "session", label) }(sessionLabel(id))
	// Make room after the write, so that the last of several concurrent calls sees all the others.
	// Finish even if the caller leaves, who could otherwise exceed the limit at will.
	call, cancel := context.WithTimeout(context.WithoutCancel(ctx), store.StatementTimeout)
	defer cancel()
	name, _ := sessionName(id)
	if err := s.put(call, name, 0, sessionBody{Identity: identity}); err != nil {
		return "", api.AsError(err)
	}
	records, err := s.db.ListRecords(call, storage.RecordRange{Kind: sessionKind, After: owner + ".", Before: owner + "/"}, sessionsPerRead)
	records = slices.DeleteFunc(records, func(r storage.Record) bool { return r.Name == name })
	slices.SortFunc(records, func(a, b storage.Record) int { return b.WriteTime.Compare(a.WriteTime) })
	for _, r := range records[min(len(records), maxSessionsPerPrincipal-1):] {
		err = cmp.Or(err, s.remove(call, r.Name, storage.AnyVersion))
	}
	if err != nil {
		return "", api.AsError(err)
	}
	return id, nil
}

// ResumeSession returns the principal of a session. If active is true, the request came from the
// user, and postpones the session's idle timeout. ResumeSession fails with ReasonUnauthenticated if
// the session has ended, and returns an error from resolve unchanged.
func (s *Sessions) ResumeSession(ctx context.Context, id string, active bool, resolve IdentityResolver) (*auth.Principal, error) {
	call, cancel := context.WithTimeout(ctx, store.StatementTimeout)
	defer cancel()
	r, body, err := s.find(call, id)
	if err != nil {
		return nil, api.AsError(err)
	}
	body.Started = cmp.Or(body.Started, r.WriteTime)
	if r.Name == "" || r.Age >= sessionIdle || r.WriteTime.Add(r.Age).Sub(body.Started) >= sessionLifetime {
		return nil, s.access.Reject(ctx, new(access.Caller{}.As(access.ActResumeSession)), "",
			api.Errorf(api.ReasonUnauthenticated, "your session has ended; sign in again").With("cause", "EXPIRED"))
	}
	p, err := resolve(body.Identity)
	if err == nil && active && r.Age >= sessionTouch {
		// The version keeps this write from undoing a sign-out. Ignore a failure, so that operators
		// can still use the console when the disk is full.
		_ = s.put(call, r.Name, r.Version, body)
	}
	return p, err
}

// EndSession ends a session on every replica. It does nothing if the session does not exist.
func (s *Sessions) EndSession(ctx context.Context, id string, resolve IdentityResolver) error {
	call, cancel := context.WithTimeout(ctx, store.StatementTimeout)
	defer cancel()
	r, body, err := s.find(call, id)
	if r.Name != "" {
		p, _ := resolve(body.Identity) // a session ends even if its identity has no principal
		err = s.remove(call, r.Name, storage.AnyVersion)
		s.access.Audit(ctx, access.Caller{Principal: p}.As(access.ActSignOut), "", err, "session", sessionLabel(id))
	}
	if err != nil {
		return api.AsError(err)
	}
	return nil
}

// find returns a session's record, or the zero Record if there is no usable one.
func (s *Sessions) find(ctx context.Context, id string) (_ storage.Record, body sessionBody, _ error) {
	name, ok := sessionName(id)
	if !ok {
		return storage.Record{}, body, nil
	}
	select {
	case s.lookups <- struct{}{}:
		defer func() { <-s.lookups }()
	case <-ctx.Done():
		return storage.Record{}, body, errors.Join(storage.ErrUnavailable, ctx.Err())
	}
	records, err := s.db.GetRecords(ctx, sessionKind, []string{name})
	if len(records) == 1 && json.Unmarshal(records[0].Body, &body) == nil {
		return records[0], body, nil
	}
	return storage.Record{}, body, err
}

func (s *Sessions) put(ctx context.Context, name string, version int64, body sessionBody) error {
	data, err := json.Marshal(body)
	if err != nil {
		return err
	}
	return s.db.PutRecord(ctx, storage.PutRecordParams{Kind: sessionKind, Name: name, Body: data, IfVersion: version})
}

func (s *Sessions) remove(ctx context.Context, name string, version int64) error {
	return s.db.PutRecord(ctx, storage.PutRecordParams{Kind: sessionKind, Name: name, IfVersion: version})
}

// sweepSessions examines the next batch of sessions and deletes the idle ones. A session that has
// outlived sessionLifetime is no longer rewritten, so it becomes idle too.
func (s *Sessions) sweepSessions(ctx context.Context) (more bool, err error) {
	if !s.access.RequiresPrincipal() {
		return false, storage.ErrNotSupported // nobody signs in, so end the job
	}
	records, err := s.db.ListRecords(ctx, storage.RecordRange{Kind: sessionKind, After: s.swept}, sessionsPerRead)
	if err != nil {
		return false, err
	}
	for _, r := range records {
		if r.Age >= sessionIdle {
			if err := s.remove(ctx, r.Name, r.Version); err != nil && !errors.Is(err, storage.ErrVersionMismatch) {
				return false, err
			}
		}
		s.swept = r.Name
	}
	if more = len(records) == sessionsPerRead; !more {
		s.swept = ""
	}
	return more, nil
}
