package maintenance

import (
	"context"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// pagedStore needs three SweepKeys calls to cover all of its ordering keys. Every sweep reports
// that it made a message claimable.
type pagedStore struct {
	idleStore

	mu    sync.Mutex
	pages []int64
	at    []time.Time
}

func (k *pagedStore) SweepKeys(_ context.Context, p storage.SweepKeysParams) (storage.SweepKeysResult, error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.pages = append(k.pages, p.After)
	k.at = append(k.at, time.Now())
	time.Sleep(10 * time.Millisecond)
	res := storage.SweepKeysResult{Next: p.After + 1000, Ready: []int64{7}, Removed: 1}
	if p.After == 2000 {
		res.Next = 0
	}
	return res, nil
}

func (k *pagedStore) Sweep(context.Context, storage.SweepParams) (storage.SweepResult, error) {
	return storage.SweepResult{Ready: []int64{9}}, nil
}

// The ordering-key sweep reads one batch of keys at a time and pauses between batches. Both it and
// the message sweep wake waiting claim requests.
//
// Rules: O9
func TestJobs_KeySweepIsPagedAndPaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		waker := &recordingWaker{}
		k := &pagedStore{}
		u := newRunner(k, waker, 0.5)
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan struct{})
		go func() {
			u.Run(ctx)
			close(done)
		}()
		time.Sleep(5 * time.Second)
		cancel()
		<-done

		for i, page := range k.pages {
			require.EqualValues(t, i%3*1000, page)
		}
		require.GreaterOrEqual(t, len(k.pages), 6)
		for i := 1; i < len(k.at); i++ {
			// Each batch takes 10 ms, and the job then pauses 20 times as long. After the third and
			// last batch, it pauses for about a second before starting over.
			pause := 210 * time.Millisecond
			if i%3 == 0 {
				pause = 985 * time.Millisecond
			}
			require.Equal(t, pause, k.at[i].Sub(k.at[i-1]), "page %d", i)
		}
		for _, id := range []int64{7, 9} {
			require.True(t, slices.Contains(waker.woken, id), "queue %d", id)
		}
	})
}

// hangingStore delays the first storage call of each job by the duration in its hang field.
type hangingStore struct {
	idleStore

	hang time.Duration

	mu    sync.Mutex
	calls map[string][]time.Time
}

func (h *hangingStore) call(name string) {
	h.mu.Lock()
	h.calls[name] = append(h.calls[name], time.Now())
	first := len(h.calls[name]) == 1
	h.mu.Unlock()
	if first {
		time.Sleep(h.hang)
	} else {
		time.Sleep(time.Millisecond)
	}
}

func (h *hangingStore) Sweep(context.Context, storage.SweepParams) (storage.SweepResult, error) {
	h.call("sweep")
	return storage.SweepResult{}, nil
}

func (h *hangingStore) SweepKeys(context.Context, storage.SweepKeysParams) (storage.SweepKeysResult, error) {
	h.call("keys")
	return storage.SweepKeysResult{}, nil
}

func (h *hangingStore) Retain(context.Context, storage.RetainParams) (storage.RetainResult, error) {
	h.call("retention")
	return storage.RetainResult{More: true}, nil
}

// A job normally pauses 20 times as long as its last storage call took. After a call that nearly
// times out, maxPause must cap that pause.
//
// Rules: O9, C18
func TestJobs_ResumeSoonAfterHang(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := &hangingStore{hang: statementTimeout - time.Millisecond, calls: map[string][]time.Time{}}
		u := newRunner(h, &recordingWaker{}, 0.5)
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan struct{})
		go func() {
			u.Run(ctx)
			close(done)
		}()
		time.Sleep(h.hang + 5*time.Second)
		cancel()
		<-done

		for _, name := range []string{"sweep", "keys", "retention"} {
			require.Greater(t, len(h.calls[name]), 1, "%s was not called again", name)
		}
	})
}

// expiringStore gains 30,000 expired rows per second and can delete 40,000 per second.
type expiringStore struct {
	idleStore

	began   time.Time
	deleted int
}

func (s *expiringStore) backlog() int { return int(time.Since(s.began).Seconds()*30_000) - s.deleted }

func (s *expiringStore) Retain(_ context.Context, p storage.RetainParams) (storage.RetainResult, error) {
	n := min(p.Limit, s.backlog())
	time.Sleep(time.Duration(n) * time.Second / 40_000)
	s.deleted += n
	return storage.RetainResult{Deleted: n, More: n == p.Limit}, nil
}

func TestJobs_RetentionKeepsUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &expiringStore{began: time.Now()}
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
		defer cancel()
		newRunner(s, &recordingWaker{}, 0).Run(ctx)
		require.Less(t, s.backlog(), 60*30_000, "retention is more than a minute behind")
	})
}
