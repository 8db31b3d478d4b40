package stress

import (
	"cmp"
	"path"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// parseHistory builds a history from statements that are separated by semicolons:
//
//	START-END OPERATION MESSAGE [FIELD=VALUE...]
//	START-END snapshot|rewind [MESSAGE[:STATE[:TOKEN[:QUEUE]]]...]
//	START-END step
//	START-END cancel_batch|accept_batch_failures BATCH
//
// Times are in milliseconds, and an END of "?" means an unknown outcome. MESSAGE is a position after
// any tags, or "*" for the whole queue. The operation "commit" is an enqueue in a client transaction.
// Leases last one second. Messages share one ordering key unless they have a group or a batch, or are
// callbacks. The fields "completed" and "dead" make up a callback's outcome.
func parseHistory(queue, text string) *History {
	h, attempts := NewHistory(), map[string]int32{}
	number := func(s string) int {
		n, _ := strconv.Atoi(s)
		return n
	}
	states := map[string]State{"processing": Processing, "completed": Completed, "cancelled": Cancelled}
	for statement := range strings.SplitSeq(strings.TrimSuffix(text, ";"), ";") {
		words := strings.Fields(statement)
		start, end, _ := strings.Cut(words[0], "-")
		span := Span{time.Duration(number(start)) * time.Millisecond, time.Duration(number(end)) * time.Millisecond}
		var rows []Row
		fields := map[string]string{"queue": queue, "status": "applied"}
		for _, word := range words[2:] {
			parts := strings.Split(word+":::", ":")
			rows = append(rows, Row{cmp.Or(parts[3], queue), Payload(queue + "/" + parts[0]), states[parts[1]], parts[2]})
			name, value, _ := strings.Cut(word, "=")
			fields[name] = value
		}
		switch words[1] {
		case "step":
			h.clockSteps = append(h.clockSteps, span)
		case "snapshot":
			h.Observe(Snapshot{span, rows})
		case "rewind":
			h.rewinds = append(h.rewinds, Snapshot{span, rows})
		case string(CancelBatch), string(AcceptBatchFailures):
			h.Add(Event{Span: span, Op: Op(words[1]), Status: Applied, Batch: words[2]})
		default:
			message := words[2]
			e := Event{
				Span: span, Op: Op(words[1]), Status: Status(fields["status"]), Queue: fields["queue"], Token: fields["token"],
				Key: "k", Position: int64(number(path.Base(message))), Lease: time.Second, Outcome: fields["outcome"], Result: fields["result"],
			}
			e.Checkpoint = fields["checkpoint"]
			e.Group = fields["group"]
			if completed, ok := fields["completed"]; ok {
				e.BatchOutcome = &storage.BatchOutcome{Completed: int64(number(completed)), Dead: int64(number(fields["dead"]))}
			}
			if e.Group != "" || strings.Contains(message, batchPrefix) {
				e.Key = ""
			}
			if message != "*" {
				e.Payload, e.ID = rows[0].Payload, cmp.Or(fields["id"], message)
			}
			if e.Op == "commit" {
				e.Op, e.ID, e.Position = Enqueue, "", 0
			}
			if end == "?" {
				e.End, e.Status = never, Unknown
			}
			if e.Op == Deliver {
				attempts[message]++
				e.Attempt = cmp.Or(int32(number(fields["attempt"])), attempts[message])
			}
			h.Add(e)
		}
	}
	return h
}

// Each case either contains one kind of violation, or is legal but resembles one.
func TestCheck(t *testing.T) {
	t.Parallel()
	const (
		legal     Kind = ""
		enqueued       = "0-1 enqueue 1; 0-1 enqueue 2;"
		claimed        = enqueued + "10-20 deliver 1 token=a;"
		completed      = claimed + "30-40 complete 1 token=a result=x;"
		dead           = claimed + "30-40 dead_letter 1 token=a;"
		redriven       = dead + "50-60 deliver 2 token=b; 70-80 redrive 1;"
		overtaken      = dead + "50-60 redrive 1; 3000-3010 deliver 1 token=c; 70-80 deliver 2 token=b"
		delivered      = "100-110 deliver 1 token=a; 2000-2010 deliver 2 token=b"

		full     = "10-20 deliver 1 token=a group=g; 10-20 deliver 2 token=b group=g;"
		awaited  = "1-2 enqueue batch-a/1; 3-4 enqueue after-batch-a/2; 10-20 deliver batch-a/1 token=a;"
		finished = awaited + "30-40 complete batch-a/1 token=a;"
		callback = "100-110 deliver after-batch-a/2 token=b completed=1;"
		strict   = "3-4 enqueue after-batch-a-strict/2; 100-110 deliver after-batch-a-strict/2 token=b completed=0 dead=1;"
		burst    = full + "10-20 deliver 3 token=c group=g; 10-20 deliver 4 token=d group=g; 10-20 deliver 5 token=e group=g;"
		failed   = "1-2 enqueue latest-0/1; 10-20 deliver latest-0/1 token=a; 30-40 dead_letter latest-0/1 token=a outcome=DEAD;"
		updated  = "1-2 enqueue latest-0/1; 3-4 enqueue latest-0/2;"
		saved    = claimed + "30-40 renew 1 token=a checkpoint=x;"
	)
	for _, c := range []struct {
		name    string
		want    Kind
		history string
	}{
		{"settlement after lease expiry", StaleSettlement, claimed + "1100-1110 complete 1 token=a"},
		{"refusal after lease expiry", legal, claimed + "1100-1110 complete 1 token=a status=refused"},
		{"slow settlement", legal, claimed + "900-5000 complete 1 token=a"},
		{"late retry of a timely settlement", legal, claimed + "30-? complete 1 token=a; 2000-2010 complete 1 token=a status=repeated"},
		{"late retry of a late settlement", StaleSettlement, claimed + "1500-? complete 1 token=a; 2000-2010 complete 1 token=a status=repeated"},
		{"clock step extends a lease", legal, claimed + "500-501 step; 1100-1110 complete 1 token=a"},
		{"clock step before the claim", StaleSettlement, claimed + "5-6 step; 1100-1110 complete 1 token=a"},
		{"settlement after a new claim", StaleSettlement, claimed + "30-31 step; 40-50 deliver 1 token=b; 60-70 complete 1 token=a"},
		{"token that the backup lacks", StaleSettlement, claimed + "30-40 rewind 1 2; 50-60 complete 1 token=a"},
		{"settlement undone by a rewind", legal, completed + "50-60 rewind 1:processing:a; 70-80 retry 1 token=a"},
		{"settled twice", StaleSettlement, completed + "30-40 complete 1 token=a"},
		{"settled in two ways", StaleSettlement, completed + "30-40 retry 1 token=a status=repeated"},
		{"retry returns different fields", BadResponse, completed + "50-60 complete 1 token=a status=repeated result=y"},
		{"conflicting outcomes", BadResponse, completed + "50-60 retry 1 token=a status=conflict outcome=dead"},
		{"attempt not incremented", BadResponse, claimed + "1030-1040 deliver 1 token=b attempt=1"},
		{"attempt refunded", legal, claimed + "30-40 release 1 token=a; 50-60 deliver 1 token=b attempt=1"},

		{"two leases on one message", OverlappingLease, claimed + "30-40 deliver 1 token=b"},
		{"two concurrent claims", OverlappingLease, claimed + "10-20 deliver 1 token=b"},
		{"two leases on one key", OverlappingLease, claimed + "30-40 deliver 2 token=b"},
		{"token delivered twice", OverlappingLease, claimed + "2000-2010 deliver 1 token=a"},
		{"redelivery after lease expiry", legal, claimed + "30-1020 deliver 1 token=b"},
		{"redelivery after a clock step", legal, claimed + "25-26 step; 30-40 deliver 1 token=b"},
		{"redelivery after a delayed revocation", legal, claimed + "2-? revoke 1; 30-40 deliver 1 token=b"},
		{"lease that the standby has", OverlappingLease, claimed + "30-40 rewind 1:processing:a; 50-60 deliver 1 token=b"},
		{"lease that the standby lacks", legal, claimed + "30-40 rewind 1; 50-60 deliver 1 token=b attempt=1"},

		{"id assigned again", WrongMessage, enqueued + "10-20 rewind 1; 30-40 enqueue 3 id=2"},
		{"lost id accepted", WrongMessage, enqueued + "10-20 rewind 1; 30-40 cancel 2"},
		{"lost id refused", legal, enqueued + "10-20 rewind 1; 30-40 cancel 2 status=refused"},
		{"other message cancelled", WrongMessage, enqueued + "10-20 cancel 1; 30-40 snapshot 1 2:cancelled"},
		{"refused completion applied", WrongMessage, claimed + "30-40 complete 1 token=a status=refused; 50-60 snapshot 1:completed 2"},
		{"read from another queue", WrongQueue, enqueued + "10-20 read 1 queue=other"},
		{"stored in another queue", WrongQueue, enqueued + "10-20 snapshot 1 2:::other"},

		{"acknowledged message missing", LostWrite, enqueued + "10-20 snapshot 1"},
		{"enqueue during the snapshot", legal, "5-15 enqueue 1; 10-20 snapshot"},
		{"message that the backup lacks", legal, enqueued + "10-20 rewind 1; 30-40 snapshot 1"},
		{"message that the backup has", LostWrite, enqueued + "10-20 rewind 1 2; 30-40 snapshot 1"},
		{"late response from the old primary", legal, "5-25 enqueue 1; 10-20 rewind; 30-40 snapshot"},
		{"loss after a rewind", LostWrite, "10-20 rewind; 22-25 enqueue 1; 30-40 snapshot"},
		{"purge", legal, enqueued + "10-20 purge *; 30-40 snapshot"},
		{"purge of another queue", LostWrite, enqueued + "10-20 purge * queue=other; 30-40 snapshot"},
		{"purge before the enqueue", LostWrite, "0-1 purge *; 10-20 enqueue 1; 30-40 snapshot"},
		{"completion undone", LostWrite, completed + "50-60 snapshot 1 2"},
		{"completed message delivered", LostWrite, completed + "50-60 deliver 1 token=b"},
		{"stored twice", Duplicate, enqueued + "10-20 snapshot 1 2 2"},

		{"in order", legal, completed + "25-50 deliver 2 token=b"},
		{"out of order", OutOfOrder, enqueued + "10-20 deliver 2 token=b; 2000-2010 deliver 1 token=a"},
		{"retried head is skipped", OutOfOrder, claimed + "30-40 retry 1 token=a; 50-60 deliver 2 token=b; 2000-2010 deliver 1 token=c"},
		{"counter behind the rows", OutOfOrder, "0-1 enqueue 2; 2-3 rewind 2; 4-5 enqueue 1; 10-20 deliver 1 token=a; 2000-2010 deliver 2 token=b"},
		{"transactions in commit order", legal, "0-10 commit 1; 20-30 commit 2;" + delivered},
		{"transaction overtakes a transaction", OutOfOrder, "0-10 commit 2; 20-30 commit 1;" + delivered},
		{"request overtakes a transaction", OutOfOrder, "0-10 commit 2; 20-30 enqueue 1;" + delivered},
		{"transaction overtakes a request", OutOfOrder, "0-10 enqueue 2; 20-30 commit 1;" + delivered},
		{"enqueue begins before the commit is acknowledged", legal, "0-25 commit 2; 20-30 enqueue 1;" + delivered},
		{"request overtakes a restored transaction", OutOfOrder, "0-10 commit 2; 20-30 rewind 2; 40-50 enqueue 1;" + delivered},
		{"rewinds reorder transactions", OutOfOrder, "0-10 commit 2; 20-30 commit 1; 40-50 rewind 1 2; 60-70 rewind 1 2;" + delivered},
		{"lost message is sent again", legal, "0-10 enqueue 2 id=lost; 20-30 rewind; 40-50 commit 1; 60-70 enqueue 2;" + delivered},
		{"redrive behind a leased message", legal, redriven + "1100-1110 deliver 2 token=c; 3000-3010 deliver 1 token=d"},
		{"redrive behind a locked message", legal, overtaken},
		{"single writer: pending message overtakes a redriven message", OutOfOrder, overtaken},
		{"single writer: redrive behind a claim with a lost response", legal, overtaken + " attempt=2"},
		{"single writer: redrive behind a leased message", legal, redriven + "3000-3010 deliver 1 token=c"},
		{"retry overtakes a redriven message", OutOfOrder, redriven + "90-95 retry 2 token=b; 100-110 deliver 2 token=c; 3000-3010 deliver 1 token=d"},
		{"new message overtakes a redriven message", OutOfOrder, dead + "50-60 redrive 1; 70-80 enqueue 3; 90-95 deliver 3 token=b; 3000-3010 deliver 1 token=c"},
		{"blocking dead head is skipped", OutOfOrder, redriven + "3000-3010 deliver 1 token=c"},

		{"flow: group above its limit", GroupExceeded, full + "30-40 deliver 3 token=c group=g"},
		{"group in a queue without a limit", legal, full + "30-40 deliver 3 token=c group=g"},
		{"flow: member of another group", legal, full + "30-40 deliver 3 token=c group=h"},
		{"flow: slot freed by a completion", legal, full + "25-50 complete 1 token=a; 30-40 deliver 3 token=c group=g"},
		{"flow: slot that the standby has", GroupExceeded, full + "22-25 rewind 1:processing:a 2:processing:b 3; 30-40 deliver 3 token=c group=g"},
		{"flow: slot that the standby lacks", legal, full + "22-25 rewind 1:processing:a 2 3; 30-40 deliver 3 token=c group=g"},

		{"rate: claim above the burst", RateExceeded, burst + "100-110 deliver 6 token=f group=g"},
		{"rate: redelivery above the burst", RateExceeded, burst + "30-40 release 1 token=a; 100-110 deliver 1 token=f group=g"},
		{"rate: claim after a refill", legal, burst + "100-210 deliver 6 token=f group=g"},
		{"rate: claim of another group", legal, burst + "100-110 deliver 6 token=f group=h"},
		{"rate: claim after a clock step", legal, burst + "50-51 step; 100-110 deliver 6 token=f group=g"},
		{"rate: claims that the standby lacks", legal, burst + "50-60 rewind 6; 100-110 deliver 6 token=f group=g"},

		{"callback after its member", legal, finished + callback},
		{"callback before its member", EarlyCallback, awaited + callback},
		{"callback after a retry", EarlyCallback, awaited + "30-40 retry batch-a/1 token=a;" + callback},
		{"callback before a member of its request", EarlyCallback, "1-2 enqueue batch-a/1; 1-2 enqueue after-batch-a/2;" + callback},
		{"callback before a follow-up", EarlyCallback, finished + "20-40 enqueue batch-a/3;" + callback},
		{"callback before the follow-up of a redriven member", legal, finished + "5-200 redrive batch-a/1; 20-40 enqueue batch-a/3;" + callback},
		{"callback without an outcome", EarlyCallback, finished + "100-110 deliver after-batch-a/2 token=b"},
		{"callback after a discarded completion", EarlyCallback, finished + "50-60 rewind batch-a/1 after-batch-a/2;" + callback},
		{"callback after a restored completion", legal, finished + "50-60 rewind batch-a/1:completed after-batch-a/2;" + callback},
		{"callback of a discarded member", legal, awaited + "50-60 rewind; 70-80 enqueue after-batch-a/3; 100-110 deliver after-batch-a/3 token=b completed=0"},
		{"callback that is told of a dead member", legal, awaited + "30-40 dead_letter batch-a/1 token=a; 100-110 deliver after-batch-a/2 token=b completed=0 dead=1"},
		{"callback that is not told of a dead member", FalseSuccess, awaited + "30-40 dead_letter batch-a/1 token=a;" + callback},
		{"callback released twice", RepeatedRelease, finished + callback + "2000-2010 deliver after-batch-a/2 token=c completed=2"},
		{"callback released again after a redrive", legal, finished + callback + "200-210 redrive after-batch-a/2; 2000-2010 deliver after-batch-a/2 token=c completed=2"},
		{
			"callback released again after a rewind", legal,
			finished + callback + "200-210 rewind batch-a/1:completed after-batch-a/2; 300-310 deliver after-batch-a/2 token=c completed=2",
		},
		{"callback of a cancelled batch", ForbiddenCallback, finished + "50-60 cancel_batch batch-a;" + callback},
		{"callback during the cancellation of its batch", legal, finished + "50-105 cancel_batch batch-a;" + callback},
		{"callback after a discarded cancellation", legal, finished + "50-60 cancel_batch batch-a; 70-80 rewind batch-a/1:completed after-batch-a/2;" + callback},
		{"callback that requires success after a failure", ForbiddenCallback, strict},
		{"callback after an accepted failure", legal, "50-60 accept_batch_failures batch-a-strict;" + strict},
		{"batch cancelled", legal, awaited + "50-60 cancel_batch batch-a; 70-80 snapshot batch-a/1:cancelled after-batch-a/2:cancelled"},
		{"other batch cancelled", WrongMessage, awaited + "50-60 cancel_batch batch-b; 70-80 snapshot batch-a/1:cancelled after-batch-a/2"},

		{"redriven version precedes the newer one", legal, failed + "50-60 redrive latest-0/1; 70-80 deliver latest-0/1 token=b; 2000-2010 deliver latest-0/2 token=c"},
		{"redriven version follows the newer one", StaleVersion, failed + "50-60 deliver latest-0/2 token=b; 70-80 redrive latest-0/1; 2000-2010 deliver latest-0/1 token=c"},
		{"dead letter of a replaced version", legal, failed + "50-60 retry latest-0/1 token=a status=conflict outcome=CANCELLED"},
		{"last update survives", legal, updated + "10-20 snapshot latest-0/1:cancelled latest-0/2"},
		{"first update survives", LostUpdate, updated + "10-20 snapshot latest-0/1 latest-0/2:cancelled"},
		{"only another key survives", LostUpdate, updated + "10-20 snapshot latest-0/1:cancelled latest-0/2:cancelled latest-1/3"},
		{"last update is cancelled", legal, updated + "5-6 cancel latest-0/2; 10-20 snapshot latest-0/1:cancelled latest-0/2:cancelled"},
		{"unacknowledged update survives", legal, updated + "10-20 snapshot latest-0/1:cancelled latest-0/2:cancelled latest-0/3"},
		{"update that the backup lacks", legal, updated + "5-6 rewind latest-0/1; 10-20 snapshot latest-0/1"},
		{"backup has only the cancellation", LostUpdate, updated + "5-6 rewind latest-0/1:cancelled; 10-20 snapshot latest-0/1:cancelled"},

		{"checkpoint delivered", legal, saved + "2000-2010 deliver 1 token=b checkpoint=x"},
		{"checkpoint extends the lease", legal, claimed + "900-910 renew 1 token=a checkpoint=x; 1500-1510 complete 1 token=a"},
		{"settlement after the extended lease", StaleSettlement, saved + "1500-1510 complete 1 token=a"},
		{"checkpoint after lease expiry", StaleCheckpoint, claimed + "1100-1110 renew 1 token=a checkpoint=x"},
		{"checkpoint after a settlement", StaleCheckpoint, dead + "50-60 renew 1 token=a checkpoint=x"},
		{"checkpoint of a claim that the backup lacks", StaleCheckpoint, claimed + "30-40 rewind 1 2; 50-60 renew 1 token=a checkpoint=x"},
		{"refused checkpoint delivered", StaleCheckpoint, claimed + "1100-1110 renew 1 token=a checkpoint=x status=refused; 2000-2010 deliver 1 token=b checkpoint=x"},
		{"renewal without a checkpoint after lease expiry", StaleCheckpoint, claimed + "1100-1110 renew 1 token=a"},
		{"checkpoint missing", LostWrite, saved + "2000-2010 deliver 1 token=b"},
		{"older checkpoint delivered", LostWrite, saved + "50-55 renew 1 token=a checkpoint=y; 56-60 retry 1 token=a; 70-80 deliver 1 token=b checkpoint=x"},
		{"checkpoint that the backup lacks", legal, saved + "50-60 rewind 1 2; 70-80 deliver 1 token=b"},
		{"checkpoint that the backup has", legal, saved + "50-60 rewind 1 2; 70-80 deliver 1 token=b checkpoint=x"},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			queue := skipQueue
			for _, other := range []string{blockQueue, flowQueue, rateQueue} {
				if strings.HasPrefix(c.name, other) {
					queue = other
				}
			}
			h := parseHistory(queue, c.history)
			h.SingleWriter = strings.HasPrefix(c.name, "single writer")
			violations := h.Check()
			require.Equal(t, c.want == legal, len(violations) == 0, "%v", violations)
			for _, v := range violations {
				require.Equal(t, c.want, v.Kind, v.Detail)
			}
		})
	}
}

func TestCheckCounts(t *testing.T) {
	t.Parallel()
	flow := storage.Flow{Batch: storage.BatchRef{Key: "batch-a"}}
	members := []Member{
		{"q/batch-a/1", Pending, flow},
		{"q/batch-a/2", Settling, flow},
		{"q/batch-a/3", Completed, flow},
		{"q/batch-a/4", Dead, flow},
		{"q/batch-a/5", Cancelled, flow},
		{"q/7", Pending, storage.Flow{}},
	}
	right := map[string]Counts{"batch-a": {Unfinished: 2, Completed: 1, Dead: 1, Cancelled: 1}}
	for _, c := range []struct {
		name       string
		records    map[string]Counts
		members    []Member
		violations int
	}{
		{"counts add up", right, members, 0},
		{"member counted in another state", map[string]Counts{"batch-a": {Unfinished: 3, Dead: 1, Cancelled: 1}}, members, 1},
		{"members without a record", nil, members, 1},
		{"record without members", right, nil, 1},
		{"member that lost its batch", nil, []Member{{Payload: "q/batch-a/1"}}, 1},
	} {
		h := NewHistory()
		h.CheckCounts(c.records, c.members)
		require.Len(t, h.Check(), c.violations, c.name)
	}
}
