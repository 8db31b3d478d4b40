package e2e

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// A restore creates indexes last. Until they exist, the server must not write, and it must say why.
func TestD7IncompleteSchema(t *testing.T) {
	EachParallel(t, func(t *testing.T, db *Database) {
		const cause = "missing index message_head"
		command := func(wantCode int, wantText string, args ...string) {
			t.Helper()
			text, code := Run(t, []string{"QUEUEBOX_STORAGE=" + db.URL}, args...)
			require.Equal(t, wantCode, code, text)
			require.Contains(t, text, wantText)
		}
		s := db.Start(t)
		c, conn := s.Client(t), db.Open(t)
		enqueue(t, c, "q", "before")
		command(0, "ok       schema", "doctor")

		drop := "DROP INDEX " + db.Table("message_head")
		if db.Name == EngineMySQL || db.Name == EngineMSSQL {
			drop = "DROP INDEX message_head ON " + db.Table("message")
		}
		eventuallyWithin(t, time.Minute, "drop the index", func() bool { _, err := conn.ExecContext(t.Context(), drop); return err == nil })
		eventuallyWithin(t, time.Minute, "the cause in /readyz", func() bool { _, body := s.Get(t, "/readyz"); return strings.Contains(body, cause) })
		eventuallyWithin(t, time.Minute, "the cause in the log", func() bool { return strings.Contains(s.Log(), cause) })
		_, err := c.Enqueue(callContext(t), &queueboxv1.EnqueueRequest{Queue: "q", Payload: []byte("during")})
		require.Equal(t, codes.Unavailable, status.Code(err))
		require.ErrorContains(t, err, cause)
		eventuallyWithin(t, time.Minute, "the cause from healthcheck", func() bool {
			text, code := Run(t, nil, "healthcheck", "--listen="+s.Addr)
			return code == 1 && strings.Contains(text, cause)
		})
		command(1, `{"check":"schema","severity":"fault"`, "doctor", "-o", "json")
		command(0, "message_head", "migrate", "--dry-run")
		command(0, "restored index message_head", "migrate")

		require.NoError(t, s.WaitServing(time.Minute))
		enqueue(t, c, "q", "after")
		require.Len(t, Rows(t, conn, "SELECT payload FROM "+db.Table("message")), 2)
	})
}
