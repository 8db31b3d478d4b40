package counts

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/queuebox/queuebox/internal/retry"
	"github.com/queuebox/queuebox/storage"
)

const (
	// SurveyWait is how long after the start of a survey its callers stop waiting for it. That is
	// enough for about 2,000 queues.
	SurveyWait = 2 * time.Second
	// The time between the starts of two surveys is at least minSurveyInterval, and at least
	// surveyPace times the duration of the first. Idle queues are paced separately, so that
	// thousands of them do not delay the others. Each kind keeps one database connection busy for up
	// to 5% of the time. No statement counts for more than maxCost, or a database stall would postpone
	// the next survey.
	minSurveyInterval            = time.Second
	surveyPace        retry.Pace = 20
	maxCost                      = 250 * time.Millisecond
	// failedCountTTL is how long Scrape still reports a queue's last count if refreshing it fails.
	// The time is limited because Prometheus queries take the maximum across replicas, so one
	// replica's stale count could hide the current counts of the others.
	failedCountTTL = time.Minute
)

// survey is the state of the surveys. A survey lists all queues and counts them, one at a time.
// Unless it is a full survey, it skips the idle ones. It then calls Cache.Surveyed.
type survey struct {
	mu     sync.Mutex
	queues map[int64]listedQueue
	// listed is the time of the last successful listing, or else of New. listFailed is the time of
	// the last failed one.
	listed, listFailed time.Time
	// running is closed when the running survey ends. It is nil if none is running.
	running chan struct{}
	began   time.Time // the start of the last survey
	next    time.Time // the earliest start of the next survey
	// nextFull is the earliest start of the next full survey.
	nextFull time.Time
	failing  bool // the last survey returned an error
}

type listedQueue struct {
	*storage.Queue

	since time.Time // when it was first listed
}

// Queue is a queue and its latest counts.
type Queue struct {
	// Queue is shared and must not be modified.
	*storage.Queue

	// Stats need not include completed messages. Its AsOf is zero until the queue has been counted.
	Stats storage.QueueStats

	// counted is the time of the last successful count, or else of the queue's first listing.
	counted time.Time
	// tried is the end of the last count, successful or not.
	tried time.Time
	// failed reports that there is no count, or that an error has prevented it from being refreshed.
	failed bool
}

// Queues returns every known queue, and the time of the last successful listing.
func (c *Cache) Queues() (all []Queue, listed time.Time) {
	s := &c.survey
	s.mu.Lock()
	defer s.mu.Unlock()
	all = make([]Queue, 0, len(s.queues))
	for id, q := range s.queues {
		n := c.last(id)
		all = append(all, Queue{
			Queue:   q.Queue,
			Stats:   n.QueueStats,
			counted: cmp.Or(n.ended, q.since),
			tried:   n.tried,
			failed:  n.failed || !n.ended.After(s.listFailed),
		})
	}
	return all, s.listed
}

// Scrape runs a survey if one is due, and returns the counted queues, largest first. It omits a
// count if refreshing it has failed and it is older than failedCountTTL. The returned age is that
// of the oldest count, even if that count was omitted.
func (c *Cache) Scrape() (queues []Queue, age time.Duration) {
	c.awaitSurvey()
	queues, listed := c.Queues()
	now := c.cfg.Now()
	age = now.Sub(listed)
	queues = slices.DeleteFunc(queues, func(q Queue) bool {
		age = max(age, now.Sub(q.counted))
		return q.Stats.AsOf.IsZero() || (q.failed && now.Sub(q.counted) > failedCountTTL)
	})
	slices.SortFunc(queues, func(a, b Queue) int {
		bySize := cmp.Compare(b.Stats.Live()+b.Stats.Incoming, a.Stats.Live()+a.Stats.Incoming)
		return cmp.Or(bySize, cmp.Compare(b.Stats.Dead, a.Stats.Dead), cmp.Compare(a.Name, b.Name))
	})
	return queues, age
}

// Poll is like Scrape, but returns every queue, including those that have not been counted yet.
func (c *Cache) Poll(ctx context.Context) ([]Queue, error) {
	c.awaitSurvey()
	if queues, _ := c.Queues(); len(queues) > 0 {
		return queues, nil
	}
	// Either there are no queues, or the survey has failed or has not listed them yet.
	err := c.list(ctx)
	queues, _ := c.Queues()
	return queues, err
}

// Recount counts one queue now, apart from its completed messages. The result is zero if the queue
// has been deleted.
func (c *Cache) Recount(ctx context.Context, q storage.Queue) (storage.QueueStats, error) {
	s := &c.survey
	now := c.cfg.Now()
	s.mu.Lock()
	s.queues[q.ID] = listedQueue{&q, cmp.Or(s.queues[q.ID].since, now)}
	s.mu.Unlock()
	n, err := c.count(ctx, q.ID, storage.CountOptions{})
	if errors.Is(err, storage.ErrQueueNotFound) {
		err = nil
	}
	return n.QueueStats, err
}

// Last returns the latest count of a queue, however old.
func (c *Cache) Last(queueID int64) storage.QueueStats { return c.last(queueID).QueueStats }

// Forget removes a deleted queue before the next survey would.
func (c *Cache) Forget(queueID int64) {
	c.survey.mu.Lock()
	defer c.survey.mu.Unlock()
	delete(c.survey.queues, queueID)
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.latest, queueID)
}

// awaitSurvey starts a survey if one is due, and waits until it ends or has run for SurveyWait.
func (c *Cache) awaitSurvey() {
	if done, began := c.startSurvey(); done != nil {
		select {
		case <-done:
		case <-time.After(SurveyWait - c.cfg.Now().Sub(began)):
		}
	}
}

// startSurvey starts a survey if one is due. It returns a channel that is closed when the running
// survey ends, or nil if none is running, and the start of that survey.
func (c *Cache) startSurvey() (done <-chan struct{}, began time.Time) {
	s := &c.survey
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.running != nil || c.cfg.Now().Before(s.next) || c.life.Err() != nil {
		return s.running, s.began
	}
	s.running = make(chan struct{})
	s.began = c.cfg.Now()
	full := !s.began.Before(s.nextFull)
	go func() {
		cost, idleCost, err := c.runSurvey(c.life, full)
		s.mu.Lock()
		defer s.mu.Unlock()
		s.next = s.began.Add(max(minSurveyInterval, surveyPace.After(cost)))
		if full {
			s.nextFull = s.began.Add(surveyPace.After(idleCost))
		}
		if err != nil && !s.failing && c.life.Err() == nil {
			c.cfg.Logger.WarnContext(c.life, "cannot count messages for the queue gauges; retrying at the next scrape", slog.Any("error", err))
		}
		close(s.running)
		s.running = nil
		s.failing = err != nil
	}()
	return s.running, s.began
}

// Wait blocks until the running survey, if any, has ended.
func (c *Cache) Wait() {
	c.survey.mu.Lock()
	done := c.survey.running
	c.survey.mu.Unlock()
	if done != nil {
		<-done
	}
}

// idle reports whether a queue had no unfinished messages at its last count, and no recent events.
func (c *Cache) idle(queueID int64, last *storage.QueueStats) bool {
	return last.Live()+last.Incoming == 0 && !c.Active(queueID)
}

// runSurvey returns the time that its statements took. idleCost has that of the queues that only a
// full survey counts, and cost the rest.
func (c *Cache) runSurvey(ctx context.Context, full bool) (cost, idleCost time.Duration, err error) {
	defer func() {
		if p := recover(); p != nil {
			err = c.cfg.Recovered(p)
		}
	}()

	began := c.cfg.Now()
	err = c.list(ctx)
	cost = min(c.cfg.Now().Sub(began), maxCost)
	if err != nil {
		return cost, 0, err
	}

	// In this order, a queue whose count ends a survey is the last of the next one.
	queues, _ := c.Queues()
	if !full {
		queues = slices.DeleteFunc(queues, func(q Queue) bool { return !q.failed && c.idle(q.ID, &q.Stats) })
	}
	slices.SortFunc(queues, func(a, b Queue) int { return a.tried.Compare(b.tried) })

	for i := range queues {
		n, countErr := c.count(ctx, queues[i].ID, storage.CountOptions{})
		took := min(n.ended.Sub(n.began), maxCost)
		if full && countErr == nil && c.idle(queues[i].ID, &n.QueueStats) {
			idleCost += took
		} else {
			cost += took
		}

		if errors.Is(countErr, storage.ErrUnavailable) || ctx.Err() != nil {
			return cost, idleCost, countErr // do not send thousands of statements to a database that is down
		}
		if !errors.Is(countErr, storage.ErrQueueNotFound) {
			err = cmp.Or(err, countErr)
		}
	}

	if c.Surveyed != nil {
		queues, _ = c.Queues()
		c.Surveyed(ctx, queues)
	}
	return cost, idleCost, err
}

// list updates the survey's queues to match those in the database.
func (c *Cache) list(ctx context.Context) error {
	all, err := c.cfg.List(ctx)
	s := &c.survey
	now := c.cfg.Now()
	s.mu.Lock()
	defer s.mu.Unlock()
	if err != nil {
		s.listFailed = now
		return err
	}
	previous := s.queues
	s.queues = make(map[int64]listedQueue, len(all))
	s.listed = now
	for i := range all {
		s.queues[all[i].ID] = listedQueue{&all[i], cmp.Or(previous[all[i].ID].since, now)}
	}
	return nil
}
