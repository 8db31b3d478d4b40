package doctor

import (
	"context"
	"fmt"
	"time"

	"github.com/queuebox/queuebox/internal/retry"
	"github.com/queuebox/queuebox/storage"
)

// A replica looks for committed rows at least once a second (E12), so it gets several chances to
// ingest one within watchTime.
const (
	watchTime  = 5 * time.Second
	watchPause = 250 * time.Millisecond
)

// MaintenanceRemedy is the remedy for rows that a background job should have processed.
const MaintenanceRemedy = `start a replica, or search the replicas' logs for "maintenance"`

// Count returns a number of rows.
type Count func() (int64, error)

// CheckIngestion reports committed messages that no replica ingests. The waiting function counts
// the rows that await ingestion, without those added since the check began. The late function
// counts those that are older than 5 minutes. Neither counts refused or uncommitted rows.
//
// Age alone cannot tell a missing server from one that is working through a backlog, so the check
// watches the counts for up to watchTime each.
func CheckIngestion(ctx context.Context, waiting, late Count) ([]storage.Finding, error) {
	n, err := stalled(ctx, waiting)
	if err != nil {
		return nil, err
	}
	if n > 0 {
		return []storage.Finding{Fault(
			fmt.Sprintf("messages from client transactions not ingested, because no server reads them: %d", n),
			"if a server is running, it probably uses another database, "+
				"so set its --storage to this one; otherwise "+MaintenanceRemedy,
		)}, nil
	}
	n, err = stalled(ctx, late)
	if n == 0 {
		return nil, err
	}
	return []storage.Finding{Fault(fmt.Sprintf("messages from client transactions not ingested after 5 minutes: %d", n), MaintenanceRemedy)}, nil
}

// stalled returns the number of rows if it does not fall for watchTime. Otherwise, and on error, it
// returns 0.
func stalled(ctx context.Context, count Count) (int64, error) {
	previous, err := count()
	if err != nil || previous == 0 {
		return 0, err
	}
	// Counting a large backlog is slow, so a fixed number of counts could outlast checkTimeout.
	watch, stop := context.WithTimeout(ctx, watchTime)
	defer stop()
	for {
		if err := retry.Sleep(ctx, watchPause); err != nil {
			return 0, err
		}
		last := watch.Err() != nil
		n, err := count()
		if err != nil || n < previous {
			return 0, err
		}
		if last {
			return n, nil
		}
		previous = n
	}
}
