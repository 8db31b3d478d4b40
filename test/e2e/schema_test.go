package e2e

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// A restore creates indexes last. Until they exist, the server must not write, and it must say why.
func TestSchema_IncompleteSchema(t *testing.T) {
	EachParallel(t, func(t *testing.T, db *Database) {
		command := func(wantCode int, wantText string, args ...string) {
			t.Helper()
			text, code := Run(t, []string{"QUEUEBOX_STORAGE=" + db.URL}, args...)
			require.Equal(t, wantCode, code, text)
			require.Contains(t, text, wantText)
		}
		s := db.Start(t)
		c, stored := s.Client(t), inspect(t, db)
		enqueue(t, c, "q", "before")
		command(0, "ok       schema", "doctor")

		index := stored.dropIndex()
		cause := "missing index " + index
		eventually(t, "the cause in /readyz", func() bool { _, body := s.Get(t, "/readyz"); return strings.Contains(body, cause) })
		eventually(t, "the cause in the log", func() bool { return strings.Contains(s.Log(), cause) })
		_, err := c.Enqueue(callContext(t), &queueboxv1.EnqueueRequest{Queue: "q", Payload: []byte("during")})
		require.Equal(t, codes.Unavailable, status.Code(err))
		require.ErrorContains(t, err, cause)
		eventually(t, "the cause from healthcheck", func() bool {
			text, code := Run(t, nil, "healthcheck", "--listen="+s.Addr)
			return code == 1 && strings.Contains(text, cause)
		})
		command(1, `{"check":"schema","severity":"fault"`, "doctor", "-o", "json")
		command(0, index, "migrate", "--dry-run")
		command(0, "restored index "+index, "migrate")

		require.NoError(t, s.WaitServing(hangTimeout))
		enqueue(t, c, "q", "after")
		require.Equal(t, 2, stored.live())
	})
}
