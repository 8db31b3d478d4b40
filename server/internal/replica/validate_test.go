package replica

import (
	"log/slog"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/options"
	"github.com/queuebox/queuebox/storage"
)

// smallPayloadStore accepts payloads of up to 2 MiB.
type smallPayloadStore struct{ storage.Store }

func (smallPayloadStore) Capabilities() storage.Capabilities {
	return storage.Capabilities{Name: "smallPayloadStore", MaxPayload: 2 << 20}
}

// A replica must not start with a payload limit that its database cannot store.
//
// Rules: C13
func TestValidate_PayloadLimitBeyondTheDatabase(t *testing.T) {
	cfg := options.Default()
	cfg.Store, cfg.Logger, cfg.Registry = smallPayloadStore{}, slog.New(slog.DiscardHandler), prometheus.NewRegistry()
	require.NoError(t, validate(&cfg))
	cfg.MaxPayloadBytes = 2 << 20
	require.NoError(t, validate(&cfg))
	cfg.MaxPayloadBytes++
	_, err := New(cfg, Transport{})
	require.ErrorContains(t, err, "the database accepts at most 2097152")
	require.ErrorContains(t, err, "--max-payload-bytes")
}
