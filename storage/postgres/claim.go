package postgres

import (
	"cmp"
	"context"
	"crypto/rand"
	"database/sql"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/column"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// segments lists the priority ranges in which a claim looks for ready messages, highest priority
// first, as parallel slices. A priority that has a [storage.ScanCursor] gets its own range, and the
// scan of that range starts at the cursor. Other ranges are scanned from their first message.
type segments struct {
	segmentArgs

	hasCursor []bool
}

// segmentArgs holds each segment's range of priorities, and the ready time and position at which
// its scan starts.
type segmentArgs struct {
	Highest, Lowest []int32
	FromTimes       []time.Time
	FromPositions   []int64
}

func segmentsOf(cursors []storage.ScanCursor) segments {
	sorted := slices.Clone(cursors)
	slices.SortFunc(sorted, func(a, b storage.ScanCursor) int {
		return cmp.Or(
			cmp.Compare(b.Priority, a.Priority), a.ReadyTime.Compare(b.ReadyTime), cmp.Compare(a.Position, b.Position),
		)
	})

	var g segments
	add := func(highest, lowest int64, from time.Time, position int64, hasCursor bool) {
		if highest < lowest {
			return
		}
		g.Highest = append(g.Highest, int32(highest))
		g.Lowest = append(g.Lowest, int32(lowest))
		g.FromTimes = append(g.FromTimes, from)
		g.FromPositions = append(g.FromPositions, position)
		g.hasCursor = append(g.hasCursor, hasCursor)
	}

	next := int64(math.MaxInt32)
	for _, h := range sorted {
		p := int64(h.Priority)
		if p > next {
			continue // two cursors have this priority; keep the one that starts earlier
		}
		add(next, p+1, time.Time{}, 0, false)
		add(p, p, h.ReadyTime, h.Position, true)
		next = p - 1
	}
	add(next, math.MinInt32, time.Time{}, 0, false)
	return g
}

// claimRows is the result of one claim statement.
type claimRows struct {
	now    time.Time
	picked int64 // number of ready messages selected as candidates, excluding those counted in due
	due    int64 // number of delayed messages that became ready
	open   bool  // the statement was allowed to lease messages; false if, for example, the queue is paused
	next   time.Time
	// moreDue is set if the statement may have left due messages among the delayed ones.
	moreDue bool
	firstDueRow
	// version is the queue's version, or 0 if the statement does not read it.
	version int64
	// missing is set if the queue does not exist.
	missing bool
	// rows holds the claimed messages in claim order. owners[i] identifies the Claim request that
	// receives rows[i].
	rows   []storage.Claimed
	owners []rowOwner
	// limited is set if the queue has an in-flight or rate limit. "claim" leases nothing from such a
	// queue.
	limited bool
	// limit identifies the queue limit (in-flight or rate), if any, that reduced the number of
	// messages claimed. limitEnd is the time at which that limit next allows a claim.
	limit    storage.Limit
	limitEnd time.Time
	// needsRequeue is set if the statement leased nothing because it reached a message whose lease has
	// expired. That message must first be moved behind the waiting ones (C9).
	needsRequeue bool
	requeued     []int64 // positions of the messages that were requeued before the statement ran
}

// firstDueRow holds the columns for [storage.ClaimResult.FirstDue].
type firstDueRow struct {
	FirstDue         time.Time
	FirstDuePosition int64
}

// addTo merges the statement's result into out. The parameter todo lists the Claim requests that
// the statement served, as indexes into p.Calls.
func (c *claimRows) addTo(p storage.ClaimParams, todo []int, out *storage.ClaimResult) {
	out.Now = c.now
	out.NextReady = c.next
	out.Limit = c.limit
	out.LimitEnd = c.limitEnd
	out.QueueVersion = c.version
	out.Requeued = append(out.Requeued, c.requeued...)
	if out.FirstDue.IsZero() && !c.FirstDue.IsZero() {
		out.FirstDue = c.FirstDue
		out.FirstDuePosition = c.FirstDuePosition
	}

	want := int64(requestedMessages(p, todo))
	filled := c.picked >= want
	leftCandidates := c.picked+c.due > int64(len(c.rows))
	more := filled || c.moreDue || leftCandidates
	out.More = (out.More || more) && c.limit == storage.LimitNone
	out.DueEnd = c.open && !c.moreDue && c.limit == storage.LimitNone
	out.End = c.open && !more && c.limit == storage.LimitNone

	// The messages for each Claim request are contiguous in c.rows, so give each request a subslice
	// instead of a copy.
	for from := 0; from < len(c.rows); {
		to := from + 1
		for to < len(c.rows) && c.owners[to].call == c.owners[from].call {
			to++
		}
		call := &out.Calls[c.owners[from].call]
		if call.Messages == nil {
			call.Messages = c.rows[from:to:to]
		} else {
			call.Messages = append(call.Messages, c.rows[from:to]...)
		}
		from = to
	}
}

func requestedMessages(p storage.ClaimParams, todo []int) int {
	want := 0
	for _, i := range todo {
		want += max(p.Calls[i].Max, 1)
	}
	return want
}

// rowOwner identifies the Claim request that receives a message. call is an index into
// storage.ClaimParams.Calls. rank is the message's 1-based place among the statement's messages,
// ordered by priority, ready time and position.
type rowOwner struct {
	call int
	rank int64
}

// Claim implements storage.Messages. It normally takes one round trip with one statement.
func (s *Store) Claim(ctx context.Context, p storage.ClaimParams) (storage.ClaimResult, error) {
	out := storage.ClaimResult{Calls: make([]storage.ClaimOutcome, len(p.Calls))}
	todo := make([]int, len(p.Calls))
	for i := range p.Calls {
		out.Calls[i].Status = storage.ClaimServed
		todo[i] = i
	}
	if len(todo) == 0 {
		return out, nil
	}

	began := time.Now() //nolint:forbidigo // Measures a local duration.
	err := s.claimAll(ctx, p, todo, &out)
	if err != nil {
		// Earlier statements may have served some of the requests.
		out = storage.ClaimResult{Calls: out.Calls}
		if lost, ok := errors.AsType[*unconfirmedError](err); ok {
			out.FindUnconfirmed = s.findUnconfirmed(p, lost.request, began)
		}
	}
	return out, err
}

func (s *Store) claimAll(ctx context.Context, p storage.ClaimParams, todo []int, out *storage.ClaimResult) error {
	replays, err := s.claimCalls(ctx, p, todo, out)
	if err != nil {
		return err
	}

	// A replay is a retry of an earlier Claim request, recognized by the claim id that the client
	// sent with both (C14). Replays are rare, so handle them one at a time.
	for _, i := range replays {
		if err := s.replayOrClaim(ctx, p, i, out); err != nil {
			return err
		}
	}
	return nil
}

// claimCalls claims messages for the Claim requests in p.Calls whose indexes are in todo. A request
// whose claim id is already recorded is a retry and receives no new messages. claimCalls returns
// the indexes of such requests, so that the caller can give them their original messages.
func (s *Store) claimCalls(ctx context.Context, p storage.ClaimParams, todo []int, out *storage.ClaimResult) (replays []int, err error) {
	rows, replays, err := s.claimOnce(ctx, p, todo)
	if hasCode(err, codeUniqueViolation) {
		// The statement rolled back because it inserted a duplicate claim id. A lookup before the
		// statement normally identifies the duplicates and lists their requests in replays, so the
		// batch can run again without them. If replays is empty, a concurrent transaction inserted the
		// id after the lookup, and each request must run separately to find the duplicate.
		if len(replays) == 0 {
			return s.claimSingly(ctx, p, todo, out)
		}

		rest := slices.DeleteFunc(slices.Clone(todo), func(i int) bool { return slices.Contains(replays, i) })
		if len(rest) == 0 {
			return replays, nil
		}
		more, err := s.claimCalls(ctx, p, rest, out)
		return append(replays, more...), err
	}
	if err != nil {
		return nil, err
	}

	rows.addTo(p, todo, out)
	return replays, nil
}

// claimSingly runs each Claim request in todo separately, after the batch failed on a duplicate
// claim id. It returns the indexes of the requests that are retries. A batch of one request is not
// run again, because that request must be the duplicate.
func (s *Store) claimSingly(ctx context.Context, p storage.ClaimParams, todo []int, out *storage.ClaimResult) (replays []int, err error) {
	if len(todo) == 1 {
		return todo, nil
	}

	for _, i := range todo {
		known, err := s.claimCalls(ctx, p, []int{i}, out)
		if err != nil {
			return nil, err
		}
		replays = append(replays, known...)
	}
	return replays, nil
}

// replayOrClaim serves the retried Claim request p.Calls[i], whose claim id was found to be
// recorded. It returns the original request's messages in out. If the record has since been
// deleted, it claims new messages instead.
func (s *Store) replayOrClaim(ctx context.Context, p storage.ClaimParams, i int, out *storage.ClaimResult) error {
	call := p.Calls[i]
	for range 3 {
		var (
			outcome storage.ClaimOutcome
			now     time.Time
			found   bool
		)
		err := p.Alone(func() (err error) {
			outcome, now, found, err = s.replay(ctx, p.QueueID, call)
			return err
		})
		if err != nil {
			return err
		}
		if found {
			out.Calls[i] = outcome
			out.Now = now
			out.End = false
			out.DueEnd = false
			return nil
		}

		// The record of the claim id has since been deleted, so treat the request as a new claim.
		out.Calls[i] = storage.ClaimOutcome{Status: storage.ClaimServed}
		rows, known, err := s.claimOnce(ctx, p, []int{i})
		recordedAgain := err == nil && len(known) > 0
		if hasCode(err, codeUniqueViolation) || recordedAgain {
			continue
		}
		if err != nil {
			return err
		}
		rows.addTo(p, []int{i}, out)
		return nil
	}
	return fmt.Errorf("postgres: claim: %w: concurrent calls are using the same claim id; retry", storage.ErrLostRace)
}

type requeueArgs struct {
	QueueID, Limit int64
	segmentArgs
}

// claimOnce claims messages for the Claim requests in p.Calls whose indexes are in todo. Unlike
// claimCalls, it does not recover from the unique violation that a duplicate claim id causes. known
// lists the indexes of the requests whose claim id is already in the claim_call table, and is valid
// even if err is not nil.
func (s *Store) claimOnce(ctx context.Context, p storage.ClaimParams, todo []int) (out claimRows, known []int, err error) {
	var requeued []int64
	for round := 0; ; round++ {
		out, known, err = s.tryClaim(ctx, p, todo, core.MayRequeue(round, requeued))
		out.requeued = requeued
		if err != nil {
			return out, known, err
		}
		if !out.needsRequeue {
			return out, known, nil
		}

		var positions []int64
		args := requeueArgs{QueueID: p.QueueID, Limit: core.RequeueWindow, segmentArgs: segmentsOf(p.ScanFrom).segmentArgs}
		requeue := s.sql.ClaimRequeue.all(args, &positions)
		if err := p.Alone(func() error { return s.write(ctx, "claim: requeue", requeue) }); err != nil {
			return out, known, err
		}
		requeued = append(requeued, positions...)
	}
}

// tryClaim runs the claim statement that suits the queue's limits. A message whose lease has
// expired may need to be requeued behind the waiting messages (C9). If mayRequeue is set and the
// statement reaches such a message, tryClaim leases nothing and sets out.needsRequeue.
func (s *Store) tryClaim(ctx context.Context, p storage.ClaimParams, todo []int, mayRequeue bool) (out claimRows, known []int, err error) {
	if !s.limited.has(p.QueueID) {
		out, known, err = s.claimUnlimited(ctx, p, todo, mayRequeue)
		if err != nil {
			return out, known, err
		}
		if !out.limited {
			return out, known, nil
		}

		s.limited.set(p.QueueID, true)
		todo = without(todo, known)
		if len(todo) == 0 {
			return out, known, nil
		}
	}

	var more []int
	out = claimRows{}
	err = p.Alone(func() (err error) {
		out, more, err = s.claimLimited(ctx, p, todo, mayRequeue)
		return err
	})

	if err == nil && !out.limited {
		// The queue no longer has an in-flight or rate limit, so switch back to claimUnlimited.
		s.limited.set(p.QueueID, false)
		out, more, err = s.claimUnlimited(ctx, p, todo, mayRequeue)
		if err == nil && out.limited {
			err = fmt.Errorf("postgres: claim: %w: the queue's limits changed during the claim; retry", storage.ErrLostRace)
		}
	}

	known = append(known, more...)
	slices.Sort(known)
	return out, known, err
}

// claimUnlimited claims from a queue that is believed to have no in-flight or rate limit. It tries
// the fast statement, claim_ready, unless the queue is in s.skipFastPath, and falls back to
// "claim". If the queue does have a limit, it claims nothing and sets out.limited.
func (s *Store) claimUnlimited(ctx context.Context, p storage.ClaimParams, todo []int, mayRequeue bool) (out claimRows, known []int, err error) {
	b := newClaimRequest(p, todo)
	if !s.skipFastPath.has(p.QueueID) {
		fast, served, err := s.claimReady(ctx, p, b)
		if err != nil {
			return fast, nil, b.failed(err)
		}
		if served {
			return fast, nil, nil
		}
		s.skipFastPath.set(p.QueueID, true)
	}

	// Let the next claim try the fast statement again if it would have sufficed for this one.
	defer func() {
		if err == nil && out.suitsFastPath() {
			s.skipFastPath.set(p.QueueID, false)
		}
	}()

	claim := s.sql.Claim.each(b.args(p, mayRequeue), out.reset, out.reader(b, p))
	steps := append(s.findCalls(p, b, &known), claim)
	if err := p.Alone(func() error { return s.write(ctx, "claim", steps...) }); err != nil {
		return claimRows{}, known, b.failed(err)
	}
	if out.missing {
		s.forgetQueue(p.QueueID)
		return claimRows{}, nil, fmt.Errorf("postgres: claim: %w", storage.ErrQueueNotFound)
	}

	out.sort()
	return out, known, nil
}

// claimRequest holds the arguments of a claim statement for a batch of Claim requests.
type claimRequest struct {
	todo            []int
	segments        segments
	maxPayloadBytes int64
	// These slices have one element per Claim request. idOfCall[n] is the claim id of request n, or
	// nil if the request has none.
	leases   []int64
	workers  []string
	idOfCall []*[16]byte
	// claimIDs lists the claim ids in the batch.
	claimIDs [][16]byte
	// These slices have one element per message requested. The message claimed at index n gets the
	// claim token tokens[n]. It goes to the Claim request todo[callOf[n]-1].
	callOf []int32
	tokens [][16]byte
}

func newClaimRequest(p storage.ClaimParams, todo []int) *claimRequest {
	b := &claimRequest{
		todo:     todo,
		segments: segmentsOf(p.ScanFrom),
		callOf:   make([]int32, 0, requestedMessages(p, todo)),
		leases:   make([]int64, len(todo)),
		workers:  make([]string, len(todo)),
		idOfCall: make([]*[16]byte, len(todo)),
	}

	for n, i := range todo {
		call := &p.Calls[i]
		for range max(call.Max, 1) {
			b.callOf = append(b.callOf, int32(n+1))
		}
		b.leases[n] = call.Lease.Microseconds()
		b.workers[n] = call.WorkerID
		if call.ClaimID != (storage.ClaimID{}) {
			b.idOfCall[n] = new([16]byte(call.ClaimID))
			b.claimIDs = append(b.claimIDs, call.ClaimID)
		}
		b.maxPayloadBytes = max(b.maxPayloadBytes, call.MaxPayloadBytes)
	}

	b.tokens = newTokens(len(b.callOf))
	return b
}

// newTokens returns n cryptographically random claim tokens.
func newTokens(n int) [][16]byte {
	tokens := make([][16]byte, n)
	random := make([]byte, n*len(storage.Token{}))
	_, _ = rand.Read(random) // crypto/rand.Read never returns an error
	for i := range tokens {
		tokens[i] = [16]byte(random[i*len(tokens[i]):])
	}
	return tokens
}

// truncate reduces the number of messages requested to at most n. It reduces the last Claim request
// in the batch first.
func (b *claimRequest) truncate(n int) {
	if n < len(b.callOf) {
		b.callOf = b.callOf[:n]
		b.tokens = b.tokens[:n]
	}
}

type claimCallsArgs struct {
	QueueID  int64
	ClaimIDs [][16]byte
}

type claimCallRow struct {
	ClaimID  [16]byte
	WorkerID string
}

// findCalls returns the step, if one is needed, that looks up the batch's claim ids. The step sets
// *known to the indexes in p.Calls of the requests whose claim id is already recorded.
func (s *Store) findCalls(p storage.ClaimParams, b *claimRequest, known *[]int) []step {
	if len(b.claimIDs) == 0 {
		return nil
	}
	args := claimCallsArgs{QueueID: p.QueueID, ClaimIDs: b.claimIDs}
	reset := func() { *known = nil }
	return []step{s.sql.ClaimCalls.each(args, reset, func(row *claimCallRow) error {
		n := slices.IndexFunc(b.idOfCall, func(id *[16]byte) bool { return id != nil && *id == row.ClaimID })
		*known = append(*known, b.todo[n])
		return nil
	})}
}

// claimArgs holds the arguments of "claim".
type claimArgs struct {
	QueueID, Wanted int64
	// The limits on the total size of the messages; 0 means no limit.
	MaxWireBytes, MaxPayloadBytes int64
	// CallOfRank holds, for each rank, the 1-based index of the claim call that receives the message.
	CallOfRank []int32
	// One element for each claim call.
	LeasesUS  []int64
	WorkerIDs []string
	ClaimIDs  []*[16]byte
	// The segments of the ready set to scan; see segmentArgs.
	FromPositions   []int64
	Highest, Lowest []int32
	FromTimes       []time.Time
	// The point at which the scan of delayed messages starts.
	DueFrom     time.Time
	DuePosition int64
	// Tokens holds a claim token for each rank. Generating them in SQL would cost more than the claim.
	Tokens     [][16]byte
	MayRequeue bool
}

func (b *claimRequest) args(p storage.ClaimParams, mayRequeue bool) claimArgs {
	return claimArgs{
		QueueID:         p.QueueID,
		Wanted:          int64(len(b.callOf)),
		MaxWireBytes:    p.MaxWireBytes,
		MaxPayloadBytes: b.maxPayloadBytes,
		CallOfRank:      b.callOf,
		LeasesUS:        b.leases,
		WorkerIDs:       b.workers,
		ClaimIDs:        b.idOfCall,
		FromPositions:   b.segments.FromPositions,
		Highest:         b.segments.Highest,
		Lowest:          b.segments.Lowest,
		FromTimes:       b.segments.FromTimes,
		DueFrom:         p.DueFrom,
		DuePosition:     p.DuePosition,
		Tokens:          b.tokens,
		MayRequeue:      mayRequeue,
	}
}

// sort orders the claimed messages by rank (see [rowOwner]). The database usually returns them in
// that order already.
func (c *claimRows) sort() {
	byRank := func(a, b rowOwner) int { return cmp.Compare(a.rank, b.rank) }
	if slices.IsSortedFunc(c.owners, byRank) {
		return
	}

	order := make([]int, len(c.rows))
	for i := range order {
		order[i] = i
	}
	slices.SortFunc(order, func(a, b int) int { return byRank(c.owners[a], c.owners[b]) })

	c.rows = core.Map(order, func(i int) storage.Claimed { return c.rows[i] })
	c.owners = core.Map(order, func(i int) rowOwner { return c.owners[i] })
}

// claimRow is a row of "claim": a summary that every row repeats, and at most one message.
type claimRow struct {
	Now, NextReady   time.Time
	Open             sql.NullBool // NULL if the queue does not exist
	Limited, Requeue bool
	Picked, Due      int64
	MoreDue          bool
	firstDueRow
	leasedRow
}

// leasedRow is a message that a claim statement has leased.
type leasedRow struct {
	Rank           int64          // 0 if the row holds no message
	PreviousWorker sql.NullString // NULL unless the message had an expired lease
	claimedRow
}

// claimedRow holds the columns of a message that a worker receives.
type claimedRow struct {
	Position                          int64
	IdempotencyKey, OrderingKey       string
	Payload, CheckpointData           []byte
	Priority, Attempt, MaxAttempts    int32
	InheritsLimit                     bool
	CreateTime, ReadyTime, ExpireTime time.Time
	ClaimTime, LeaseEnd               time.Time
	LastError, ReasonCode             string
	GroupKey                          sql.NullString
	column.Encoded
}

func (r *claimedRow) message(queueID int64, workerID string) (storage.Message, error) {
	m := storage.Message{
		Ref:            storage.Ref{QueueID: queueID, Position: r.Position, Created: r.CreateTime.UnixMicro()},
		IdempotencyKey: r.IdempotencyKey,
		OrderingKey:    r.OrderingKey,
		Payload:        r.Payload,
		PayloadBytes:   int64(len(r.Payload)),
		Priority:       r.Priority,
		State:          storage.StateProcessing,
		Attempt:        r.Attempt,
		MaxAttempts:    r.MaxAttempts,
		InheritsLimit:  r.InheritsLimit,
		CreateTime:     r.CreateTime,
		ReadyTime:      r.ReadyTime,
		ExpireTime:     r.ExpireTime,
		LastError:      r.LastError,
		ReasonCode:     r.ReasonCode,
		WorkerID:       workerID,
		LeaseEnd:       r.LeaseEnd,
		ClaimTime:      r.ClaimTime,
		Checkpoint:     r.CheckpointData,
	}

	setGroup(&m, r.GroupKey)
	err := r.DecodeInto(&m)
	return m, err
}

func (c *claimRows) reset() { *c = claimRows{} }

// reader returns a function that adds a row of "claim" to c.
func (c *claimRows) reader(b *claimRequest, p storage.ClaimParams) func(*claimRow) error {
	return func(row *claimRow) error {
		c.now = row.Now
		c.next = row.NextReady
		c.open = row.Open.Bool
		c.missing = !row.Open.Valid
		c.limited = row.Limited
		c.picked = row.Picked
		c.due = row.Due
		c.moreDue = row.MoreDue
		c.firstDueRow = row.firstDueRow
		c.needsRequeue = row.Requeue

		if row.Rank == 0 {
			return nil
		}
		return c.add(b, p, row.Rank, &row.leasedRow)
	}
}

// add appends the leased message that has the given rank in b.
func (c *claimRows) add(b *claimRequest, p storage.ClaimParams, rank int64, row *leasedRow) error {
	if len(c.rows) == 0 {
		size := min(c.picked+c.due, int64(len(b.callOf)))
		c.rows = make([]storage.Claimed, 0, size)
		c.owners = make([]rowOwner, 0, size)
	}

	call := b.todo[b.callOf[rank-1]-1]
	m, err := row.message(p.QueueID, p.Calls[call].WorkerID)
	c.owners = append(c.owners, rowOwner{call, rank})
	c.rows = append(c.rows, storage.Claimed{
		Token:            storage.Token(b.tokens[rank-1]),
		Message:          m,
		Reclaimed:        row.PreviousWorker.Valid,
		PreviousWorkerID: row.PreviousWorker.String,
	})
	return err
}
