package e2e

import (
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// repair is an administrative command that runs in the background.
type repair struct {
	stdout, stderr logs
	err            error
	done           chan struct{}
}

func startRepair(t *testing.T, s *Server, command string) *repair {
	t.Helper()
	r := &repair{done: make(chan struct{})}
	cmd := exec.CommandContext(t.Context(), Binary(t), strings.Fields(command)...)
	cmd.Env = append(environment(), "QUEUEBOX_SERVER="+s.Addr)
	cmd.Stdout = &r.stdout
	cmd.Stderr = &r.stderr
	require.NoError(t, cmd.Start())
	go func() {
		r.err = cmd.Wait()
		close(r.done)
	}()
	t.Cleanup(func() { <-r.done })
	return r
}

func (r *repair) ended() bool {
	select {
	case <-r.done:
		return true
	default:
		return false
	}
}

// output waits for the command to succeed, and returns its standard output.
func (r *repair) output(t *testing.T) string {
	t.Helper()
	<-r.done
	require.NoError(t, r.err, r.stderr.String())
	return r.stdout.String()
}

func TestRepair_RedriveTreatsEachMessageOnceWhileSomeDieAgain(t *testing.T) {
	SQLiteAndPostgres(t, func(t *testing.T, db *Database) {
		s := db.Start(t)
		c := s.Client(t)
		ids := enqueueMany(t, c, "q", 5000)
		deadLetter(t, c, len(ids), "first")

		r := startRepair(t, s, "redrive q --all-dead")
		deliveries := map[string]int{}
		for {
			ended := r.ended()
			claimed := claimWith(t, c, &queueboxv1.ClaimRequest{Queue: "q", MaxMessages: 100, WaitMs: 50}).GetMessages()
			if len(claimed) == 0 && ended {
				break
			}
			for _, m := range claimed {
				deliveries[m.GetMessage().GetMessageId()]++
			}
			rejectEveryFifth(t, c, claimed)
		}
		require.Equal(t, "5,000 messages in queue q were redriven\n", r.output(t))
		for _, id := range ids {
			require.Equal(t, 1, deliveries[id], "deliveries of %s", id)
		}
	})
}

func rejectEveryFifth(t *testing.T, c *Client, claimed []*queueboxv1.ClaimedMessage) {
	t.Helper()
	if len(claimed) == 0 {
		return
	}
	req := &queueboxv1.BatchSettleRequest{}
	for i, m := range claimed {
		item := &queueboxv1.SettleItem{Action: &queueboxv1.SettleItem_Complete{Complete: completion("q", m)}}
		if i%5 == 0 {
			item.Action = &queueboxv1.SettleItem_DeadLetter{DeadLetter: &queueboxv1.DeadLetterRequest{
				Queue: "q", MessageId: m.GetMessage().GetMessageId(), ClaimToken: m.GetClaimToken(), Error: "again",
			}}
		}
		req.Items = append(req.Items, item)
	}
	out, err := c.BatchSettle(callContext(t), req)
	require.NoError(t, err)
	for _, result := range out.GetResults() {
		require.Nil(t, result.GetError())
	}
}

func TestRepairs_SelectByStatusAndFinishTime(t *testing.T) {
	s := SQLite(t).Start(t)
	c := s.Client(t)
	cli := func(command string) string { return startRepair(t, s, command).output(t) }
	retrying := enqueue(t, c, "q", "retrying")
	m := claimOne(t, c, "q", time.Minute)
	_, err := c.Retry(callContext(t), &queueboxv1.RetryRequest{
		Queue: "q", MessageId: retrying, ClaimToken: m.GetClaimToken(), DelayMs: new(time.Hour.Milliseconds()),
	})
	require.NoError(t, err)
	nextMonth := strings.TrimSpace(cli("enqueue q --payload=x --delay=30d"))
	due := message(t, c, "q", nextMonth).GetAvailableTime().AsTime()

	require.Equal(t, "1 message in queue q was rescheduled\n1 message was skipped (due later; see --allow-earlier): "+nextMonth+"\n",
		cli("reschedule q --all-pending --delay=2h"))
	require.Equal(t, "1 message in queue q was rescheduled\n", cli("reschedule q --status=retrying"))
	require.Equal(t, due, message(t, c, "q", nextMonth).GetAvailableTime().AsTime())
	require.Equal(t, queueboxv1.MessageStatus_MESSAGE_STATUS_READY, message(t, c, "q", retrying).GetStatus())

	// The message was created before this time, and dies after it.
	between := message(t, c, "q", nextMonth).GetCreateTime().AsTime().Format(time.RFC3339Nano)
	deadLetter(t, c, 1, "late")
	require.Equal(t, "0 messages in queue q were purged\n", cli("purge q --yes --finished-before="+between))
	require.Equal(t, "1 message in queue q was redriven\n", cli("redrive q --finished-since="+between))
}

func TestRepair_RedriveSurvivesAKilledReplica(t *testing.T) {
	db := Postgres(t)
	s := db.Start(t)
	c := s.Client(t)
	const n = 3000
	enqueueMany(t, c, "q", n)
	deadLetter(t, c, n, "first")

	// Stall the redrive halfway, inside a transaction, on a lock that the test holds.
	conn := db.Open(t)
	_, err := conn.ExecContext(t.Context(), `
		CREATE SEQUENCE public.redriven;
		CREATE FUNCTION public.stall() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
			IF nextval('public.redriven') >= 1500 THEN PERFORM pg_advisory_xact_lock(1500); END IF;
			RETURN OLD;
		END $$;
		CREATE TRIGGER stall BEFORE DELETE ON queuebox.dead FOR EACH ROW EXECUTE FUNCTION public.stall()`)
	require.NoError(t, err)
	gate, err := conn.BeginTx(t.Context(), nil)
	require.NoError(t, err)
	_, err = gate.ExecContext(t.Context(), "SELECT pg_advisory_xact_lock(1500)")
	require.NoError(t, err)

	r := startRepair(t, s, "redrive q --all-dead --max=2900")
	eventually(t, "the redrive is halfway", func() bool {
		return len(Rows(t, conn, "SELECT 1 FROM public.redriven WHERE last_value >= 1500")) > 0
	})
	s.Kill()
	require.NoError(t, gate.Rollback())
	_, err = conn.ExecContext(t.Context(), "DROP TRIGGER stall ON queuebox.dead")
	require.NoError(t, err)
	s.Restart()

	require.Equal(t, "2,900 messages in queue q were redriven\nmore messages match than --max allows\n", r.output(t))
	require.Contains(t, r.stderr.String(), "retrying")
	require.Equal(t, "2900\n", startRepair(t, s, "messages count q --status=ready").output(t))
}
