package sdk

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/google/uuid"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	pb "github.com/queuebox/queuebox/gen/queuebox/v1"
)

func countsInterruptedAttempt(s *scenario) defect {
	return defect{failure: "shutdown releases unfinished messages", wire: retryInstead[*pb.ReleaseRequest](s)}
}

func delaysReleases(*scenario) defect {
	return defect{failure: "an interrupted job keeps its place", wire: each(func(r *pb.ReleaseRequest) { r.DelayMs = 1 })}
}

func forgetsTask(*scenario) defect {
	return defect{failure: "the warning names the job", wire: each(func(m *pb.ClaimedMessage) { m.Message.Attributes = nil })}
}

func discardsDelivery(*scenario) defect {
	var deliveries atomic.Int32
	return defect{failure: "shutdown leaves no message claimed", wire: func(f frame) error {
		if has[*pb.ClaimedMessage](f) && deliveries.Add(1) > 1 {
			return errDrop
		}
		return nil
	}}
}

func neverRenews(*scenario) defect {
	return defect{failure: "leases are renewed", wire: dropRenewals(func() bool { return true })}
}

func renewsOnHandlerThread(s *scenario) defect {
	// The second delivery is the one that blocks.
	return defect{failure: "a blocked handler keeps its lease", wire: dropRenewals(func() bool { return len(s.deliveries()) >= 2 })}
}

func stopsRenewingAfterDisconnect(*scenario) defect {
	var disconnected atomic.Bool
	return defect{failure: "renewals resume after a restart", wire: func(f frame) error {
		disconnected.CompareAndSwap(false, f.end != nil && (f.stream || !errors.Is(f.end, io.EOF)))
		// A draining server ends its calls without an error.
		for _, r := range find[*pb.ClaimResponse](f) {
			disconnected.CompareAndSwap(false, r.GetEmptyReason() == pb.EmptyReason_EMPTY_REASON_DRAINING)
		}
		return dropRenewals(disconnected.Load)(f)
	}}
}

func exitsDuringOutage(s *scenario) defect {
	return defect{failure: "the driver exited", wire: func(f frame) error {
		if status.Code(f.end) == codes.Unavailable {
			return s.drivers[0].cmd.Process.Kill()
		}
		return nil
	}}
}

// sendsNoKeepalive needs only the defect's proxy, which answers pings and sends none itself.
func sendsNoKeepalive(*scenario) defect {
	return defect{failure: "survives a silent replica", wire: func(frame) error { return nil }}
}

func abandonsSlowRenewals(*scenario) defect {
	return defect{failure: "a slow renewal counts", wire: func(f frame) error {
		if has[*pb.RenewResponse](f) {
			return errUnavailable
		}
		return nil
	}}
}

func waitsForRenewalForever(s *scenario) defect {
	return defect{failure: "a stalled renewal is retried", wire: dropRenewals(func() bool { return len(renewals(s.proxy.frames()...)) > 0 })}
}

func changesClaimID(*scenario) defect {
	return defect{failure: "a retry reuses the claim_id", wire: each(func(r *pb.ClaimRequest) { r.ClaimId = uuid.NewString() })}
}

func fallsBackToRetry(s *scenario) defect {
	var completions atomic.Int32
	retry := retryInstead[*pb.CompleteRequest](s)
	return defect{failure: "an unconfirmed settlement is repeated unchanged", wire: func(f frame) error {
		if has[*pb.CompleteRequest](f) && completions.Add(1) == 2 {
			return retry(f)
		}
		return nil
	}}
}

func settlesLostClaim(s *scenario) defect {
	return defect{failure: "a lost claim is not settled", output: completeOnReturn(s)}
}

func forgetsRunningHandlers(*scenario) defect {
	return defect{failure: "does not start while its previous handler runs", wire: each(func(m *pb.Message) {
		if m.GetAttempt() > 1 {
			m.MessageId += "-again"
		}
	})}
}

func treatsCancelAsLoss(*scenario) defect {
	return defect{failure: "the signal names its cause", output: func(o *output) {
		if o.Event == "cancelled" {
			o.Cause = "lost"
		}
	}}
}

func renewsWithUnaryCalls(*scenario) defect {
	return defect{
		failure: "a worker renews over a stream",
		command: func(c obj) { merge(c, withLease(leases(2))) },
		wire: func(f frame) error {
			if f.stream {
				return status.Error(codes.Unimplemented, "no streams")
			}
			return nil
		},
	}
}

func sendsLateOutcome(s *scenario) defect {
	return defect{failure: "an outcome after the timeout is discarded", output: completeOnReturn(s)}
}

func omitsErrorText(*scenario) defect {
	return defect{failure: "the error text reports the timeout", wire: each(func(r *pb.RetryRequest) { r.Error = "" })}
}

func retriesOnSnooze(s *scenario) defect {
	return defect{failure: "Snooze costs no attempt", wire: retryInstead[*pb.ReleaseRequest](s)}
}

func snoozesWithoutDelay(*scenario) defect {
	return defect{failure: "a snooze lets the waiting messages go first", wire: each(func(r *pb.ReleaseRequest) { r.DelayMs = 0 })}
}

func dropsFollowUps(*scenario) defect {
	return defect{failure: "enqueues its follow-ups", wire: each(func(r *pb.CompleteRequest) { r.FollowUps = nil })}
}

func retriesRefusedCompletion(s *scenario) defect {
	return defect{failure: "a refused completion keeps its claim", wire: retryInstead[*pb.CompleteRequest](s)}
}

func sharesOneHandler(*scenario) defect {
	return defect{failure: "each queue has its own handler", command: func(c obj) {
		if queues, ok := c["queues"].([]obj); ok {
			delete(queues[1], "echo")
		}
	}}
}

func prefetches(*scenario) defect {
	return defect{failure: "claims only for free slots", wire: each(func(r *pb.ClaimRequest) { r.MaxMessages *= 2 })}
}

func renewsOneByOne(s *scenario) defect {
	stubs := s.stubs()
	return defect{failure: "renewals are batched", wire: func(f frame) error {
		var calls sync.WaitGroup
		for _, r := range renewals(f) {
			calls.Go(func() {
				_, _ = stubs.Renew(s.t.Context(), &pb.RenewRequest{Queue: s.queue, MessageId: r.GetMessageId(), ClaimToken: r.GetClaimToken()})
			})
		}
		calls.Wait()
		return nil
	}}
}

func omitsDecodeError(*scenario) defect {
	return defect{failure: "an undecodable payload has a reason code", wire: each(func(r *pb.RetryRequest) { r.ReasonCode = "" })}
}

func crashesOnErrorText(s *scenario) defect {
	return defect{failure: "the driver exited", wire: each(func(r *pb.RetryRequest) {
		if strings.Contains(r.GetError(), "bad") {
			_ = s.drivers[0].cmd.Process.Kill()
		}
	})}
}

func hidesRejection(*scenario) defect {
	return defect{failure: "a dropped result is reported", wire: each(func(r *pb.CompleteRequest) { r.ResultError = "" })}
}

func ignoresNegativeDelay(*scenario) defect {
	return defect{failure: "an invalid delay is an error", command: func(c obj) {
		message, _ := c["message"].(obj)
		delete(message, "delay_ms")
	}}
}

func dropsOrderingKey(*scenario) defect {
	return defect{failure: "every option is stored", wire: each(func(r *pb.EnqueueRequest) { r.OrderingKey = "" })}
}

func retriesWithoutKey(*scenario) defect {
	return defect{failure: "a lost response creates no duplicate", wire: each(func(r *pb.EnqueueRequest) {
		if strings.HasPrefix(r.GetIdempotencyKey(), "auto-") {
			r.IdempotencyKey = ""
		}
	})}
}

func ignoresErrorDetails(*scenario) defect {
	return defect{failure: "a throttled enqueue is retried", wire: func(f frame) error {
		if status.Code(f.end) == codes.ResourceExhausted {
			return status.Error(codes.Unknown, "request failed")
		}
		return nil
	}}
}

func ignoresDeadline(*scenario) defect {
	return defect{failure: "all attempts share one deadline", command: func(c obj) { delete(c, "deadline_ms") }}
}

func treatsDeadAsCompleted(*scenario) defect {
	return defect{failure: "a dead message has no result", wire: each(func(r *pb.WaitMessageResponse) {
		if r.GetFinished() {
			r.State = pb.MessageState_MESSAGE_STATE_COMPLETED
		}
	})}
}

func treatsBytesAsText(*scenario) defect {
	return defect{failure: "the result is intact", wire: each(func(m *pb.Message) { m.Payload = bytes.ToValidUTF8(m.GetPayload(), []byte("?")) })}
}

func keepsDefaultReceiveLimit(*scenario) defect {
	return defect{failure: "wait failed: &{Code:RESOURCE_EXHAUSTED", wire: func(f frame) error {
		if has[*pb.WaitMessageResponse](f) && proto.Size(f.parts[0]) > 4<<20 {
			return status.Error(codes.ResourceExhausted, "response too large")
		}
		return nil
	}}
}

func sendsNoCredential(*scenario) defect {
	return defect{failure: "enqueue failed: &{Code:UNAUTHENTICATED", command: func(c obj) {
		for _, field := range []string{"token", "cert_file", "key_file"} {
			delete(c, field)
		}
	}}
}

func readsCAFileOnce(s *scenario) defect {
	return defect{failure: "a replaced CA file is read", command: func(c obj) {
		s.useCopy(c, "ca_file")
	}}
}

func readsCertificateOnce(s *scenario) defect {
	return defect{failure: "a renewed certificate is used", command: func(c obj) {
		s.useCopy(c, "cert_file")
		s.useCopy(c, "key_file")
	}}
}

// useCopy points a command's option to a copy of its file, which the scenario will not replace.
func (s *scenario) useCopy(c obj, option string) {
	if path, ok := c[option].(string); ok {
		dir := s.t.TempDir()
		s.must(nil, os.CopyFS(dir, os.DirFS(filepath.Dir(path))))
		c[option] = filepath.Join(dir, filepath.Base(path))
	}
}

func trustsAnyServer(s *scenario) defect {
	return defect{failure: "certificate is verified", command: func(c obj) {
		c["ca_file"], c["deadline_ms"] = s.caFile, hangTimeout.Milliseconds()
	}}
}

func hidesWorkerError(*scenario) defect {
	return defect{failure: "a permanent error ends the worker", output: func(o *output) { o.Error = nil }}
}

func dropsFollowUpTrace(s *scenario) defect {
	return defect{failure: "a follow-up continues the trace", wire: each(func(r *pb.EnqueueRequest) {
		if r.GetQueue() != s.queue {
			r.Metadata = nil
		}
	})}
}

func alwaysCommits(*scenario) defect {
	return defect{
		failure: "a rollback leaves nothing behind",
		command: func(c obj) { c["commit"] = true },
		wire: each(func(m *pb.Message) {
			m.Payload = bytes.ReplaceAll(m.GetPayload(), []byte(`"commit":false`), []byte(`"commit":true`))
		}),
	}
}

func returnsNoReference(*scenario) defect {
	return defect{failure: "the SDK generates the reference", output: onSuccess(func(r *result) { r.Reference = "" })}
}

func leavesEnqueueUncommitted(*scenario) defect {
	return defect{failure: "has committed when it returns", command: func(c obj) { delete(c, "autocommit") }}
}

// checksBeforeEnqueue sends a query in place of the application's statement.
func checksBeforeEnqueue(s *scenario) defect {
	return defect{failure: "the statements of one enqueue", command: func(c obj) { c["sql"] = "SELECT 1 FROM " + s.queue }}
}

func hidesRefusal(*scenario) defect {
	return defect{failure: "a refused row is reported", wire: each(func(r *pb.WaitMessageResponse) { r.Refused = false })}
}

// commitsAfterLostClaim writes the row that an SDK would commit if it only reported the loss.
func commitsAfterLostClaim(s *scenario) defect {
	return defect{failure: "a lost claim commits nothing", output: func(o *output) {
		if o.Event == "tx_closed" {
			_, _ = s.database.Open(s.t).ExecContext(s.t.Context(), fmt.Sprint(s.transaction("lost", true)["sql"]))
		}
	}}
}

func renewsBehindRowLock(*scenario) defect {
	var locked atomic.Bool
	return defect{
		failure: "an open transaction does not delay other messages",
		output:  func(o *output) { locked.CompareAndSwap(false, o.Event == "tx_open") },
		wire:    dropRenewals(locked.Load),
	}
}

// countsFromReceipt hides the time that a delivery spent in transit.
func countsFromReceipt(*scenario) defect {
	return defect{failure: "an expired delivery does not start", wire: each(func(m *pb.ClaimedMessage) { m.LeaseRemainingMs += 100_000 })}
}

func renewsBeforeEveryHandler(*scenario) defect {
	return defect{failure: "no renewal precedes a handler", wire: each(func(m *pb.ClaimedMessage) { m.LeaseRemainingMs = 1 })}
}

func exitsOnSecondSignal(*scenario) defect {
	return defect{failure: "causes one graceful stop", signals: func(names []string) {
		if len(names) == 1 {
			names[0] = "KILL"
		}
	}}
}

func ignoresLateInterrupt(*scenario) defect {
	return defect{
		failure: "a late second SIGINT ends the process",
		output:  onSuccess(func(r *result) { r.IgnoresSecondSigint = false }),
		signals: func(names []string) { names[0] = "TERM" },
	}
}

func isAlwaysHealthy(*scenario) defect {
	return defect{failure: "only a running worker is healthy", output: onSuccess(func(r *result) { r.Healthy = true })}
}

func staysHealthyWhenStuck(*scenario) defect {
	return defect{failure: "this one is stuck", output: onSuccess(func(r *result) { r.Healthy = r.Healthy || r.State == "stuck" })}
}

func exitsWhenStuck(s *scenario) defect {
	return defect{failure: "the driver exited", output: func(o *output) {
		if o.Event == "cancelled" {
			_ = s.drivers[0].cmd.Process.Kill()
		}
	}}
}

func keepsContext(*scenario) defect {
	var left string
	return defect{failure: "each job starts with a fresh context", output: func(o *output) {
		if o.Event == "started" {
			o.Context = left
			left = "ada"
		}
	}}
}

func hidesBackgroundError(*scenario) defect {
	return defect{failure: "a failed worker reports its error", output: onSuccess(func(r *result) { r.Error = nil })}
}

func dropsCauses(*scenario) defect {
	return defect{failure: "the error text lists the causes", wire: each(func(r *pb.RetryRequest) { r.Error, _, _ = strings.Cut(r.GetError(), "\n") })}
}

func dropsFollowUpsWithResult(*scenario) defect {
	return defect{failure: "a dropped result keeps its follow-ups", wire: each(func(r *pb.CompleteRequest) {
		if r.GetResultError() != "" {
			r.FollowUps = nil
		}
	})}
}

func omitsInvalidFollowUp(*scenario) defect {
	return defect{failure: "can never be stored dead-letters its message", wire: each(func(r *pb.CompleteRequest) { r.FollowUps = nil })}
}

func requiresEveryField(*scenario) defect {
	return defect{failure: "an older payload lacks a new field", wire: each(func(m *pb.Message) {
		if !bytes.Contains(m.GetPayload(), []byte(`"gift"`)) {
			m.Payload = []byte("undecodable")
		}
	})}
}

func ignoresTokenFile(*scenario) defect {
	return defect{failure: "the SDK reads the token's file", env: []string{"QUEUEBOX_TOKEN_FILE="}}
}

func reportsRawTLSError(*scenario) defect {
	return defect{failure: "the error names the remedy", output: func(o *output) {
		if o.Error != nil {
			o.Error.Message = "TLS handshake failed"
		}
	}}
}

func cutsHostAtUnderscore(*scenario) defect {
	return defect{failure: "a host name may contain an underscore", command: func(c obj) {
		if address, ok := c["address"].(string); ok {
			_, c["address"], _ = strings.Cut(address, "_")
			c["deadline_ms"] = 1000
		}
	}}
}

// cachesAddress reaches the server only 30 s after its first call.
func cachesAddress(*scenario) defect {
	resolved := sync.OnceValue(time.Now)
	return defect{failure: "renewals follow the server's name", wire: dropRenewals(func() bool { return time.Since(resolved()) < 30*time.Second })}
}

func omitsZeroSetting(*scenario) defect {
	return defect{failure: "every setting is declared", wire: each(func(r *pb.DeclareQueueRequest) { r.Jitter = nil })}
}

func limitsEachTask(*scenario) defect {
	return defect{failure: "tasks share their queue's concurrency limit", command: func(c obj) {
		if queues, ok := c["queues"].([]obj); ok {
			queues[0]["concurrency"] = 4
		}
	}}
}

func hidesUnknownTask(*scenario) defect {
	return defect{failure: "says that the message is unhandled", wire: each(func(r *pb.ReleaseRequest) {
		r.UnhandledError = ""
		r.DelayMs = 5000
	})}
}

func hasNoWildcard(*scenario) defect {
	return defect{failure: "* handles the tasks that have no handler", command: func(c obj) {
		if queues, ok := c["queues"].([]obj); ok {
			queues[0]["tasks"] = []string{"email"}
		}
	}}
}

func sharesOneTimeout(*scenario) defect {
	return defect{failure: "each task keeps its timeout", command: func(c obj) {
		if queues, ok := c["queues"].([]obj); ok {
			delete(queues[0], "task_timeouts_ms")
			c["timeout_ms"] = leases(1).Milliseconds()
		}
	}}
}

func omitsReasonCode(*scenario) defect {
	return defect{failure: "the state is reported", wire: each(func(r *pb.WaitMessageResponse) { r.ReasonCode = "" })}
}

func dropsRequireSuccess(*scenario) defect {
	return defect{failure: "a dead member holds the callback", wire: each(func(r *pb.EnqueueRequest) { r.RequireSuccess = false })}
}

func changesMemberKeys(*scenario) defect {
	return defect{failure: "creates no duplicate", wire: each(func(r *pb.EnqueueRequest) {
		if r.GetBatchKey() != "" {
			r.IdempotencyKey = uuid.NewString()
		}
	})}
}

func stopsCancellingEarly(*scenario) defect {
	return defect{failure: "a cancellation continues until it is done", wire: each(func(r *pb.CancelBatchResponse) { r.More = false })}
}

func dropsParentGroup(*scenario) defect {
	return defect{failure: "a follow-up inherits a closed batch", wire: each(func(m *pb.Message) { m.GroupKey = "" })}
}

func dropsMaxDelay(*scenario) defect {
	return defect{failure: "max_delay limits the postponement", wire: each(func(r *pb.EnqueueRequest) { r.MaxDelayMs = 0 })}
}

func ignoresOption(name string) func(*scenario) defect {
	return func(*scenario) defect {
		return defect{failure: "the " + name + " is passed on", command: func(c obj) {
			message, _ := c["message"].(obj)
			delete(message, name)
		}}
	}
}

func repeatsSequence(*scenario) defect {
	return defect{failure: "each checkpoint has a higher number", wire: each(func(r *pb.RenewRequest) { r.CheckpointSequence = 0 })}
}

func hidesLostCheckpoint(*scenario) defect {
	return defect{failure: "a lost claim cannot save", output: func(o *output) { o.Error = nil }}
}

func dropsTimeZone(*scenario) defect {
	return defect{failure: "the schedule is stored", wire: each(func(r *pb.PutScheduleRequest) { r.Schedule.TimeZone = "" })}
}

func omitsIncomingCount(*scenario) defect {
	return defect{failure: "every count is reported", wire: each(func(r *pb.GetQueueStatsResponse) { r.IncomingCount = 0 })}
}

func hidesPause(*scenario) defect {
	return defect{failure: "the queue is paused", wire: each(func(r *pb.GetQueueStatsResponse) { r.Paused = false })}
}

func storesNull(*scenario) defect {
	return defect{failure: "stores none", wire: each(func(r *pb.CompleteRequest) { r.Result = []byte("null") })}
}

func seesNoSuspects(*scenario) defect {
	return defect{failure: "a crash kills no other message", wire: each(func(m *pb.Message) { m.LastError = "hidden" })}
}

func runsOneSuspectForever(*scenario) defect {
	return defect{failure: "the limit on suspects grows", command: func(c obj) {
		if queues, ok := c["queues"].([]obj); ok {
			queues[0]["concurrency"] = 1
		}
	}}
}

func reportsFailuresWithoutText(*scenario) defect {
	return defect{failure: "a message that has failed is no suspect", wire: each(func(r *pb.RetryRequest) { r.Error = "" })}
}

func runsPrefetchedJobsAtOnce(*scenario) defect {
	return defect{failure: "keep the concurrency limit", command: func(c obj) {
		if queues, ok := c["queues"].([]obj); ok {
			queues[0]["concurrency"] = queues[0]["prefetch"]
		}
	}}
}

func startsNewestFirst(*scenario) defect {
	return defect{failure: "in the order of delivery", wire: each(func(r *pb.ClaimResponse) { slices.Reverse(r.GetMessages()) })}
}

func hasNoAllowance(*scenario) defect {
	return defect{failure: "slow jobs are not prefetched", wire: each(func(r *pb.ClaimRequest) { r.MaxMessages += 100 })}
}

func countsWaitAsAttempt(failure string) func(*scenario) defect {
	return func(s *scenario) defect {
		return defect{failure: failure, wire: retryInstead[*pb.ReleaseRequest](s)}
	}
}

// startsAfterPause reports a start where the handler that was paused returns.
func startsAfterPause(*scenario) defect {
	var paused atomic.Bool
	return defect{
		failure: "whose lease has expired does not start",
		signals: func([]string) { paused.Store(true) },
		output: func(o *output) {
			if paused.Load() && o.Event == "finished" {
				o.Event = "started"
			}
		},
	}
}

func sharesOneRetryPolicy(*scenario) defect {
	return defect{failure: "each task has its own limit", command: func(c obj) {
		if queues, ok := c["queues"].([]obj); ok {
			policies, _ := queues[0]["task_retries"].(obj)
			policies["sync"] = policies["mail"]
		}
	}}
}

// rejectsCancelledJob applies the attempt limit to a handler that fails after a cancellation.
func rejectsCancelledJob(s *scenario) defect {
	reject := deadLetterInstead[*pb.RetryRequest](s)
	return defect{failure: "a cancelled job is not dead-lettered", wire: func(f frame) error {
		for _, r := range find[*pb.RetryRequest](f) {
			if len(s.drivers[0].events("cancelled", r.GetMessageId())) > 0 {
				return reject(frame{parts: []proto.Message{r}})
			}
		}
		return nil
	}}
}

func rejectsInterruptedJob(s *scenario) defect {
	return defect{failure: "a stop during the last attempt releases the message", wire: deadLetterInstead[*pb.ReleaseRequest](s)}
}

func omitsTaskFromPurge(*scenario) defect {
	return defect{failure: "a task's purge deletes only its own messages", wire: each(func(r *pb.PurgeMessagesRequest) {
		r.Filter.Task = nil
		r.All = len(r.GetFilter().GetMessageIds()) == 0
	})}
}

func returnsShortPages(*scenario) defect {
	return defect{failure: "a page is full unless it is the last", wire: each(func(r *pb.ListMessagesResponse) {
		if len(r.GetMessages()) == 0 {
			r.NextPageToken = ""
		}
	})}
}

// dropsEmptyIDs does what generated stubs do with an empty list.
func dropsEmptyIDs(*scenario) defect {
	return defect{failure: "an empty list of ids matches nothing", command: func(c obj) {
		if selection, ok := c["selection"].(obj); ok {
			delete(selection, "ids")
			selection["all"] = true
		}
	}}
}

func dropsEmptyKey(*scenario) defect {
	return defect{failure: "an empty value is refused", command: func(c obj) {
		if selection, _ := c["selection"].(obj); selection["group_key"] == "" {
			c["selection"] = obj{"statuses": selection["statuses"], "all": true}
		}
	}}
}

func stopsRepairEarly(*scenario) defect {
	return defect{failure: "a repair runs to its end", wire: each(func(r *pb.RedriveMessagesResponse) { r.More = false })}
}
