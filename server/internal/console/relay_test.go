package console

import (
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/replica/replicatest"
	"github.com/queuebox/queuebox/server/relay"
)

func TestRelay_PageShowsADisabledStage(t *testing.T) {
	ctx := t.Context()
	b := replicatest.New(t)
	_, err := b.CreateQueue(ctx, access.Caller{}, api.QueueSpec{Name: "nightly", Settings: api.Settings{CompletedRetention: new(10 * time.Minute)}})
	require.NoError(t, err)
	stages, err := relay.Parse([]byte(`schedules: {nightly: {cron: 0 3 * * *}}`), relay.ParseOptions{})
	require.NoError(t, err)
	rl := newRelay(b, stages)
	require.NoError(t, rl.Start(ctx))
	defer rl.Stop()

	w := httptest.NewRecorder()
	New(withParts(b, rl, Config{
		Authenticate: func(*http.Request) (access.Caller, error) { return access.Caller{}, nil },
	})).ServeHTTP(w, httptest.NewRequestWithContext(ctx, http.MethodGet, "/relay", nil))
	require.Contains(t, w.Body.String(), "Disabled")
	require.Contains(t, w.Body.String(), "queues update nightly --completed-retention=40m")
}
