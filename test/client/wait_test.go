package client_test

import (
	"context"
	"log/slog"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	queuebox "github.com/queuebox/queuebox/client/go"
	"github.com/queuebox/queuebox/server"
	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/server/authn"
)

func TestWait(t *testing.T) {
	t.Parallel()
	w := newFixture(t, func(c *server.Config) { c.MaxWaiters = 1 }) // leaves no room for Wait
	lines := make(logChannel, 1000)
	c := w.dial(t, w.addr, queuebox.WithLogger(slog.New(slog.NewTextHandler(lines, nil))))
	sent, err := c.Enqueue(t.Context(), "q", queuebox.NewMessage{IdempotencyKey: "key"})
	require.NoError(t, err)
	target := queuebox.Target{IdempotencyKey: "key"}

	var got queuebox.Finished
	done := make(chan error, 1)
	go func() {
		var err error
		got, err = c.Wait(t.Context(), "q", target)
		lines <- "returned"
		done <- err
	}()
	require.Contains(t, <-lines, "wait failed; retrying")
	w.stop()
	w.start(t, shortPolls)
	h := claimOne(t, c, time.Hour)

	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	_, err = c.Wait(ctx, "q", target)
	require.ErrorIs(t, err, context.DeadlineExceeded)

	require.NoError(t, h.SetResult([]byte("42")))
	_, err = h.Complete(t.Context())
	require.NoError(t, err)
	require.NoError(t, <-done)
	require.Equal(t, queuebox.Finished{MessageID: sent.MessageID, State: queuebox.StateCompleted, Result: []byte("42")}, got)

	_, err = c.Wait(t.Context(), "q", queuebox.Target{IdempotencyKey: "unknown"})
	require.ErrorIs(t, err, queuebox.ErrMessageNotFound)
}

// A producer's wait must survive the replacement of its token.
func TestWait_RetriesWithANewToken(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "auth.yaml")
	secret, err := authn.CreateToken(path, "producer", []auth.Grant{{Role: auth.Producer, Pattern: "q"}}, time.Time{})
	require.NoError(t, err)
	w := newFixture(t, func(c *server.Config) { c.Security.AuthFile = path })
	var outdated atomic.Bool
	c := w.dial(t, w.addr, queuebox.WithToken(func(context.Context) (string, error) {
		if outdated.Swap(false) {
			return "outdated", nil
		}
		return secret, nil
	}))
	target := queuebox.Target{MessageID: w.fill(t, c, 1)[0]}
	_, err = c.Cancel(t.Context(), "q", target)
	require.NoError(t, err)
	outdated.Store(true)
	got, err := c.Wait(t.Context(), "q", target)
	require.NoError(t, err)
	require.Equal(t, queuebox.StateCancelled, got.State)
}
