// Package private lets the SDK's subpackages call methods of a queuebox.Client or queuebox.Handle
// that applications cannot see.
package private

// API carries such methods. Its owner embeds it under an unexported name.
type API struct{ methods any }

// New returns an API that carries the methods of the given value.
func New(methods any) API { return API{methods} }

func (a API) api() any { return a.methods }

// Of returns the private methods of owner, which must implement the interface T.
func Of[T any](owner interface{ api() any }) T { return owner.api().(T) }

// LockSQL holds the statements of the row-lock and advisory-lock workers. See
// docs/concepts/claim-forms.md.
type LockSQL struct {
	// Dialect names the database engine, such as "postgres" or "sqlite".
	Dialect string
	// Take claims a message inside a transaction. Lock tries to acquire an advisory lock without
	// waiting, and Unlock releases it. All three are empty unless Dialect is "postgres" or "mysql".
	Take, Lock, Unlock string
}

// DetachedClaim is a claim that the application is settling in a database transaction. The type
// parameters stand for the types of package queuebox, which implements and documents the methods.
type DetachedClaim[Client, FollowUp any] interface {
	Client() *Client
	Queue() string
	MessageID() string
	Token() string
	Output() (result []byte, followUps []FollowUp)
	Settled()
	Lost() error
	Unknown(err error)
	Resume()
}
