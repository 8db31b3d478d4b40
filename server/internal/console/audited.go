package console

import (
	"crypto/sha256"
	"fmt"
	"sync"
	"time"
)

const (
	// auditInterval is how long an audit record covers the live updates of a list.
	auditInterval = 10 * time.Minute
	// maxAuditedLists limits the memory of auditedLists. Forgetting a list only adds a record.
	maxAuditedLists = 1000
)

// listView identifies a list and its reader. It is a hash, because the client controls the size of
// the address.
type listView [sha256.Size]byte

func viewOf(r *request) listView {
	p := r.caller.Principal
	return sha256.Sum256(fmt.Appendf(nil, "%q %q %q", p.Name, p.Credential, r.With()))
}

// auditedLists remembers when the audit log last recorded the previews of each live list.
type auditedLists struct {
	mu    sync.Mutex
	times map[listView]time.Time
}

func (a *auditedLists) add(view listView) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.times == nil || len(a.times) >= maxAuditedLists {
		a.times = map[listView]time.Time{}
	}
	a.times[view] = time.Now() //nolint:forbidigo // only this replica compares it, with its own clock
}

// has reports whether a record still covers view.
func (a *auditedLists) has(view listView) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return time.Since(a.times[view]) < auditInterval
}
