package authn

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"time"

	"github.com/queuebox/queuebox/server/auth"
)

// reference is the stored form of a verified credential. It holds no secret and no grants.
type reference struct {
	Identities [][2]string `json:"identities"`
	Signer     digest      `json:"signer,omitzero"`
	ID         string      `json:"id"`
	Name       string      `json:"name,omitempty"`
	Expires    time.Time   `json:"expires,omitzero"`
}

func (c credential) reference() ([]byte, error) {
	r := reference{Signer: c.signer, ID: c.id, Name: c.name, Expires: c.expires}
	for _, id := range c.identities {
		r.Identities = append(r.Identities, [2]string{id.kind, id.value})
	}
	return json.Marshal(r)
}

// Reference verifies a bearer token and returns a value that [Authenticator.Resolve] accepts in its
// place, on any replica. The value does not contain the token. It is not signed either, so it must
// be stored where callers cannot change it.
func (a *Authenticator) Reference(ctx context.Context, token string) ([]byte, error) {
	c, err := a.verify(ctx, cacheKey{hash: sha256.Sum256([]byte(token))}, token, nil)
	if err != nil {
		return nil, err
	}
	return c.reference()
}

// Resolve returns the principal that the auth file now gives to a result of
// [Authenticator.Reference] or [Authenticator.FinishSignIn]. Every error is an [*Error].
func (a *Authenticator) Resolve(data []byte) (*auth.Principal, error) {
	var r reference
	if json.Unmarshal(data, &r) != nil {
		return nil, &Error{Invalid, "the stored identity is unreadable; sign in again"}
	}
	c := credential{signer: r.Signer, id: r.ID, name: r.Name, expires: r.Expires}
	for _, id := range r.Identities {
		c.identities = append(c.identities, identity{id[0], id[1]})
	}
	return a.bind(nil, c)
}
