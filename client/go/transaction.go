package queuebox

import (
	"context"
	"fmt"
	"slices"
	"sync"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// transactionContract is the version of the [LockSQL] statements that this client supports.
const transactionContract = 1

// LockSQL holds the statements that RunRowLock and RunAdvisoryLock in packages pgxtx and sqltx get
// from the server. See docs/concepts/claim-forms.md.
//
// LockSQL is a preview, so any release may change it.
type LockSQL struct {
	// Dialect names the database engine, such as "postgres" or "sqlite".
	Dialect string
	// Take claims a message inside a transaction. Lock tries to acquire an advisory lock without
	// waiting, and Unlock releases it. All three are empty unless Dialect is "postgres" or "mysql".
	Take, Lock, Unlock string
	// Config is the worker's configuration with its defaults filled in.
	Config WorkerConfig
}

// LockSQL fetches the lock statements of config.Queue. It returns ErrUnimplemented if the
// storage engine has no SQL.
//
// LockSQL is a preview, so any release may change it.
func (c *Client) LockSQL(ctx context.Context, config WorkerConfig) (LockSQL, error) {
	if v := config.check(); v != nil {
		return LockSQL{}, v.err("transaction sql")
	}
	resp, err := produce(ctx, c, "transaction sql", retryAlways,
		c.admin.GetTransactionSql, &queueboxv1.GetTransactionSqlRequest{Queue: config.Queue})
	if err != nil {
		return LockSQL{}, err
	}
	if resp.GetContractVersion() != transactionContract {
		return LockSQL{}, fmt.Errorf("queuebox: transaction sql: server uses contract version %d but this client supports version %d; use matching releases",
			resp.GetContractVersion(), transactionContract)
	}
	text := map[string]string{}
	for _, s := range resp.GetStatements() {
		text[s.GetName()] = s.GetSql()
	}
	return LockSQL{Dialect: resp.GetDialect(), Take: text["take"], Lock: text["lock"], Unlock: text["unlock"], Config: config.withDefaults(c)}, nil
}

// DetachedClaim is a claim that the application is settling in a database transaction. Report the
// result by calling Settled, Lost, Unknown or Resume. Only the first such call has an effect.
//
// DetachedClaim is a preview, so any release may change it.
type DetachedClaim struct {
	handle *Handle
	once   sync.Once
}

// Detach prepares the claim for settlement in a database transaction. Most programs use pgxtx,
// sqltx or mongotx instead of calling it directly.
//
// Detach stops lease renewal. Lease expiry then no longer cancels the handle's context, because the
// transaction's lock on the message row keeps other workers from claiming the message. Detach
// returns ErrClaimLost if the claim is lost, and ErrAlreadySettled if the handle is already settled
// or detached.
//
// Detach is a preview, so any release may change it.
func (h *Handle) Detach() (*DetachedClaim, error) {
	if _, _, err := h.beginSettle("detach"); err != nil {
		return nil, err
	}
	h.renewer.mu.Lock()
	defer h.renewer.mu.Unlock()
	h.detached = true
	return &DetachedClaim{handle: h}, nil
}

// Client returns the client that made the claim.
func (s *DetachedClaim) Client() *Client { return s.handle.renewer.client }

// Queue returns the name of the message's queue.
func (s *DetachedClaim) Queue() string { return s.handle.message.Queue }

// MessageID returns the message ID.
func (s *DetachedClaim) MessageID() string { return s.handle.message.ID }

// Token returns the claim token. It is a secret and must not be logged.
func (s *DetachedClaim) Token() string { return *s.handle.token }

// Output returns the values from [Queue.SetResult] and [Queue.FollowUp]. A transaction that
// completes the message must store them. The follow-ups have the group and the batch that they
// inherit, because the server cannot tell which message the transaction has completed.
func (s *DetachedClaim) Output() (result []byte, followUps []FollowUp) {
	result, followUps = s.handle.output()
	followUps = slices.Clone(followUps)
	for i := range followUps {
		followUps[i].inherit(s.handle.message)
	}
	return result, followUps
}

func (f *FollowUp) inherit(parent *Message) {
	if parent.GroupKey != "" && f.GroupKey == "" && !f.LeaveGroup {
		f.GroupKey = parent.GroupKey
		f.groupInherited = true
	}
	// As a member, a callback of the parent's batch would wait for itself.
	awaits := f.AfterBatch == parent.BatchKey && f.Queue == parent.BatchQueue
	if parent.BatchKey != "" && f.BatchKey == "" && !f.LeaveBatch && !f.ReplacePending && !awaits {
		f.BatchKey = parent.BatchKey
		f.BatchQueue = parent.BatchQueue
		f.batchInherited = true
	}
}

// Settled records that the transaction committed, and cancels the handle's context.
func (s *DetachedClaim) Settled() { s.once.Do(func() { s.handle.finish(ErrAlreadySettled) }) }

// Lost records that the database refused the claim, and cancels the handle's context. It
// returns an error that matches ErrClaimLost, unless Settled, Unknown or Resume was called first.
func (s *DetachedClaim) Lost() error {
	s.once.Do(func() {
		s.handle.finish(lossOf("client transaction", "", "the claim is no longer valid in this database; roll back the transaction"))
	})
	return context.Cause(s.handle.ctx)
}

// Unknown records that the commit could not be confirmed, and cancels the handle's context. If the
// transaction did not commit, the message is redelivered.
func (s *DetachedClaim) Unknown(err error) {
	s.once.Do(func() { s.handle.finish(fmt.Errorf("queuebox: client transaction: %w: %w", ErrOutcomeUnknown, err)) })
}

// Resume restarts lease renewal after a rollback. If the lease has expired in the meantime, the
// claim is lost.
func (s *DetachedClaim) Resume() { s.once.Do(s.handle.resume) }
