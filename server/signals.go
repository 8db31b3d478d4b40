package server

import "github.com/queuebox/queuebox/storage"

func poke(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// claimChanged tells the holder of a message, on whatever server his stream is, that his claim
// is lost or that he is asked to stop (T6).
func (a *api) claimChanged(ref storage.Ref) {
	a.leases.Changed([]storage.Ref{ref})
	a.dispatch.AnnounceClaim(ref)
}
