// Package mongotx settles claims and enqueues messages inside a MongoDB transaction, so that these
// operations commit atomically with your own writes. Your collections and the queues must be in the
// same replica set or sharded cluster. No function contacts the QueueBox server.
//
// Each function takes the database named in the QueueBox server's --storage URL. Your collections
// may be in any database of the same mongo.Client. By default, MongoDB aborts a transaction after
// 60 seconds.
package mongotx

import (
	"context"
	"encoding/base32"
	"encoding/binary"
	"errors"
	"fmt"
	"time"

	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
	"go.mongodb.org/mongo-driver/v2/mongo/readconcern"
	"go.mongodb.org/mongo-driver/v2/mongo/readpref"

	queuebox "github.com/queuebox/queuebox/client/go"
	"github.com/queuebox/queuebox/client/go/internal/clienttx"
	"github.com/queuebox/queuebox/client/go/internal/decision"
	"github.com/queuebox/queuebox/client/go/internal/errtext"
)

// These values must match the server's definitions in the packages storage and storage/mongodb.
const (
	collectionName  = "queuebox"
	stateProcessing = 1
	stateSettling   = 3
	stageLeased     = 10
	maxPayloadBytes = 7 << 20

	actionComplete   = 1
	actionRetry      = 2
	actionDeadLetter = 3
)

// These limits are listed in docs/reference/errors.md.
const (
	maxNameBytes = 255
	maxDelay     = 10 * 365 * 24 * time.Hour
)

// Work performs the writes that commit with the settlement. It must pass ctx, which carries the
// transaction, to every operation. Work is rerun in a new transaction after a conflict, so it must
// have no side effects outside the transaction.
type Work func(ctx context.Context) error

// Complete runs work and completes the message in one transaction. work may be nil.
//
// During the transaction a document lock protects the claim, so work may outlast the lease. The
// transaction also stores any result passed to [queuebox.ResultQueue.SetResult], and enqueues any
// messages added with [queuebox.Queue.FollowUp] as if by [Enqueue]. In a [queuebox.JobHandler],
// pass job.Handle as h.
//
// Complete still runs if ctx has ended with the cause [queuebox.ErrCancelled] or [queuebox.ErrStopped],
// and then has no deadline. If ctx ends otherwise or work fails, it rolls back, resumes lease renewal
// and returns the error. Outside a worker, then settle h, as with [queuebox.Handle.Retry].
// [queuebox.ErrClaimLost] means that the claim was already lost and nothing was committed.
// [queuebox.ErrOutcomeUnknown] means that the commit could not be confirmed.
func Complete(ctx context.Context, db *mongo.Database, h *queuebox.Handle, work Work) (queuebox.Settled, error) {
	if clienttx.IsFake(h) {
		return settleFake(ctx, db, h, clienttx.Complete(), work)
	}
	return settle(ctx, db, h, bson.M{"mark.action": actionComplete}, work)
}

// Retry is like [Complete] but schedules the message for redelivery. Without RetryAfter, the server
// computes the delay later from the queue's retry policy, so the returned AvailableTime is zero.
//
// If cancellation of the message was requested, or a newer version has replaced it, Retry cancels
// the message instead. Otherwise, if the message has expired or has no delivery attempts left, Retry
// dead-letters it.
func Retry(ctx context.Context, db *mongo.Database, h *queuebox.Handle, cause error, work Work) (queuebox.Settled, error) {
	if clienttx.IsFake(h) {
		return settleFake(ctx, db, h, clienttx.Retry(decision.ForRetry(cause)), work)
	}
	d := decision.ForRetry(cause)
	mark := bson.M{"mark.action": actionRetry, "mark.error": errtext.OfFailure(d.Text)}
	if d.Delay != 0 {
		mark["mark.delayMs"] = milliseconds(d.Delay)
	}
	return settle(ctx, db, h, mark, work)
}

// DeadLetter is like [Complete] but dead-letters the message. If a newer version has replaced the
// message, DeadLetter cancels it instead.
func DeadLetter(ctx context.Context, db *mongo.Database, h *queuebox.Handle, reasonCode string, cause error, work Work) (queuebox.Settled, error) {
	if len(reasonCode) > maxNameBytes {
		return queuebox.Settled{}, clienttx.InvalidArgument("dead-letter", "reason_code", fmt.Sprintf("has %d bytes; the limit is %d", len(reasonCode), maxNameBytes))
	}
	if clienttx.IsFake(h) {
		return settleFake(ctx, db, h, clienttx.DeadLetter(reasonCode, errtext.Describe(cause)), work)
	}
	text := errtext.OfFailure(errtext.Describe(cause))
	return settle(ctx, db, h, bson.M{"mark.action": actionDeadLetter, "mark.reasonCode": reasonCode, "mark.error": text}, work)
}

// settleFake settles a handle of package queueboxtest. The transaction contains only work.
func settleFake(ctx context.Context, db *mongo.Database, h *queuebox.Handle, m clienttx.Mark, work Work) (queuebox.Settled, error) {
	return clienttx.SettleFake(ctx, h, m, func(ctx context.Context) error {
		if work == nil {
			return nil
		}
		return transact(ctx, db, work)
	})
}

var errLost = errors.New("the claim is lost")

func settle(ctx context.Context, db *mongo.Database, h *queuebox.Handle, mark bson.M, work Work) (queuebox.Settled, error) {
	ctx = clienttx.SettleContext(ctx)
	claim, err := clienttx.Detach(h)
	if err != nil {
		return queuebox.Settled{}, err
	}
	defer claim.Resume() // does nothing after claim.Settled, claim.Lost or claim.Unknown

	var followUps []queuebox.FollowUp
	if mark["mark.action"] == actionComplete {
		var result []byte
		if result, followUps = claim.Output(); len(result) > 0 {
			mark["result"] = result
		}
		if err := checkSize("complete", "result", result); err != nil {
			return queuebox.Settled{}, err
		}
	}

	session, err := db.Client().StartSession()
	if err != nil {
		return queuebox.Settled{}, err
	}
	defer session.EndSession(context.WithoutCancel(ctx))

	var (
		settled    queuebox.Settled
		committing bool
	)
	_, err = session.WithTransaction(ctx, func(ctx context.Context) (_ any, err error) {
		settled, err = writeMark(ctx, db, claim, mark)
		if err == nil && work != nil {
			err = work(ctx)
		}
		if err == nil && !session.TransactionRunning() {
			// work committed or aborted the transaction itself. Without this error, WithTransaction
			// would report success in either case.
			err = errors.New("mongotx: the callback committed or aborted the transaction itself; instead, return nil to commit or an error to roll back")
		}

		for i := 0; err == nil && i < len(followUps); i++ {
			_, err = Enqueue(ctx, db, followUps[i].Queue, followUps[i].NewMessage, WithTracer(claim.Client().Tracer()))
		}
		committing = err == nil
		return nil, err
	}, options.Transaction().SetReadConcern(readconcern.Snapshot()).SetReadPreference(readpref.Primary()).
		SetWriteConcern(durable()))
	switch {
	case err == nil:
		claim.Settled()
		return settled, nil
	case errors.Is(err, errLost):
		return queuebox.Settled{}, claim.Lost()
	case committing:
		claim.Unknown(err)
		return queuebox.Settled{}, fmt.Errorf("mongotx: %w: %w", queuebox.ErrOutcomeUnknown, err)
	}
	return queuebox.Settled{}, err
}

// marked holds the fields of a message's document that determine the outcome of a settlement. Its
// Mark field is what writeMark recorded: the requested action, its time and any retry delay.
type marked struct {
	Attempt         int32     `bson:"attempt"`
	MaxAttempts     int32     `bson:"maxAttempts"`
	CancelRequested bool      `bson:"cancelRequested"`
	Replaced        bool      `bson:"replaced"`
	ExpireTime      time.Time `bson:"expireTime"`
	LeaseEnd        time.Time `bson:"leaseEnd"`
	Mark            struct {
		Action  int       `bson:"action"`
		Time    time.Time `bson:"time"`
		DelayMS *int64    `bson:"delayMs"`
	} `bson:"mark"`
}

// writeMark locks the message's document and records the settlement in it. It returns errLost if
// the claim is no longer valid. It checks the lease after the write, against the time that
// $currentDate stored. A filter on $$NOW would miss a lease that expires while the write waits for
// the lock, because MongoDB evaluates $$NOW before waiting (S13).
func writeMark(ctx context.Context, db *mongo.Database, claim clienttx.DetachedClaim, mark bson.M) (queuebox.Settled, error) {
	id := decode(claim.MessageID())
	token := decode(claim.Token())
	if len(id) < 15 || len(token) < 16 {
		return queuebox.Settled{}, errors.New("mongotx: unknown message id format; use matching releases of the client and the server")
	}
	queue := int64(binary.BigEndian.Uint64(id) >> 8)
	position := int64(binary.BigEndian.Uint64(id[7:]))

	mark["state"] = stateSettling
	mark["task"] = "finish"
	var m marked
	// Fence: the filter matches only a message that is still claimed with this token.
	err := db.Collection(collectionName).FindOneAndUpdate(ctx,
		bson.M{"queue": queue, "_id": documentID{queue, "message", position}, "state": stateProcessing, "token": token[:16], "stage": stageLeased},
		bson.M{"$set": mark, "$currentDate": bson.M{"mark.time": true, "at": true}},
		options.FindOneAndUpdate().SetHint("_id_").SetReturnDocument(options.After).SetProjection(bson.M{"payload": 0, "result": 0}),
	).Decode(&m)
	if errors.Is(err, mongo.ErrNoDocuments) {
		// No message matched, so either the claim is lost or db is not the server's database. Look
		// for the queue's document to find out which.
		err = db.Collection(collectionName).FindOne(ctx, bson.M{"queue": queue, "_id": documentID{queue, "queue", int64(0)}}).Err()
	}
	if errors.Is(err, mongo.ErrNoDocuments) {
		return queuebox.Settled{}, fmt.Errorf("mongotx: %w: %q; check that the server uses the database %q", queuebox.ErrQueueNotFound, claim.Queue(), db.Name())
	}

	// Fence: the lease must end after the time of the write. If no message matched, both times are
	// zero, so the claim is lost too.
	if err == nil && !m.LeaseEnd.After(m.Mark.Time) {
		err = errLost
	}
	return m.settled(), err
}

// settled returns the outcome that the server will derive from the recorded settlement (S4, S14,
// E7, DB4).
func (m *marked) settled() queuebox.Settled {
	at := m.Mark.Time.UTC()
	switch {
	case m.Mark.Action == actionComplete:
		return queuebox.Settled{Outcome: queuebox.OutcomeCompleted, CompleteTime: at}
	case m.Mark.Action == actionRetry && m.CancelRequested, m.Replaced:
		return queuebox.Settled{Outcome: queuebox.OutcomeCancelled}
	case m.Mark.Action == actionDeadLetter, !m.ExpireTime.IsZero() && !m.ExpireTime.After(at), m.MaxAttempts > 0 && m.Attempt >= m.MaxAttempts:
		return queuebox.Settled{Outcome: queuebox.OutcomeDead}
	case m.Mark.DelayMS != nil:
		return queuebox.Settled{Outcome: queuebox.OutcomeRetried, AvailableTime: at.Add(time.Duration(*m.Mark.DelayMS) * time.Millisecond)}
	}
	return queuebox.Settled{Outcome: queuebox.OutcomeRetried}
}

// documentID is a document's _id. Its fields must stay in this order, because MongoDB treats
// embedded documents as equal only if their fields are in the same order.
type documentID struct {
	Queue int64  `bson:"queue"`
	Kind  string `bson:"kind"`
	Key   any    `bson:"key"`
}

// decode converts a message ID or claim token from text to bytes, reversing the encoding in the
// server's package internal/wireid. It returns nil if the text is malformed.
func decode(text string) []byte {
	data, err := base32.NewEncoding("0123456789abcdefghjkmnpqrstvwxyz").WithPadding(base32.NoPadding).DecodeString(text[min(1, len(text)):])
	if err != nil {
		return nil
	}
	return data
}

func milliseconds(d time.Duration) int64 {
	return (min(max(d, 0), maxDelay) + time.Millisecond - 1).Milliseconds()
}
