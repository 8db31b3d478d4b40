package api

import (
	"strings"
	"time"

	"github.com/queuebox/queuebox/storage"
)

// Reason codes that the server gives to messages.
const (
	// CodeResultDropped marks a message that was completed without its result.
	CodeResultDropped = "result_dropped"
	// CodeUnhandled marks a message that a worker gave back because it has no handler for it.
	CodeUnhandled = storage.CodeUnhandled
)

// UnhandledGrace is how long a message may be unhandled without using attempts. It covers a rolling
// deployment, or a rollback and its repair.
const UnhandledGrace = time.Hour

// The last error of an unhandled message ends with the time at which it was first found unhandled.
// That shows the time to operators, and keeps it through restarts and exports without a column.
const unhandledPrefix, unhandledSuffix = " (unhandled since ", ")"

// UnhandledError returns the last error for a message that has been unhandled since the given time.
func UnhandledError(text string, since time.Time) string {
	tail := unhandledPrefix + since.UTC().Format(time.RFC3339) + unhandledSuffix
	if room := maxErrorBytes - len(tail); len(text) > room {
		text = strings.ToValidUTF8(text[:room], "")
	}
	return text + tail
}

// Unhandled returns the arguments of [UnhandledError], if that is the source of m's last error.
func Unhandled(m *storage.Message) (text string, since time.Time, ok bool) {
	start := strings.LastIndex(m.LastError, unhandledPrefix)
	if m.ReasonCode != CodeUnhandled || start < 0 {
		return "", time.Time{}, false
	}
	stamp := strings.TrimSuffix(m.LastError[start+len(unhandledPrefix):], unhandledSuffix)
	since, err := time.Parse(time.RFC3339, stamp)
	return m.LastError[:start], since, err == nil
}
