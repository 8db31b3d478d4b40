package maintenance

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// Rules: D20
func TestClock_Steps(t *testing.T) {
	var m clockMonitor
	for _, c := range []struct {
		name                   string
		db, began, ended, step int64 // seconds
	}{
		{"a constant offset", 1000, 0, 0, 0},
		{"a slow response", 1001, 1, 9, 0},
		{"a slow request", 1019, 10, 19, 0},
		{"overlapping calls", 1015, 15, 20, 0},
		{"an outage", 1500, 500, 500, 0},
		{"forward", 1561, 501, 501, 60},
		{"no further change", 1562, 502, 502, 0},
		{"backward", 1503, 503, 503, -60},
	} {
		got := m.step(clockReading{time.Unix(c.db, 0), time.Unix(c.began, 0), time.Unix(c.ended, 0)})
		require.Equal(t, time.Duration(c.step)*time.Second, got, c.name)
	}
}
