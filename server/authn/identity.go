package authn

import (
	"encoding/hex"
	"fmt"
	"net/http"
	"time"

	"github.com/queuebox/queuebox/server/auth"
)

// Issuer describes an OIDC issuer to a caller that signs users in.
type Issuer struct {
	URL string
	// Client trusts the issuer's CA file, requires HTTPS except on loopback, and limits the time
	// and size of responses. It sends no credential.
	Client *http.Client
}

// Issuer returns the current settings of the named issuer, or false if there is none. A reload can
// change the result.
func (a *Authenticator) Issuer(name string) (Issuer, bool) {
	i := a.issuerNamed(name)
	if i == nil {
		return Issuer{}, false
	}
	return Issuer{i.URL, i.client}, true
}

// Identity is what an issuer states about a caller. It holds no secret and can be stored as JSON.
type Identity struct {
	// Issuer is the issuer's name.
	Issuer string `json:"issuer"`
	// Origin is a hash of the issuer's URL and claim settings. If they change, the identity is void.
	Origin  string   `json:"origin"`
	Subject string   `json:"subject"`
	Groups  []string `json:"groups,omitempty"`
}

// Identify reads an identity from the JSON claims of a token of the named issuer. The caller must
// have verified the token's signature, audience and expiry. Every error is an [*Error].
func (a *Authenticator) Identify(issuer string, claimsJSON []byte) (Identity, error) {
	c, err := parseClaims(claimsJSON)
	if err != nil {
		return Identity{}, err
	}
	i := a.issuerNamed(issuer)
	if i == nil || !i.issued(c) {
		return Identity{}, &Error{Invalid, fmt.Sprintf("the token is not from the issuer %q; sign in again", issuer)}
	}
	return i.identify(c)
}

// Principal returns the principal that the auth file now gives to id. The principal has the given
// Credential and expiry time, and is revoked when a reload changes its grants, limits or issuer.
// Every error is an [*Error].
func (a *Authenticator) Principal(id Identity, credentialID string, expires time.Time) (*auth.Principal, error) {
	i := a.issuerNamed(id.Issuer)
	if i == nil || id.Origin != hex.EncodeToString(i.origin[:]) {
		return nil, &Error{Invalid, fmt.Sprintf("the issuer %q was changed or removed; sign in again", id.Issuer)}
	}
	return a.bind(nil, id.credential(i.origin, credentialID, expires))
}

func (id Identity) credential(signer digest, credentialID string, expires time.Time) credential {
	c := credential{
		identities: []identity{{issued(oidcSubject, id.Issuer), id.Subject}},
		signer:     signer, id: credentialID, name: id.Issuer + ":" + id.Subject, expires: expires,
	}
	kind := issued(oidcGroup, id.Issuer)
	for _, group := range id.Groups {
		c.identities = append(c.identities, identity{kind, group})
	}
	return c
}
