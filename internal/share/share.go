// Package share divides a limited resource, such as memory or connections, among owners.
//
// One rule applies to every resource: an owner may hold no more than it leaves free. A single owner
// can therefore take half of the resource, a second owner half of the rest, and so on, without any
// configuration. See docs/internals/adr/0021-isolation.md.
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

// Pool is a weighted semaphore that applies [Fits]. It is safe for concurrent use. A request for
// more than the capacity is granted only while the pool is unused.
type Pool struct {
	capacity int64

	mu      sync.Mutex
	used    int64
	held    map[string]int64
	waiting map[string]*list.List // *waiter values, in arrival order; no list is empty
}

type waiter struct {
	n       int64
	granted chan struct{}
}

// NewPool returns an unused pool of the given capacity.
func NewPool(capacity int64) *Pool {
	return &Pool{capacity: capacity, held: map[string]int64{}, waiting: map[string]*list.List{}}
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
	return p.used == 0 || Fits(owner, p.held[owner], p.capacity-p.used, n)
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
