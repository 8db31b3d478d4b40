//go:build race

package cost

// raceEnabled reports whether the race detector, which multiplies memory use, is on.
const raceEnabled = true
