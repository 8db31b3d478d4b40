package lease

import (
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

func ref(position int) storage.Ref { return storage.Ref{QueueID: 1, Position: int64(position)} }

func TestTable_LeasesExpireLikeAModel(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const messages = 400
		rng := rand.New(rand.NewPCG(1, 2))
		table := New(Config{Now: time.Now})
		type event struct {
			ref storage.Ref
			at  time.Time
		}
		events := make(chan event, messages)
		table.OnExpiry(func(expired []Lease) {
			for _, l := range expired {
				events <- event{l.Ref, time.Now()}
			}
		})
		model := map[storage.Ref]time.Time{}
		for range 20_000 {
			r := ref(rng.IntN(messages))
			switch rng.IntN(4) {
			case 0, 1:
				model[r] = time.Now().Add(time.Duration(1+rng.IntN(1000)) * time.Millisecond)
				table.Renewed(r, storage.Renewed{LeaseEnd: model[r]}, time.Now())
			case 2:
				table.Ended(r)
				delete(model, r)
			default:
				time.Sleep(time.Duration(rng.IntN(50)) * time.Millisecond)
				synctest.Wait()
				for len(events) > 0 {
					e := <-events
					require.Equal(t, model[e.ref], e.at)
					delete(model, e.ref)
				}
			}
			require.Equal(t, len(model), table.Len())
		}
		time.Sleep(time.Second)
		synctest.Wait()
		require.Len(t, events, len(model))
		require.Empty(t, table.entries)
		require.Empty(t, table.heap)
	})
}

func TestTable_AndHeapAreBounded(t *testing.T) {
	now := time.Now()
	table := New(Config{Now: func() time.Time { return now }})
	defer table.timer.Stop()
	for i := range 1000 {
		table.Renewed(ref(0), storage.Renewed{LeaseEnd: now.Add(time.Hour + time.Duration(i))}, now)
		require.LessOrEqual(t, len(table.heap), 2+staleSlack)
	}
	for i := range maxEntries + 10 {
		table.Renewed(ref(i), storage.Renewed{LeaseEnd: now.Add(2 * time.Hour)}, now)
	}
	require.Equal(t, maxEntries, table.Len())
	table.Renewed(ref(5), storage.Renewed{LeaseEnd: now}, now)
	table.Expire()
	require.Equal(t, maxEntries-1, table.Len(), "a full table still updates its entries")
}
