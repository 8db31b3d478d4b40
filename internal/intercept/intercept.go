// Package intercept runs a hook around the calls to a [storage.Store]. Decorators such as metrics
// and fault injection use it so that they do not each have to forward every method.
package intercept

import (
	"context"
	"errors"
	"time"

	"github.com/queuebox/queuebox/internal/storeop"
	"github.com/queuebox/queuebox/storage"
)

// A Hook runs around one call to a Store method. It either invokes call to forward the request or
// returns an error without forwarding it. A Hook must be safe for concurrent use.
//
// The Store method returns the hook's error. Its result comes from the wrapped Store if
// errors.Is(hookErr, callErr) is true, including when both errors are nil. Otherwise the result is
// the zero value.
type Hook func(ctx context.Context, op storeop.Op, call func() error) error

// Wrap returns a Store that forwards calls to next. It runs hook around every call to a method
// that takes a context.
func Wrap(next storage.Store, hook Hook) storage.Store { return &store{next: next, hook: hook} }

// store is the Store that Wrap returns. It does not embed the wrapped Store, so a method added to
// the interface causes a compile error instead of bypassing the hook.
type store struct {
	next storage.Store
	hook Hook
}

func forward[R any](ctx context.Context, s *store, op storeop.Op, call func() (R, error)) (R, error) {
	var out struct {
		result R
		err    error
	}
	err := s.hook(ctx, op, func() error {
		out.result, out.err = call()
		return out.err
	})
	if !errors.Is(err, out.err) {
		var zero R
		return zero, err
	}
	return out.result, err
}

func (s *store) Capabilities() storage.Capabilities { return s.next.Capabilities() }

func (s *store) Close() error { return s.next.Close() }

func (s *store) TransactionSQL(queue string) (storage.TransactionSQL, error) {
	return s.next.TransactionSQL(queue)
}

func (s *store) Enqueue(ctx context.Context, p storage.EnqueueParams) (storage.EnqueueResult, error) {
	return forward(ctx, s, storeop.Enqueue, func() (storage.EnqueueResult, error) { return s.next.Enqueue(ctx, p) })
}

func (s *store) Claim(ctx context.Context, p storage.ClaimParams) (storage.ClaimResult, error) {
	return forward(ctx, s, storeop.Claim, func() (storage.ClaimResult, error) { return s.next.Claim(ctx, p) })
}

func (s *store) Unclaim(ctx context.Context, p storage.UnclaimParams) (storage.UnclaimResult, error) {
	return forward(ctx, s, storeop.Unclaim, func() (storage.UnclaimResult, error) { return s.next.Unclaim(ctx, p) })
}

func (s *store) QuietQueues(ctx context.Context, ids []int64) ([]storage.QuietQueue, error) {
	return forward(ctx, s, storeop.QuietQueues, func() ([]storage.QuietQueue, error) { return s.next.QuietQueues(ctx, ids) })
}

func (s *store) ProbeReady(ctx context.Context, p storage.ProbeReadyParams) (storage.ProbeReadyResult, error) {
	return forward(ctx, s, storeop.ProbeReady, func() (storage.ProbeReadyResult, error) { return s.next.ProbeReady(ctx, p) })
}

func (s *store) Renew(ctx context.Context, p storage.RenewParams) (storage.RenewResult, error) {
	return forward(ctx, s, storeop.Renew, func() (storage.RenewResult, error) { return s.next.Renew(ctx, p) })
}

func (s *store) Settle(ctx context.Context, p storage.SettleParams) (storage.SettleResult, error) {
	return forward(ctx, s, storeop.Settle, func() (storage.SettleResult, error) { return s.next.Settle(ctx, p) })
}

func (s *store) CheckClaims(ctx context.Context, claims []storage.HeldClaim) (storage.RenewResult, error) {
	return forward(ctx, s, storeop.CheckClaims, func() (storage.RenewResult, error) { return s.next.CheckClaims(ctx, claims) })
}

func (s *store) Notify(ctx context.Context, n storage.Notice) error {
	return s.hook(ctx, storeop.Notify, func() error { return s.next.Notify(ctx, n) })
}

func (s *store) Listen(ctx context.Context, onNotice func(storage.Notice), onConnected func(bool)) error {
	return s.hook(ctx, storeop.Listen, func() error { return s.next.Listen(ctx, onNotice, onConnected) })
}

func (s *store) Now(ctx context.Context) (time.Time, error) {
	return forward(ctx, s, storeop.Now, func() (time.Time, error) { return s.next.Now(ctx) })
}

func (s *store) Ready(ctx context.Context) error {
	return s.hook(ctx, storeop.Ready, func() error { return s.next.Ready(ctx) })
}

func (s *store) Maintain(ctx context.Context) error {
	return s.hook(ctx, storeop.Maintain, func() error { return s.next.Maintain(ctx) })
}

func (s *store) CreateQueue(ctx context.Context, name string, q storage.QueueSettings, maxQueues int) (storage.Queue, error) {
	return forward(ctx, s, storeop.CreateQueue, func() (storage.Queue, error) { return s.next.CreateQueue(ctx, name, q, maxQueues) })
}

func (s *store) GetQueue(ctx context.Context, name string) (storage.Queue, error) {
	return forward(ctx, s, storeop.GetQueue, func() (storage.Queue, error) { return s.next.GetQueue(ctx, name) })
}

func (s *store) DeleteQueue(ctx context.Context, name string, force bool) (storage.Queue, error) {
	return forward(ctx, s, storeop.DeleteQueue, func() (storage.Queue, error) { return s.next.DeleteQueue(ctx, name, force) })
}

func (s *store) ClearDeleted(ctx context.Context, limit int) (bool, error) {
	return forward(ctx, s, storeop.ClearDeleted, func() (bool, error) { return s.next.ClearDeleted(ctx, limit) })
}

func (s *store) GetQueueByID(ctx context.Context, id int64) (storage.Queue, error) {
	return forward(ctx, s, storeop.GetQueueByID, func() (storage.Queue, error) { return s.next.GetQueueByID(ctx, id) })
}

func (s *store) ListQueues(ctx context.Context, after string, limit int) ([]storage.Queue, error) {
	return forward(ctx, s, storeop.ListQueues, func() ([]storage.Queue, error) { return s.next.ListQueues(ctx, after, limit) })
}

func (s *store) UpdateQueue(ctx context.Context, name string, q storage.QueueSettings, version int64) (storage.Queue, error) {
	return forward(ctx, s, storeop.UpdateQueue, func() (storage.Queue, error) { return s.next.UpdateQueue(ctx, name, q, version) })
}

func (s *store) SetPaused(ctx context.Context, name string, paused bool) (storage.Queue, error) {
	return forward(ctx, s, storeop.SetPaused, func() (storage.Queue, error) { return s.next.SetPaused(ctx, name, paused) })
}

func (s *store) QueueStats(ctx context.Context, queueID int64, o storage.CountOptions) (storage.QueueStats, error) {
	op := storeop.LiveStats
	if o.Completed {
		op = storeop.QueueStats
	}
	return forward(ctx, s, op, func() (storage.QueueStats, error) { return s.next.QueueStats(ctx, queueID, o) })
}

func (s *store) SampleQueue(ctx context.Context, p storage.SampleParams) (storage.QueueSample, error) {
	return forward(ctx, s, storeop.SampleQueue, func() (storage.QueueSample, error) { return s.next.SampleQueue(ctx, p) })
}

func (s *store) PutRecord(ctx context.Context, p storage.PutRecordParams) error {
	return s.hook(ctx, storeop.PutRecord, func() error { return s.next.PutRecord(ctx, p) })
}

func (s *store) GetRecords(ctx context.Context, kind string, names []string) ([]storage.Record, error) {
	return forward(ctx, s, storeop.GetRecords, func() ([]storage.Record, error) { return s.next.GetRecords(ctx, kind, names) })
}

func (s *store) ListRecords(ctx context.Context, r storage.RecordRange, limit int) ([]storage.Record, error) {
	return forward(ctx, s, storeop.ListRecords, func() ([]storage.Record, error) { return s.next.ListRecords(ctx, r, limit) })
}

func (s *store) CountRecords(ctx context.Context, r storage.RecordRange) (int64, error) {
	return forward(ctx, s, storeop.CountRecords, func() (int64, error) { return s.next.CountRecords(ctx, r) })
}

func (s *store) RecordVersions(ctx context.Context, kind string, since time.Time) (map[string]int64, error) {
	return forward(ctx, s, storeop.RecordVersions, func() (map[string]int64, error) { return s.next.RecordVersions(ctx, kind, since) })
}

func (s *store) LargestGroups(ctx context.Context, queueID int64, limit int) ([]storage.GroupStats, error) {
	return forward(ctx, s, storeop.LargestGroups, func() ([]storage.GroupStats, error) { return s.next.LargestGroups(ctx, queueID, limit) })
}

func (s *store) GetMessage(ctx context.Context, ref storage.Ref, payload bool) (storage.Message, error) {
	return forward(ctx, s, storeop.GetMessage, func() (storage.Message, error) { return s.next.GetMessage(ctx, ref, payload) })
}

func (s *store) HasPending(ctx context.Context, queueID int64, orderingKey string) (bool, error) {
	return forward(ctx, s, storeop.HasPending, func() (bool, error) { return s.next.HasPending(ctx, queueID, orderingKey) })
}

func (s *store) FindByKey(ctx context.Context, queueID int64, key string) (storage.Ref, error) {
	return forward(ctx, s, storeop.FindByKey, func() (storage.Ref, error) { return s.next.FindByKey(ctx, queueID, key) })
}

func (s *store) Unfinished(ctx context.Context, refs []storage.Ref) (map[storage.Ref]storage.State, error) {
	return forward(ctx, s, storeop.Unfinished, func() (map[storage.Ref]storage.State, error) { return s.next.Unfinished(ctx, refs) })
}

func (s *store) ListMessages(ctx context.Context, p storage.ListMessagesParams) (storage.ListMessagesResult, error) {
	return forward(ctx, s, storeop.ListMessages, func() (storage.ListMessagesResult, error) { return s.next.ListMessages(ctx, p) })
}

func (s *store) Sweep(ctx context.Context, p storage.SweepParams) (storage.SweepResult, error) {
	return forward(ctx, s, storeop.Sweep, func() (storage.SweepResult, error) { return s.next.Sweep(ctx, p) })
}

func (s *store) CorrectTimes(ctx context.Context, p storage.CorrectTimesParams) (storage.CorrectTimesResult, error) {
	return forward(ctx, s, storeop.CorrectTimes, func() (storage.CorrectTimesResult, error) { return s.next.CorrectTimes(ctx, p) })
}

func (s *store) Retain(ctx context.Context, p storage.RetainParams) (storage.RetainResult, error) {
	return forward(ctx, s, storeop.Retain, func() (storage.RetainResult, error) { return s.next.Retain(ctx, p) })
}

func (s *store) Import(ctx context.Context, p storage.ImportParams) (storage.EnqueueResult, error) {
	return forward(ctx, s, storeop.Import, func() (storage.EnqueueResult, error) { return s.next.Import(ctx, p) })
}

func (s *store) Cancel(ctx context.Context, ref storage.Ref) (storage.CancelResult, error) {
	return forward(ctx, s, storeop.Cancel, func() (storage.CancelResult, error) { return s.next.Cancel(ctx, ref) })
}

func (s *store) SweepKeys(ctx context.Context, p storage.SweepKeysParams) (storage.SweepKeysResult, error) {
	return forward(ctx, s, storeop.SweepKeys, func() (storage.SweepKeysResult, error) { return s.next.SweepKeys(ctx, p) })
}

func (s *store) Explain(ctx context.Context, p storage.Ref) (storage.Explanation, error) {
	return forward(ctx, s, storeop.Explain, func() (storage.Explanation, error) { return s.next.Explain(ctx, p) })
}

func (s *store) Revoke(ctx context.Context, p storage.RevokeParams) (storage.RevokeResult, error) {
	return forward(ctx, s, storeop.Revoke, func() (storage.RevokeResult, error) { return s.next.Revoke(ctx, p) })
}

func (s *store) Redrive(ctx context.Context, p storage.RedriveParams) (storage.BulkResult, error) {
	return forward(ctx, s, storeop.Redrive, func() (storage.BulkResult, error) { return s.next.Redrive(ctx, p) })
}

func (s *store) Purge(ctx context.Context, p storage.PurgeParams) (storage.BulkResult, error) {
	return forward(ctx, s, storeop.Purge, func() (storage.BulkResult, error) { return s.next.Purge(ctx, p) })
}

func (s *store) Reschedule(ctx context.Context, p storage.RescheduleParams) (storage.BulkResult, error) {
	return forward(ctx, s, storeop.Reschedule, func() (storage.BulkResult, error) { return s.next.Reschedule(ctx, p) })
}

func (s *store) CancelMessages(ctx context.Context, p storage.CancelParams) (storage.BulkResult, error) {
	return forward(ctx, s, storeop.CancelMessages, func() (storage.BulkResult, error) { return s.next.CancelMessages(ctx, p) })
}

func (s *store) GetBatch(ctx context.Context, ref storage.BatchRef) (storage.Batch, error) {
	return forward(ctx, s, storeop.GetBatch, func() (storage.Batch, error) { return s.next.GetBatch(ctx, ref) })
}

func (s *store) DecideBatch(ctx context.Context, ref storage.BatchRef, decision storage.BatchDecision) (storage.DecideBatchResult, error) {
	return forward(ctx, s, storeop.DecideBatch, func() (storage.DecideBatchResult, error) { return s.next.DecideBatch(ctx, ref, decision) })
}

func (s *store) Ingest(ctx context.Context, p storage.IngestParams) (storage.IngestResult, error) {
	return forward(ctx, s, storeop.Ingest, func() (storage.IngestResult, error) { return s.next.Ingest(ctx, p) })
}

func (s *store) ApplyMarks(ctx context.Context, p storage.ApplyMarksParams) (storage.ApplyMarksResult, error) {
	return forward(ctx, s, storeop.ApplyMarks, func() (storage.ApplyMarksResult, error) { return s.next.ApplyMarks(ctx, p) })
}

func (s *store) ListIncoming(ctx context.Context, f storage.IncomingFilter) ([]storage.Incoming, error) {
	return forward(ctx, s, storeop.ListIncoming, func() ([]storage.Incoming, error) { return s.next.ListIncoming(ctx, f) })
}

func (s *store) CountRefused(ctx context.Context) (map[string]int64, error) {
	return forward(ctx, s, storeop.CountRefused, func() (map[string]int64, error) { return s.next.CountRefused(ctx) })
}

func (s *store) ResolveRefused(ctx context.Context, p storage.RefusedParams) (storage.RefusedResult, error) {
	return forward(ctx, s, storeop.ResolveRefused, func() (storage.RefusedResult, error) { return s.next.ResolveRefused(ctx, p) })
}
