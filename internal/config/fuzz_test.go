package config_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/internal/config"
)

// FuzzConfiguration loads an arbitrary file and environment variable. If they are accepted, the
// settings that the server prints at startup must be accepted as flags and have the same values.
func FuzzConfiguration(f *testing.F) {
	f.Add("max-wait: 5s\nmax-waiters: 7\ncreate-queues: false\nmetrics-listen: ''\n", "MAX_PAYLOAD_BYTES=1.5MB")
	f.Add("queue-retry-jitter: 0.5\nlisten: '[::1]:7420'\n", "QUEUE_RETRY_MULTIPLIER=NaN")
	f.Add("queue-lease: &a 90s\nlog-level: debug\n", "QUEUE_RETRY_JITTER=1e-3")
	f.Add("a: &a [*a]\n---\n<<: {}", "UNKNOWN")
	f.Fuzz(func(t *testing.T, file, variable string) {
		options, loader, err := load(t, []string{"--config", write(t, file)}, []string{"QUEUEBOX_" + variable})
		if err != nil {
			return
		}
		require.GreaterOrEqual(t, options.QueueRetryMultiplier, 1.0)
		require.Positive(t, options.MaxPayloadBytes)
		flags := asFlags(loader.Settings(options))
		options, loader, err = load(t, flags, nil)
		require.NoError(t, err, flags)
		require.Equal(t, flags, asFlags(loader.Settings(options)))
	})
}

func asFlags(settings []config.Setting) (flags []string) {
	for _, s := range settings {
		if s.Name != "config" {
			flags = append(flags, "--"+s.Name+"="+s.Value)
		}
	}
	return flags
}
