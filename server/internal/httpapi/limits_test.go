package httpapi

import (
	"context"
	"io"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/grpcapi"
	"github.com/queuebox/queuebox/server/internal/grpcapi/scan"
)

// refusals is a grpcapi.Policy that admits everyone. It receives the principal and limit of each
// refusal.
type refusals chan string

func (refusals) Precheck(context.Context, *auth.Principal, string, access.Budget) error { return nil }

func (r refusals) Refused(_ context.Context, p *auth.Principal, _, limit string) {
	r <- p.Owner() + " " + limit
}

func testLimiter(maxBytes int64) (*limiter, refusals) {
	refused := make(refusals, 10)
	return newLimiter(&Config{MaxBufferBytes: maxBytes, MaxConnections: 10, Logger: slog.New(slog.DiscardHandler), Policy: refused}, slog.LevelWarn), refused
}

// begin returns the context of a request with a body on a new connection.
func begin(t *testing.T, l *limiter, p *auth.Principal) context.Context {
	t.Helper()
	nc, _ := net.Pipe()
	ctx := l.accept(t.Context(), nc)
	require.NoError(t, l.admit(ctx, &http.Request{ContentLength: -1}, p, ""))
	return ctx
}

func TestLimits_LargeBodiesWaitForMemory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const size = 1 << 20
		l, _ := testLimiter(2 * size)
		read := func(n int, announced int64) (*body, error) {
			b := &body{
				ReadCloser: io.NopCloser(strings.NewReader(strings.Repeat("x", n))), ctx: begin(t, l, nil), limits: l,
				announced: announced, limit: size, reject: func(err error) error { return err },
			}
			_, err := io.ReadAll(b)
			return b, err
		}
		first, err := read(size/4, -1) // an unknown length reserves the maximum
		require.NoError(t, err)
		_, err = read(freeBytes, -1)
		require.NoError(t, err, "a small body needs no reservation")
		_, err = read(size/4, size/4)
		require.Equal(t, api.ReasonOverloaded, api.AsError(err).Reason)

		done := make(chan error)
		go func() {
			_, err := read(size, size)
			done <- err
		}()
		synctest.Wait()
		first.release()
		require.NoError(t, <-done)
	})
}

func TestLimits_StalledBodiesHoldOnlyTheirShare(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const largest = 3 << 20
		l, refused := testLimiter(8 << 20)
		reserve := func(name string, n int64) error {
			b := &body{ctx: begin(t, l, &auth.Principal{Name: name}), limits: l, announced: n}
			return b.reserve()
		}
		err := reserve("hostile", largest)
		require.NoError(t, err)
		err = reserve("hostile", freeBytes+1)
		require.Equal(t, api.ReasonPrincipalLimit, api.AsError(err).Reason)
		require.Equal(t, "hostile request_bytes", <-refused)

		began := time.Now()
		err = reserve("other", largest)
		require.NoError(t, err)
		require.Zero(t, time.Since(began))
		require.Empty(t, refused)
	})
}

func TestLimits_LongListsWaitForMemory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		items := grpcapi.NewResource("items", scan.MaxElements, make(refusals, 1))
		release, err := items.Acquire(t.Context(), nil, "", 1e9)
		require.NoError(t, err)
		_, err = items.Acquire(t.Context(), nil, "", freeItems+1)
		require.Equal(t, api.ReasonOverloaded, api.AsError(err).Reason)
		release()
		_, err = items.Acquire(t.Context(), nil, "", freeItems+1)
		require.NoError(t, err)
	})
}

func TestLimits_UnsentResponsesCloseTheSlowestConnection(t *testing.T) {
	const size = 1 << 20
	l, _ := testLimiter(2 * size)
	send := func() (c *conn, done func()) {
		c = connOf(begin(t, l, nil))
		return c, l.sending(c, size)
	}
	closed := func(c *conn) bool { return c.SetDeadline(l.now()) != nil }
	finished, done := send()
	done()
	slow, slowDone := send()
	slow.since = slow.since.Add(-1) // the clock may not have advanced
	second, secondDone := send()
	third, thirdDone := send()
	require.Equal(t, []bool{false, true, false, false}, []bool{closed(finished), closed(slow), closed(second), closed(third)})
	slowDone()
	secondDone()
	thirdDone()
	require.Zero(t, l.buffered)
}
