package authn

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/go-jose/go-jose/v4"
	"github.com/go-jose/go-jose/v4/json" // unlike encoding/json, is case-sensitive and rejects duplicate keys
	"github.com/go-jose/go-jose/v4/jwt"
)

// clockSkew is how far an issuer's clock may run ahead. An expiry time gets no such allowance.
const clockSkew = time.Minute

func algorithms() []jose.SignatureAlgorithm {
	return []jose.SignatureAlgorithm{
		jose.RS256, jose.RS384, jose.RS512, jose.PS256, jose.PS384, jose.PS512, jose.ES256, jose.ES384, jose.ES512, jose.EdDSA,
	}
}

func invalidJWT(format string, args ...any) error {
	return &Error{Invalid, "the JWT " + fmt.Sprintf(format, args...)}
}

// verifyJWT checks a JWT's type, issuer, signature and validity period, and calls checkUse to check
// its audience. Its errors omit those of the parsers, which may quote the token. more is passed to
// [issuer.identify].
func (a *Authenticator) verifyJWT(ctx context.Context, token string, checkUse func(*issuer, claims) error, more func(subject string) claims) (credential, error) {
	jws, err := jose.ParseSignedCompact(token, algorithms())
	if err != nil {
		return credential{}, invalidJWT("is malformed or is not signed with RSA, ECDSA or EdDSA")
	}
	header := jws.Signatures[0].Header.ExtraHeaders
	if !identifiesBearer(header[jose.HeaderType]) || header["crit"] != nil || header["b64"] != nil {
		return credential{}, invalidJWT(`has an unsupported "typ", "crit" or "b64" header; send an access token or ID token`)
	}

	c, err := parseClaims(jws.UnsafePayloadWithoutVerification())
	if err != nil {
		return credential{}, err
	}

	issuers := a.currentIssuers()
	at := slices.IndexFunc(issuers, func(i *issuer) bool { return i.issued(c) })
	if at < 0 {
		return credential{}, invalidJWT("has the unknown issuer %.200q; add it to the server's auth file, or correct the url there", c.Issuer)
	}
	i := issuers[at]

	signer, err := i.signerOf(ctx, jws)
	switch err := cmp.Or(err, checkUse(i, c)); {
	case err != nil:
		return credential{}, err
	case c.Expiry == nil:
		return credential{}, &Error{Expired, `the JWT has no "exp" claim; obtain one that expires`}
	case time.Until(c.Expiry.Time()) <= 0:
		return credential{}, expiredError("the credential", c.Expiry.Time())
	case time.Until(c.NotBefore.Time()) > clockSkew || time.Until(c.IssuedAt.Time()) > clockSkew:
		return credential{}, invalidJWT("is not valid yet; check the clocks of the server and the issuer")
	}

	identities, err := i.identify(c, more)
	if err != nil {
		return credential{}, err
	}
	return credential{
		identities: identities, signer: signer, name: i.name + ":" + identities[0].value, expires: c.Expiry.Time(),
		id: fmt.Sprintf("%s:%.64s", i.name, cmp.Or(c.ID, TokenID(token))),
	}, nil
}

// checkAudience returns an error unless a JWT is meant as a bearer token for this server.
func (i *issuer) checkAudience(c claims) error {
	switch {
	case i.Console.ClientID != "" && c.Audience.Contains(i.Console.ClientID):
		return invalidJWT("is meant for the console's client %q; obtain an access token for the API", i.Console.ClientID)
	case !slices.ContainsFunc(i.Audiences, c.Audience.Contains):
		return invalidJWT("has the audience %.100q; obtain one for any of %q", c.Audience, i.Audiences)
	}
	return nil
}

// identifiesBearer reports whether a token's declared type, if any, is that of an access token or
// ID token. Issuers sign logout, refresh and other tokens with the same keys.
func identifiesBearer(tokenType any) bool {
	name, _ := tokenType.(string)
	return tokenType == nil || slices.Contains([]string{"jwt", "jose", "at+jwt", "bearer", "access", "access_token", "id", "id_token"},
		strings.TrimPrefix(strings.ToLower(name), "application/"))
}

// claims is the payload of a JWT.
type claims struct {
	jwt.Claims
	all map[string]any
}

func parseClaims(payload []byte) (claims, error) {
	var c claims
	if json.Unmarshal(payload, &c.all) != nil || json.Unmarshal(payload, &c.Claims) != nil {
		return c, invalidJWT("has a duplicate or malformed claim")
	}
	for _, name := range []string{"iss", "sub", "aud", "exp", "nbf", "iat", "jti", "nonce", "azp", "email_verified"} {
		if _, err := c.find(name); err != nil {
			return c, err
		}
	}
	for _, name := range []string{"typ", "token_use", "token_type"} {
		if !identifiesBearer(c.all[name]) {
			return c, invalidJWT("has an unsupported %q claim; send an access token or ID token", name)
		}
	}
	// "events" marks a logout or security event token, and "cnf" a token that needs proof of a key.
	for _, name := range []string{"events", "cnf"} {
		if _, ok := c.all[name]; ok {
			return c, invalidJWT("has the claim %q, so it is not a bearer token; send an access token or ID token", name)
		}
	}
	return c, nil
}

// find returns a claim, or nil if it is absent. The path is a claim's name or, if it starts with a
// slash, a JSON Pointer (RFC 6901).
func (c claims) find(path string) (any, error) {
	names := []string{path}
	if pointer, ok := strings.CutPrefix(path, "/"); ok {
		names = strings.Split(pointer, "/")
		for n, name := range names {
			names[n] = strings.ReplaceAll(strings.ReplaceAll(name, "~1", "/"), "~0", "~")
		}
	}
	var value any = c.all
	for _, name := range names {
		object, _ := value.(map[string]any)
		if value = object[name]; value == nil {
			break
		}
		for other := range object {
			if other != name && strings.EqualFold(other, name) {
				return nil, invalidJWT("has the claim %q in two spellings", name)
			}
		}
		// Many issuers let users enter any address. Some send the flag as a string.
		if name == "email" && fmt.Sprint(object["email_verified"]) != "true" {
			return nil, invalidJWT(`has an unverified "email" claim, because "email_verified" is not true; verify the address with the issuer, ` +
				`or set the issuer's subject-claim to a claim that users cannot change, such as "sub", or "oid" for Microsoft Entra ID`)
		}
	}
	return value, nil
}

// issued reports whether the claims name i as their issuer. Google sometimes omits the scheme.
func (i *issuer) issued(c claims) bool {
	return c.Issuer == i.URL || (c.Issuer == "accounts.google.com" && i.URL == "https://"+c.Issuer)
}

// identify returns the subject in c, followed by the groups. If c lacks either, it is taken from
// the result of more, unless more is nil.
func (i *issuer) identify(c claims, more func(subject string) claims) ([]identity, error) {
	claim, subjectErr := c.find(i.SubjectClaim)
	groups, groupsErr := i.groups(c)
	if more != nil && cmp.Or(subjectErr, groupsErr) == nil && (claim == nil || len(groups) == 0) {
		c = more(c.Subject)
		if claim == nil {
			claim, subjectErr = c.find(i.SubjectClaim)
		}
		if len(groups) == 0 {
			groups, groupsErr = i.groups(c)
		}
	}
	if err := cmp.Or(subjectErr, groupsErr); err != nil {
		return nil, err
	}
	subject, _ := claim.(string)
	if subject == "" {
		return nil, invalidJWT("has no %q claim; request a scope that adds it, or change the issuer's subject-claim", i.SubjectClaim)
	}
	return append([]identity{{issued(oidcSubject, i.name), subject}}, groups...), nil
}

// groups returns the groups in c, in alphabetical order.
func (i *issuer) groups(c claims) (groups []identity, err error) {
	claim, err := c.find(i.GroupsClaim)
	list, ok := claim.([]any)
	if !ok {
		list = []any{claim}
	}
	kind := issued(oidcGroup, i.name)
	for _, group := range list {
		if name, ok := group.(string); ok {
			groups = append(groups, identity{kind, name})
		}
	}
	slices.SortFunc(groups, func(a, b identity) int { return strings.Compare(a.value, b.value) })
	return slices.Compact(groups), err
}
