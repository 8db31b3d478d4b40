package sqlite

import (
	"context"
	"time"
)

// A busy writer frees the write lock for only microseconds between transactions, while other
// processes poll for it every few milliseconds. To avoid starving them, it pauses periodically.
const (
	// yieldFor is how long to keep yielding after another process's last commit.
	yieldFor = 10 * time.Second
	// The writer pauses for yieldPause every yieldEvery. The pause exceeds the polling interval.
	yieldEvery = 25 * time.Millisecond
	yieldPause = 2 * maxBusyPause
)

// peerTracker detects other processes that write to the same file.
type peerTracker struct {
	// version is the last PRAGMA data_version seen, or 0. Only other connections' commits change
	// it.
	version int64
	// wrote is when another process's commit was last detected. yielded is the time of the last
	// pause.
	wrote, yielded time.Time
}

const dataVersion = query("PRAGMA data_version")

// check records whether another process has committed since the writer's previous transaction. It
// must be called inside a transaction.
func (n *peerTracker) check(ctx context.Context, c *session) error {
	if _, ok := c.stmts[dataVersion]; !ok {
		if _, err := c.prepare(ctx, dataVersion, string(dataVersion)); err != nil {
			return err
		}
	}
	var version int64
	if err := c.one(ctx, dataVersion, nil, &version); err != nil {
		return err
	}
	if n.version != 0 && n.version != version {
		n.wrote = time.Now() //nolint:forbidigo // measures elapsed time
	}
	n.version = version
	return nil
}

// yield pauses if another process has written recently and a pause is due. It must be called
// outside a transaction.
func (n *peerTracker) yield() {
	if time.Since(n.wrote) > yieldFor || time.Since(n.yielded) < yieldEvery {
		return
	}
	time.Sleep(yieldPause)
	n.yielded = time.Now() //nolint:forbidigo // measures elapsed time
}
