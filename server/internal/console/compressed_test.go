package console

import (
	"bytes"
	"compress/gzip"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/internal/wireid"
	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/storage"
)

func TestCompressed_ACompressedPayloadIsShownDecompressed(t *testing.T) {
	c := newRoleConsole(t)
	for text, want := range map[string]string{"hello": "Text (decompressed)", strings.Repeat("x", maxDecodedBytes+1): "Binary"} {
		var zipped bytes.Buffer
		w := gzip.NewWriter(&zipped)
		_, _ = w.Write([]byte(text))
		require.NoError(t, w.Close())
		res, err := c.cfg.Broker.EnqueueOne(t.Context(), access.Caller{}, storage.NewMessage{
			Queue: "q", Payload: zipped.Bytes(), Attributes: map[string]string{"content-encoding": "gzip"},
		})
		require.NoError(t, err)
		page, _ := c.send(auth.Admin, "GET", "/message", "id", wireid.Message(res.Items[0].Ref), "payload", 1)
		require.Contains(t, page, want)
	}
}
