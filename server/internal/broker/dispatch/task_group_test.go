package dispatch

import (
	"context"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
)

// Tasks may start and end concurrently with wait.
func TestTaskGroup(t *testing.T) {
	t.Parallel()
	var g taskGroup
	g.wait(t.Context()) // returns immediately without tasks
	g.begin()
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	g.wait(ended)
	done := make(chan struct{})
	go func() {
		g.wait(t.Context())
		close(done)
	}()
	g.begin()
	g.end()
	require.Empty(t, done)
	g.end()
	<-done

	var wg sync.WaitGroup
	for range 8 {
		wg.Go(func() {
			for range 10_000 {
				g.begin()
				g.end()
			}
		})
		wg.Go(func() {
			for range 10_000 {
				g.wait(t.Context())
			}
		})
	}
	wg.Wait()
	g.wait(t.Context())
}
