package counts

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/queuebox/queuebox/internal/costcache"
	"github.com/queuebox/queuebox/storage"
)

const (
	// SurveyWait is how long a caller waits for a survey before it uses the previous counts.
	SurveyWait = 250 * time.Millisecond
	// minSurveyInterval is the minimum time between the starts of two surveys.
	minSurveyInterval = time.Second
	// failedCountTTL is how long Scrape still reports a queue's last count if refreshing it fails.
	// The time is limited because Prometheus queries take the maximum across replicas, so one
	// replica's stale count could hide the current counts of the others.
	failedCountTTL = time.Minute
	// Dashboards poll often, so they repeat a count only after dashboardTTLFactor times its cost,
	// which uses 1% of one database connection. Recount always repeats a count that cost at most
	// cheapCount.
	dashboardTTLFactor, cheapCount = 100, 20 * time.Millisecond
)

// survey is the state of the surveys. A survey lists all queues and counts those that are due, one
// at a time. It then calls Cache.Surveyed.
type survey struct {
	mu     sync.Mutex
	queues map[int64]listedQueue
	// listed is the time of the last successful listing, or else of New. listFailed is the time of
	// the last failed one.
	listed, listFailed time.Time
	// running is closed when the running survey ends. It is nil if none is running.
	running chan struct{}
	next    time.Time // the earliest start of the next survey
	polled  time.Time // when Poll last asked for a survey
	// idlePoll is the result of Config.NextPoll at the start of the last successful survey.
	idlePoll time.Time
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
	// tried and cost are the end time and duration of the last count, successful or not.
	tried time.Time
	cost  time.Duration
	// failed reports that an error has prevented the count from being refreshed.
	failed bool
}

// Queues returns every known queue, and the time of the last successful listing.
func (c *Cache) Queues() (all []Queue, listed time.Time) {
	s := &c.survey
	s.mu.Lock()
	defer s.mu.Unlock()
	all = make([]Queue, 0, len(s.queues))
	for id, q := range s.queues {
		e := c.scopes[storage.CountWithDead].Peek(id)
		all = append(all, Queue{
			Queue: q.Queue, Stats: e.Value.QueueStats, counted: cmp.Or(e.Loaded, q.since), tried: e.Tried, cost: e.Cost,
			failed: e.Failed || !e.Loaded.After(s.listFailed),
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
		return q.Stats.AsOf.IsZero() || q.failed && now.Sub(q.counted) > failedCountTTL
	})
	slices.SortFunc(queues, func(a, b Queue) int {
		return cmp.Or(cmp.Compare(b.Stats.Live(), a.Stats.Live()), cmp.Compare(b.Stats.Dead, a.Stats.Dead), cmp.Compare(a.Name, b.Name))
	})
	return queues, age
}

// Poll returns every queue for a dashboard, including those that have not been counted yet. It
// runs surveys less often than Scrape does.
func (c *Cache) Poll(ctx context.Context) ([]Queue, error) {
	queues, _ := c.Queues()
	var cost time.Duration
	for i := range queues {
		cost += queues[i].cost
	}
	s := &c.survey
	now := c.cfg.Now()
	s.mu.Lock()
	due := now.Sub(s.polled) >= dashboardTTLFactor*cost
	if due {
		s.polled = now
	}
	s.mu.Unlock()
	if !due {
		return queues, nil
	}
	c.awaitSurvey()
	if queues, _ = c.Queues(); len(queues) > 0 {
		return queues, nil
	}
	// Either there are no queues, or the survey has failed or has not listed them yet.
	err := c.list(ctx)
	queues, _ = c.Queues()
	return queues, err
}

// Recount counts one queue for a dashboard. To limit the database load, it returns the previous
// count instead if that took more than a second, or if it is recent and was not cheap.
func (c *Cache) Recount(ctx context.Context, q storage.Queue) (storage.QueueStats, error) {
	s := &c.survey
	now := c.cfg.Now()
	s.mu.Lock()
	s.queues[q.ID] = listedQueue{&q, cmp.Or(s.queues[q.ID].since, now)}
	s.mu.Unlock()
	if e := c.scopes[storage.CountWithDead].Peek(q.ID); e.Cost > cheapCount && (e.Cost > costcache.Wait || now.Sub(e.Tried) < dashboardTTLFactor*e.Cost) {
		return e.Value.QueueStats, nil
	}
	return c.reload(ctx, q.ID)
}

// Last returns the latest count that a survey or Recount has cached for a queue, however old.
func (c *Cache) Last(queueID int64) storage.QueueStats {
	return c.scopes[storage.CountWithDead].Peek(queueID).Value.QueueStats
}

// Forget removes a deleted queue before the next survey would.
func (c *Cache) Forget(queueID int64) {
	c.survey.mu.Lock()
	defer c.survey.mu.Unlock()
	delete(c.survey.queues, queueID)
}

func (c *Cache) reload(ctx context.Context, id int64) (storage.QueueStats, error) {
	n, err := c.scopes[storage.CountWithDead].Reload(ctx, id)
	if errors.Is(err, storage.ErrQueueNotFound) {
		c.Forget(id)
		err = nil
	}
	return n.QueueStats, err
}

// awaitSurvey starts a survey if one is due, and waits for it for at most SurveyWait.
func (c *Cache) awaitSurvey() {
	if done := c.startSurvey(); done != nil {
		select {
		case <-done:
		case <-time.After(SurveyWait):
		}
	}
}

// startSurvey starts a survey if one is due. It returns a channel that is closed when the running
// survey ends, or nil if none is running.
func (c *Cache) startSurvey() <-chan struct{} {
	s := &c.survey
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.running != nil || c.cfg.Now().Before(s.next) || c.life.Err() != nil {
		return s.running
	}
	var poll time.Time
	if c.cfg.NextPoll != nil {
		// An idle replica surveys at most once per poll interval, so that scrapes do not keep a
		// serverless database from suspending (D18).
		if poll, _ = c.cfg.NextPoll(); !poll.IsZero() && poll.Equal(s.idlePoll) {
			return nil
		}
	}
	s.running = make(chan struct{})
	go func() {
		err := c.runSurvey(c.life)
		s.mu.Lock()
		defer s.mu.Unlock()
		if err == nil {
			s.idlePoll = poll
		} else if !s.failing && c.life.Err() == nil {
			c.cfg.Logger.WarnContext(c.life, "cannot count messages for the queue gauges; retrying at the next scrape", slog.Any("error", err))
		}
		close(s.running)
		s.running = nil
		s.failing = err != nil
	}()
	return s.running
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

func (c *Cache) runSurvey(ctx context.Context) (err error) {
	defer func() {
		if p := recover(); p != nil {
			err = c.cfg.Recovered(p)
		}
	}()
	if err := c.list(ctx); err != nil {
		return err
	}
	queues, _ := c.Queues()
	for _, q := range due(queues, c.cfg.Now()) {
		// The count aborts itself when ctx ends. Wait for that, so that it does not outlive c.Wait.
		_, countErr := c.reload(context.WithoutCancel(ctx), q.ID)
		if errors.Is(countErr, storage.ErrUnavailable) || ctx.Err() != nil {
			return countErr // do not send thousands of statements to a database that is down
		}
		err = cmp.Or(err, countErr)
	}
	if c.Surveyed != nil {
		queues, _ = c.Queues()
		c.Surveyed(ctx, queues)
	}
	return err
}

// list updates the survey's queues to match those in the database.
func (c *Cache) list(ctx context.Context) error {
	began := c.cfg.Now()
	all, err := c.cfg.List(ctx)
	s := &c.survey
	now := c.cfg.Now()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.next = began.Add(max(minSurveyInterval, costcache.TTLFactor*costcache.Cost(now.Sub(began), int64(len(all)))))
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
	c.scopes[storage.CountWithDead].Retain(func(id int64) bool { return s.queues[id].Queue != nil })
	return nil
}

// due returns the queues whose counts need a refresh, least recently tried first.
//
// Each queue has its own refresh interval, proportional to the square root of the time that its
// last count took. A very large queue is therefore counted less often than a small one. The
// intervals are scaled so that counting keeps one database connection busy for 1/TTLFactor of the
// time.
//
// No interval exceeds TTLFactor times the time needed to count every queue once. Without this cap,
// one slow queue among thousands would rarely be refreshed. In the worst case, the cap doubles the
// load.
func due(queues []Queue, now time.Time) []Queue {
	var totalCost time.Duration
	totalWeight := 0.0
	for i := range queues {
		totalCost += queues[i].cost
		totalWeight += math.Sqrt(float64(queues[i].cost))
	}
	queues = slices.DeleteFunc(queues, func(q Queue) bool {
		weighted := time.Duration(math.Sqrt(float64(q.cost)) * totalWeight)
		return now.Sub(q.tried) < costcache.TTLFactor*min(weighted, totalCost)
	})
	slices.SortFunc(queues, func(a, b Queue) int { return a.tried.Compare(b.tried) })
	return queues
}
