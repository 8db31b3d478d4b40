package e2e

import (
	"regexp"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/test/testutil/need"
)

func TestHistory_ConsoleShowsTheTrafficOfStoppedReplicas(t *testing.T) {
	need.Slow(t, "waits for an interval of the history to end")
	EachParallel(t, func(t *testing.T, db *Database) {
		for _, s := range []*Server{db.Start(t), db.Start(t)} {
			c := s.Client(t)
			enqueueMany(t, c, "q", 3)
			m := claimOne(t, c, "q", time.Hour)
			_, err := c.DeadLetter(callContext(t), &queueboxv1.DeadLetterRequest{
				Queue: "q", MessageId: m.GetMessage().GetMessageId(), ClaimToken: m.GetClaimToken(), Error: "card <declined>",
			})
			require.NoError(t, err)
			s.Signal(syscall.SIGTERM)
			<-s.Exited()
		}
		console := &Server{HTTPAddr: FreeAddr(t)}
		db.Start(t, "--http-listen="+console.HTTPAddr)
		want := regexp.MustCompile(`(?s)<b>4 now.*Enqueued <b>6</b>.*Failed attempts <b>2</b>.*Main error <bdi>card &lt;declined&gt;`)
		for _, period := range []string{"", "24h"} {
			eventually(t, "the charts show both replicas", func() bool {
				time.Sleep(200 * time.Millisecond) // each attempt renders a page
				_, page := console.Get(t, "/queue?queue=q&period="+period)
				return want.MatchString(page)
			})
		}
	})
}
