package mysql_test

import (
	"context"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/mysql"
	"github.com/queuebox/queuebox/test/testutil/need"
)

// Open and Migrate must time out on a server that never sends a handshake, such as a different
// database product or a stalled proxy.
func TestHandshakeTimeout(t *testing.T) {
	need.Slow(t, "waits for two connection timeouts")
	t.Parallel()
	lis, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() { _ = lis.Close() }) // the kernel accepts connections, but nothing reads them
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	c := mysql.Config{URL: "mysql://u:secret@" + lis.Addr().String() + "/db"}

	_, err = mysql.Open(ctx, c)
	require.NoError(t, ctx.Err(), "Open has no timeout of its own")
	require.ErrorIs(t, err, storage.ErrUnavailable)
	require.ErrorContains(t, err, "connection failed: timeout")

	_, _, err = mysql.Migrate(ctx, c)
	require.NoError(t, ctx.Err(), "Migrate has no timeout of its own")
	require.ErrorIs(t, err, storage.ErrUnavailable)
	require.ErrorContains(t, err, "connection failed: timeout")
}
