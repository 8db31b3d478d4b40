//go:build race

package e2e

// raceEnabled makes the server under test watch for data races where the tests do.
const raceEnabled = true
