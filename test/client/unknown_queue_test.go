package client_test

import (
	"context"
	"log/slog"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	queuebox "github.com/queuebox/queuebox/client/go"
	"github.com/queuebox/queuebox/server"
	"github.com/queuebox/queuebox/test/testutil/rawworker"
)

// logChannel receives each line that a logger writes.
type logChannel chan string

func (l logChannel) Write(line []byte) (int, error) {
	l <- string(line)
	return len(line), nil
}

func shortPolls(c *server.Config) { c.MaxWait = 10 * time.Millisecond }

func TestUnknownQueue_WorkerWarnsAboutUnknownQueue(t *testing.T) {
	t.Parallel()
	w := newFixture(t, shortPolls)
	c := w.dial(t, w.addr)
	for _, exists := range []bool{false, true} {
		lines := make(logChannel, 100)
		worker := queuebox.NewWorker(c, queuebox.WorkerConfig{Logger: slog.New(slog.NewTextHandler(lines, nil))})
		ctx, stop := context.WithTimeout(t.Context(), hangTimeout)
		go func() {
			defer close(lines)
			_ = rawworker.Run(ctx, worker, "q", func(context.Context, *queuebox.Handle) error {
				lines <- "handled"
				return nil
			})
		}()
		require.Contains(t, <-lines, `level=INFO msg="worker started" queue=q`)
		if !exists {
			require.Contains(t, <-lines, `level=WARN msg="queue does not exist`)
		}
		w.fill(t, c, 1)
		require.Equal(t, "handled", <-lines)
		stop()
		for line := range lines {
			require.NotContains(t, line, "queue does not exist")
		}
	}
}

func TestUnknownQueue_ClaimWarnsAboutUnknownQueue(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	lines := make(logChannel, 100)
	c := w.dial(t, w.addr, queuebox.WithLogger(slog.New(slog.NewTextHandler(lines, nil))))
	for range 2 {
		_, err := c.Claim(t.Context(), queuebox.ClaimOptions{Queue: "typo"})
		require.NoError(t, err)
	}
	require.Len(t, lines, 1)
	require.Regexp(t, `queue does not exist.* queue=typo`, <-lines)
}
