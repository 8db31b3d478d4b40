package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// BenchmarkIdleDestinations counts all statements of a replica with 300 idle destinations, for as
// long as two long polls last.
func BenchmarkIdleDestinations(b *testing.B) {
	config := "destinations:\n"
	for i := range 300 {
		config += fmt.Sprintf("  d%d: {http: {url: 'https://example.com'}}\n", i)
	}
	file := filepath.Join(b.TempDir(), "queuebox.yaml")
	require.NoError(b, os.WriteFile(file, []byte(config), 0o600))
	db := Postgres(b)
	count := CountStatements(b, db)
	Start(b, Options{Storage: db.URL, Args: []string{"--config", file}})
	time.Sleep(10 * time.Second)
	const window = 40 * time.Second
	total, each := count.During(b, func() { time.Sleep(window) })
	b.Log(each)
	b.ReportMetric(float64(total)/window.Seconds(), "statements/s")
}
