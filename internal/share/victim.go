package share

// Holding is a part of a resource that can be taken back by closing Item.
type Holding[T any] struct {
	Item  T
	Owner string
	Size  int64
	// Rank orders the holdings of owners that hold the same amount: the highest is taken first.
	Rank float64
	// Pinned holdings count toward their owner's total, but are never taken.
	Pinned bool
}

// Victim chooses what to take back when a resource is full: a holding of the owner that holds most.
// It suits a resource that one owner may fill for as long as no other needs it. The result is nil
// if every holding is pinned.
func Victim[T any](holdings []Holding[T]) (victim *Holding[T]) {
	held := map[string]int64{}
	for _, h := range holdings {
		held[h.Owner] += h.Size
	}
	var most int64
	for i, h := range holdings {
		if n := held[h.Owner]; !h.Pinned && (victim == nil || n > most || (n == most && h.Rank > victim.Rank)) {
			victim, most = &holdings[i], n
		}
	}
	return victim
}

// ConnectionRank returns the Rank of a connection that was last used the given number of seconds
// ago. Idle connections are closed first, then a new connection, whose Rank is zero, and then busy
// ones. Within each kind, the least recently used goes first.
func ConnectionRank(idle bool, seconds float64) float64 {
	if idle {
		return 1 + seconds
	}
	return -1 / (1 + seconds)
}
