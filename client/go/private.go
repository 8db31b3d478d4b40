package queuebox

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"

	"github.com/queuebox/queuebox/client/go/internal/private"
	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// privateAPI gives the subpackages the methods of clientAPI or handleAPI.
type privateAPI = private.API

type (
	clientAPI struct{ *Client }
	handleAPI struct{ *Handle }
)

// RecordTx passes the messages of [Queue.EnqueueTx] to a txRecorder. It must precede any other call.
func (c clientAPI) RecordTx(recorder any) { c.txRecorder = recorder.(txRecorder) }

// transactionContract is the version of the lock statements that this client supports.
const transactionContract = 1

// LockSQL fills in the defaults of config, and fetches the lock statements of its queue. It returns
// ErrUnimplemented if the storage engine has no SQL.
func (c clientAPI) LockSQL(ctx context.Context, config *WorkerConfig) (private.LockSQL, error) {
	if v := config.check(); v != nil {
		return private.LockSQL{}, v.err("transaction sql")
	}
	if config.Prefetch != 0 {
		return private.LockSQL{}, invalid("prefetch", "is %d, but a row-lock or advisory-lock worker cannot prefetch; set it to 0",
			config.Prefetch).err("transaction sql")
	}

	*config = config.withDefaults(c.Client)
	resp, err := produce(ctx, c.Client, "transaction sql", retryAlways,
		c.admin.GetTransactionSql, &queueboxv1.GetTransactionSqlRequest{Queue: config.Queue})
	if err != nil {
		return private.LockSQL{}, err
	}
	if resp.GetContractVersion() != transactionContract {
		return private.LockSQL{}, fmt.Errorf("queuebox: transaction sql: server uses contract version %d but this client supports version %d; use matching releases",
			resp.GetContractVersion(), transactionContract)
	}

	text := map[string]string{}
	for _, s := range resp.GetStatements() {
		text[s.GetName()] = s.GetSql()
	}
	return private.LockSQL{Dialect: resp.GetDialect(), Take: text["take"], Lock: text["lock"], Unlock: text["unlock"]}, nil
}

// ClaimContext is like Handle.Context, but a cancellation request does not end it.
func (h handleAPI) ClaimContext() context.Context { return h.ctx }

// Confirm returns nil once at least a fifth of the lease is certainly left, renewing it first if
// necessary. The error is why the claim or ctx ended. Calls on one handle must not overlap.
func (h handleAPI) Confirm(ctx context.Context) error {
	if h.confirm(ctx) {
		return nil
	}
	return cmp.Or(context.Cause(h.ctx), context.Cause(ctx), ErrAlreadySettled) //nolint:contextcheck // only reads the causes
}

// detachedClaim is a claim that the application is settling in a database transaction. Report the
// result by calling Settled, Lost, Unknown or Resume. Only the first such call has an effect.
type detachedClaim struct {
	handle *Handle
	once   sync.Once
}

// Detach prepares the claim for settlement in a database transaction.
//
// Detach stops lease renewal. Lease expiry then no longer cancels the handle's context, because the
// transaction's lock on the message row keeps other workers from claiming the message. Detach
// returns ErrClaimLost if the claim is lost, and ErrAlreadySettled if the handle is already settled
// or detached.
func (h handleAPI) Detach() (private.DetachedClaim[Client, FollowUp], error) {
	if _, _, err := h.beginSettle("detach"); err != nil {
		return nil, err
	}
	h.renewer.mu.Lock()
	defer h.renewer.mu.Unlock()
	h.detached = true
	return &detachedClaim{handle: h.Handle}, nil
}

// Client returns the client that made the claim.
func (s *detachedClaim) Client() *Client { return s.handle.renewer.client }

// Queue returns the name of the message's queue.
func (s *detachedClaim) Queue() string { return s.handle.message.Queue }

// MessageID returns the message ID.
func (s *detachedClaim) MessageID() string { return s.handle.message.ID }

// Token returns the claim token. It is a secret and must not be logged.
func (s *detachedClaim) Token() string { return *s.handle.token }

// Output returns the values from [ResultQueue.SetResult] and [Queue.FollowUp]. A transaction that
// completes the message must store them. The follow-ups have the group and the batch that they
// inherit, because the server cannot tell which message the transaction has completed.
func (s *detachedClaim) Output() (result []byte, followUps []FollowUp) {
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
func (s *detachedClaim) Settled() { s.once.Do(func() { s.handle.finish(ErrAlreadySettled) }) }

// Lost records that the database refused the claim, and cancels the handle's context. It
// returns an error that matches ErrClaimLost, unless Settled, Unknown or Resume was called first.
func (s *detachedClaim) Lost() error {
	s.once.Do(func() {
		s.handle.finish(lossOf("client transaction", "", "the claim is no longer valid in this database; roll back the transaction"))
	})
	return context.Cause(s.handle.ctx)
}

// Unknown records that the commit could not be confirmed, and cancels the handle's context. If the
// transaction did not commit, the message is redelivered.
func (s *detachedClaim) Unknown(err error) {
	s.once.Do(func() { s.handle.finish(fmt.Errorf("queuebox: client transaction: %w: %w", ErrOutcomeUnknown, err)) })
}

// Resume restarts lease renewal after a rollback. If the lease has expired in the meantime, the
// claim is lost.
func (s *detachedClaim) Resume() { s.once.Do(s.handle.resume) }
