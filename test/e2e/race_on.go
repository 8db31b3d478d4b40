//go:build race

package e2e

// raceEnabled reports whether the tests use the race detector. If so, the server does too.
const raceEnabled = true
