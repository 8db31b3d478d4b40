package drive

import (
	"bytes"
	"compress/flate"
	"testing"

	"github.com/stretchr/testify/require"
)

// Payloads must not contain repeated sequences, because PostgreSQL would compress them. A
// general-purpose compressor can still shrink random base64 text to 75% by entropy coding, which
// PostgreSQL does not use.
func TestBodies_CannotBeCompressed(t *testing.T) {
	b := newBodies(4096, nil)
	first, second := b.bytes(), b.bytes()
	require.Len(t, first, 4096)
	require.NotEqual(t, first, second, "messages differ")
	var packed bytes.Buffer
	w, err := flate.NewWriter(&packed, flate.BestCompression)
	require.NoError(t, err)
	_, err = w.Write(first)
	require.NoError(t, err)
	require.NoError(t, w.Close())
	require.Greater(t, packed.Len(), 4096*7/10)
	require.Contains(t, newBodies(8, func(s string) string { return "<" + s + ">" }).text(), "<")
}
