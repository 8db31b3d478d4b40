package stress

import (
	"cmp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// parseHistory builds a history from statements that are separated by semicolons:
//
//	START-END OPERATION MESSAGE [FIELD=VALUE...]
//	START-END snapshot|rewind [MESSAGE[:STATE[:TOKEN[:QUEUE]]]...]
//	START-END step
//
// Times are in milliseconds, and an END of "?" means an unknown outcome. MESSAGE is a position, or
// "*" for the whole queue. The operation "commit" is an enqueue in a client transaction. All
// messages share one ordering key, and leases last one second.
func parseHistory(queue, text string) *History {
	h, attempts := NewHistory(), map[string]int32{}
	number := func(s string) int {
		n, _ := strconv.Atoi(s)
		return n
	}
	states := map[string]State{"processing": Processing, "completed": Completed, "cancelled": Cancelled}
	for statement := range strings.SplitSeq(text, ";") {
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
		default:
			message := words[2]
			e := Event{
				Span: span, Op: Op(words[1]), Status: Status(fields["status"]), Queue: fields["queue"], Token: fields["token"],
				Key: "k", Position: int64(number(message)), Lease: time.Second, Outcome: fields["outcome"], Result: fields["result"],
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
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			queue := skipQueue
			if strings.HasPrefix(c.name, "blocking") {
				queue = blockQueue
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
