package core

// UnverifiedEngineError reports that the database is an unsupported distributed engine that
// implements the protocol of a supported one. QueueBox refuses to run on it. To reject writes
// from an expired claim, QueueBox relies on when the database reads its clock and how it locks
// rows. Neither behavior has been tested on such an engine.
type UnverifiedEngineError struct {
	// Engine is the name of the refused product.
	Engine string
	// Supported names the databases that the backend supports.
	Supported string
}

func (e *UnverifiedEngineError) Error() string {
	return "the database is " + e.Engine + ", on which QueueBox's locking and lease checks are unverified; " + e.Advice()
}

// Advice returns the remedy.
func (e *UnverifiedEngineError) Advice() string {
	return "use " + e.Supported + ", and see docs/guides/scaling.md"
}
