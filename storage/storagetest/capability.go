package storagetest

import "slices"

// capability is an optional backend feature. If a backend lacks the feature, the tests that need it
// are skipped.
type capability struct {
	name    string
	present func(f *fixture) bool
}

var (
	capRowLocks      = &capability{"Capabilities.RowLocks", func(f *fixture) bool { return f.caps.RowLocks }}
	capOddKeyed      = &capability{"Capabilities.OddKeyed", func(f *fixture) bool { return f.caps.OddKeyed }}
	capNotifications = &capability{"Capabilities.Notifications", func(f *fixture) bool { return f.caps.Notifications }}
	capKeyLocks      = &capability{"Instance.LockIdempotencyKey", func(f *fixture) bool { return f.in.LockIdempotencyKey != nil }}
	capMark          = &capability{"Instance.Mark", func(f *fixture) bool { return f.in.Mark != nil }}
	capClientTx      = &capability{"Instance.ClientTx", func(f *fixture) bool { return f.in.ClientTx != nil }}
	capKeyRows       = &capability{"rows for ordering keys (Instance.Indexed)", func(f *fixture) bool { return !f.in.Indexed }}
	capDisconnect    = &capability{"Instance.Disconnect", func(f *fixture) bool { return f.in.Disconnect != nil }}
	capEnqueueTx     = &capability{"Instance.ClientTx or BeginEnqueue", func(f *fixture) bool { return f.in.ClientTx != nil || f.in.BeginEnqueue != nil }}
	capOverlap       = &capability{"concurrent client transactions", func(f *fixture) bool { return f.caps.RowLocks || f.in.BeginEnqueue != nil }}
)

func capIsolation(level string) *capability {
	return &capability{"isolation level " + level, func(f *fixture) bool {
		return f.in.ClientTx != nil && slices.Contains(f.in.ClientTx.Levels, level)
	}}
}
