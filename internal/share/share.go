// Package share divides a limited resource, such as memory or connections, among owners.
//
// Of a resource that an owner can keep, such as memory, it may hold no more than it leaves free: a
// single owner can take half, a second owner half of the rest, and so on. Of a resource that comes
// back when a call ends, such as connections, it may use all but a reserve (see [Turns]). See
// docs/internals/adr/0021-isolation.md.
package share

import (
	"cmp"
	"container/list"
	"context"
	"sync"
)

// Everyone is the owner of all work on a server without authentication. It has nobody to share
// with, so it may use the whole resource.
const Everyone = ""

// Fits reports whether an owner that holds held units may take n more while free units are unused.
// An owner that holds nothing may take whatever is free, so that one large request can always run.
func Fits(owner string, held, free, n int64) bool {
	return n <= Room(owner, held, free)
}

// Room returns the most units that fit (see [Fits]). It is negative if the owner holds more than its
// share.
func Room(owner string, held, free int64) int64 {
	if owner == Everyone || held == 0 {
		return free
	}
	return (free - held) >> 1
}

// Turns sizes a resource of which each call takes one unit and returns it without its client's help.
// One owner may use what the others leave idle, because each returned unit goes to the waiting owner
// that holds least.
type Turns struct {
	Total int64
	// Each is the most that one owner may hold. Keep it below Total, so that a second owner need not
	// wait for a slow call to end.
	Each int64
	// Everyone replaces Each for the owner [Everyone].
	Everyone int64
}

// Pool is a weighted semaphore that is fair among owners. It is safe for concurrent use.
type Pool struct {
	capacity int64
	turns    *Turns // nil if Fits applies

	mu      sync.Mutex
	used    int64
	held    map[string]int64
	waiting map[string]*list.List // *waiter values, in arrival order; no list is empty
}

type waiter struct {
	n       int64
	granted chan struct{}
}

// NewPool returns an unused pool that applies [Fits]. A request for more than the capacity is granted
// only while the pool is unused.
func NewPool(capacity int64) *Pool {
	return &Pool{capacity: capacity, held: map[string]int64{}, waiting: map[string]*list.List{}}
}

// NewTurns returns an unused pool that applies the limits of t.
func NewTurns(t Turns) *Pool {
	p := NewPool(t.Total)
	p.turns = &t
	return p
}

// TryWithin takes one unit and reports true if the owner's share has room for it, or if one is free
// and the owner holds less than allowance.
func (p *Pool) TryWithin(owner string, allowance int64) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.held[owner] >= allowance || p.used >= p.capacity {
		return p.take(owner, 1)
	}
	p.add(owner, 1)
	return true
}

// TryAcquire takes n units and reports true, unless the owner would have to wait for them.
func (p *Pool) TryAcquire(owner string, n int64) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.take(owner, n)
}

// Acquire waits for n units. If ctx ends first, it takes nothing and returns ctx's error. Each
// owner's requests are served in arrival order. Between owners, the one that holds least goes first.
func (p *Pool) Acquire(ctx context.Context, owner string, n int64) error {
	p.mu.Lock()
	if p.take(owner, n) {
		p.mu.Unlock()
		return nil
	}

	queue := p.waiting[owner]
	if queue == nil {
		queue = list.New()
		p.waiting[owner] = queue
	}
	w := &waiter{n, make(chan struct{})}
	elem := queue.PushBack(w)
	p.mu.Unlock()

	select {
	case <-w.granted:
		return nil
	case <-ctx.Done():
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	select {
	case <-w.granted:
		p.add(owner, -n)
	default:
		p.dequeue(owner, elem)
	}
	p.grant()
	return ctx.Err()
}

// Release returns n units that the owner acquired.
func (p *Pool) Release(owner string, n int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.add(owner, -n)
	p.grant()
}

// Held returns the units that the owner holds, and those that all owners hold together.
func (p *Pool) Held(owner string) (held, used int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.held[owner], p.used
}

// Cap limits the weight of one request to half the pool. Acquiring that much instead of n lets a
// request of any size run without locking other owners out, but undercounts it.
func (p *Pool) Cap(owner string, n int64) int64 {
	if owner == Everyone {
		return n
	}
	return min(n, p.capacity/2)
}

func (p *Pool) fits(owner string, n int64) bool {
	held := p.held[owner]
	free := p.capacity - p.used
	switch {
	case p.turns == nil:
		return p.used == 0 || Fits(owner, held, free, n)
	case n > free:
		return false
	case owner == Everyone:
		return held+n <= p.turns.Everyone
	case held+n > p.turns.Each:
		return false
	default:
		// Owners that already hold several units leave the last one to the others. A unit that
		// Everyone holds counts as that one, since the work that serves them all is brief.
		return held < 2 || n < free+p.held[Everyone]
	}
}

func (p *Pool) take(owner string, n int64) bool {
	ok := p.waiting[owner] == nil && p.fits(owner, n)
	if ok {
		p.add(owner, n)
	}
	return ok
}

func (p *Pool) add(owner string, n int64) {
	p.used += n
	p.held[owner] += n
	if p.held[owner] == 0 {
		delete(p.held, owner)
	}
}

func (p *Pool) dequeue(owner string, elem *list.Element) {
	queue := p.waiting[owner]
	queue.Remove(elem)
	if queue.Len() == 0 {
		delete(p.waiting, owner)
	}
}

// rank orders waiting owners. Beside other owners, Everyone stands for work that serves them all,
// which must not go last because some of it is still running.
func (p *Pool) rank(owner string) int64 {
	if owner == Everyone {
		return 0
	}
	return p.held[owner]
}

// grant serves waiters until none fits. Of owners that hold the same, the smaller request goes
// first. The random order of map iteration breaks the remaining ties.
func (p *Pool) grant() {
	for len(p.waiting) > 0 {
		var next *list.Element
		var nextOwner string
		for owner, queue := range p.waiting {
			first := queue.Front()
			if n := first.Value.(*waiter).n; p.fits(owner, n) && (next == nil || cmp.Or(cmp.Compare(p.rank(owner), p.rank(nextOwner)), cmp.Compare(n, next.Value.(*waiter).n)) < 0) {
				next, nextOwner = first, owner
			}
		}
		if next == nil {
			return
		}
		w := next.Value.(*waiter)
		p.dequeue(nextOwner, next)
		p.add(nextOwner, w.n)
		close(w.granted)
	}
}
