//go:build !race

package need

// RaceEnabled reports whether the tests use the race detector.
const RaceEnabled = false
