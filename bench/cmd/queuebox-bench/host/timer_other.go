//go:build !linux

package host

import "time"

// preciseTimer times the network delay that [Delay] simulates. On systems other than Linux it uses
// time.Sleep, which may oversleep and lengthen the delay. The benchmark report remains accurate,
// because it shows the measured round trip time.
type preciseTimer struct{}

func newPreciseTimer() (*preciseTimer, error) { return &preciseTimer{}, nil }

func (*preciseTimer) sleep(d time.Duration) error {
	time.Sleep(d)
	return nil
}

func (*preciseTimer) close() {}
