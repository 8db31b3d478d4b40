//go:build !race

package e2e

// raceEnabled reports whether the tests use the race detector.
const raceEnabled = false
