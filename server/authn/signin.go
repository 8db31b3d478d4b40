package authn

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"net/url"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/coreos/go-oidc/v3/oidc"
	"golang.org/x/oauth2"
)

// discoveryTTL is how long the outcome of discovery is reused. Anyone can start a sign-in, and must
// not thereby flood the issuer.
const discoveryTTL = 2 * time.Second

// consoleClient is the web console's registration with an issuer.
type consoleClient struct {
	URL        string   `yaml:"url"`
	ClientID   string   `yaml:"client-id"`
	SecretFile string   `yaml:"client-secret-file"`
	Scopes     []string `yaml:"scopes"`
}

func (c consoleClient) validate(audiences []string) error {
	u, err := url.Parse(c.URL)
	switch {
	case c.ClientID == "" && c.URL == "" && c.SecretFile == "" && c.Scopes == nil:
		return nil
	case c.ClientID == "":
		return errors.New("console.client-id is missing")
	case slices.Contains(audiences, c.ClientID):
		return fmt.Errorf("console.client-id %q is also an audience, so the console's ID tokens would work as API tokens; register a separate client", c.ClientID)
	case err != nil || requireHTTPS(u) != nil || strings.TrimSuffix(c.URL, "/") != u.Scheme+"://"+u.Host:
		return errors.New("console.url: want the console's https:// address without a path, such as https://queuebox.example.com")
	}
	return nil
}

func (c consoleClient) secret() (string, error) {
	if c.SecretFile == "" {
		return "", nil
	}
	data, err := os.ReadFile(c.SecretFile)
	if err != nil {
		return "", fmt.Errorf("console.client-secret-file: %w", err)
	}
	return string(bytes.TrimSpace(data)), nil
}

// discoveryCache holds the outcome of reading an issuer's discovery document.
type discoveryCache struct {
	mu       sync.Mutex
	expires  time.Time
	provider *oidc.Provider
	err      error
}

// Provider is an issuer with which users can sign in to the web console.
type Provider struct {
	Name string
	// Origin is the scheme and host of the console, to which the issuer sends the user back.
	Origin string
}

// CallbackPath is the path of the console's redirect URI, up to the name of a [Provider].
// Each issuer has its own, so that one cannot obtain another's authorization code (RFC 9700, 4.4).
const CallbackPath = "/sign-in/callback/"

// Providers returns the issuers that the auth file now configures for the web console.
func (a *Authenticator) Providers() (all []Provider) {
	for _, i := range a.currentIssuers() {
		if i.Console.ClientID != "" {
			all = append(all, Provider{i.name, i.Console.URL})
		}
	}
	return all
}

// signIn is one step of an authorization code flow. Its state and nonce derive from the PKCE
// verifier, which only the user's browser stores, so any replica can take either step.
type signIn struct {
	*issuer
	provider     *oidc.Provider
	config       oauth2.Config
	state, nonce string
}

func (a *Authenticator) newSignIn(ctx context.Context, name, verifier string) (*signIn, error) {
	i := a.issuerNamed(name)
	if i == nil || i.Console.ClientID == "" {
		return nil, &Error{Invalid, "this server has no such identity provider; choose another way to sign in"}
	}
	d := &i.discovery
	d.mu.Lock()
	defer d.mu.Unlock()
	if time.Until(d.expires) <= 0 {
		// The issuer's URL is compared with the document's when keys are fetched, and with every token's.
		call := oidc.InsecureIssuerURLContext(oidc.ClientContext(context.WithoutCancel(ctx), i.client), i.URL)
		if d.provider, d.err = oidc.NewProvider(call, i.DiscoveryURL); d.err != nil {
			a.log.WarnContext(ctx, "cannot read the OIDC issuer's discovery document", "issuer", name, "error", fmt.Sprintf("%.500s", d.err))
		}
		d.expires = time.Now().Add(discoveryTTL) //nolint:forbidigo // measures an interval
	}
	if d.err != nil {
		return nil, i.unreachable()
	}
	derive := func(use string) string {
		return fmt.Sprintf("%.16x", sha256.Sum256(fmt.Appendf(nil, "%s %q %s", use, name, verifier)))
	}
	return &signIn{issuer: i, provider: d.provider, state: derive("state"), nonce: derive("nonce"), config: oauth2.Config{
		ClientID: i.Console.ClientID, Endpoint: d.provider.Endpoint(), RedirectURL: i.Console.URL + CallbackPath + name,
		Scopes: slices.Compact(slices.Sorted(slices.Values(append([]string{oidc.ScopeOpenID}, i.Console.Scopes...)))),
	}}, nil
}

func (i *issuer) unreachable() error {
	return &Error{Unavailable, fmt.Sprintf("the server cannot reach the identity provider %q; try again later, or sign in with a token", i.name)}
}

// Attempt is a sign-in that has been started.
type Attempt struct {
	// Address is where the user signs in.
	Address string
	// State identifies the attempt. The provider returns it in the query parameter "state".
	State string
	// Secret is what the user's browser must keep for [Authenticator.FinishSignIn].
	Secret string
}

// StartSignIn starts a sign-in with the named provider. Every error is an [*Error].
func (a *Authenticator) StartSignIn(ctx context.Context, provider string) (Attempt, error) {
	secret := oauth2.GenerateVerifier()
	s, err := a.newSignIn(ctx, provider, secret)
	if err != nil {
		return Attempt{}, err
	}
	address := s.config.AuthCodeURL(s.state, oidc.Nonce(s.nonce), oauth2.S256ChallengeOption(secret))
	return Attempt{Address: address, State: s.state, Secret: secret}, nil
}

// FinishSignIn takes the query with which a provider has sent the user back. It returns the user's
// identity for [Authenticator.Resolve], if the auth file lists it. The identity does not expire.
func (a *Authenticator) FinishSignIn(ctx context.Context, provider, secret string, query url.Values) ([]byte, error) {
	s, err := a.newSignIn(ctx, provider, secret)
	switch refusal := query.Get("error"); {
	case err != nil:
		return nil, err
	case secret == "" || query.Get("state") != s.state:
		return nil, &Error{Invalid, "this sign-in has expired, was already used or was started in another browser; sign in again"}
	case refusal == "access_denied":
		return nil, &Error{Invalid, fmt.Sprintf("the identity provider %q denied access; ask its administrator to let you use this application", s.name)}
	case refusal != "":
		return nil, s.refused(refusal)
	}

	if s.config.ClientSecret, err = s.Console.secret(); err != nil {
		return nil, err
	}
	c, err := a.redeem(oidc.ClientContext(ctx, s.client), s, query.Get("code"), secret)
	if err != nil {
		return nil, err
	}

	// The session outlives the ID token and the key that signed it.
	c.signer = s.origin
	c.expires = time.Time{}
	if _, err := a.bind(nil, c); err != nil {
		var groups []string
		for _, id := range c.identities[1:min(len(c.identities), 21)] {
			groups = append(groups, id.value)
		}
		advice := fmt.Sprintf(", or one of your groups %q, to a principal in the auth file", groups)
		if groups == nil {
			advice = fmt.Sprintf(" to a principal in the auth file; the provider sent no %q claim, so check console.scopes and groups-claim too", s.GroupsClaim)
		}
		return nil, &Error{Unmapped, fmt.Sprintf("you signed in, but have no grants; ask the server's operator to add subjects: {%s: [%q]}%s",
			s.name, c.identities[0].value, advice)}
	}

	return c.reference()
}

// refused reports an OAuth error code. It omits the description, which may quote the request.
func (s *signIn) refused(code string) error {
	advice := "sign in again, or ask the server's operator to check the console's client settings"
	switch code {
	case "invalid_client":
		advice = "ask the server's operator to check console.client-id and console.client-secret-file in the auth file"
	case "invalid_scope":
		advice = "ask the server's operator to check console.scopes in the auth file"
	}
	return &Error{Invalid, fmt.Sprintf("the identity provider %q answered %.40q; %s", s.name, code, advice)}
}

// redeem exchanges an authorization code for an ID token, and verifies the token.
func (a *Authenticator) redeem(ctx context.Context, s *signIn, code, verifier string) (credential, error) {
	tokens, err := s.config.Exchange(ctx, code, oauth2.VerifierOption(verifier))
	if e, ok := errors.AsType[*oauth2.RetrieveError](err); ok && e.ErrorCode != "" && e.Response.StatusCode < 500 {
		return credential{}, s.refused(e.ErrorCode)
	} else if err != nil {
		return credential{}, s.unreachable()
	}
	idToken, _ := tokens.Extra("id_token").(string)
	return a.verifyJWT(ctx, idToken, func(i *issuer, c claims) error {
		party, _ := c.all["azp"].(string)
		if client := s.config.ClientID; i != s.issuer || !c.Audience.Contains(client) || cmp.Or(party, client) != client || c.all["nonce"] != s.nonce {
			return invalidJWT("was issued for another client or sign-in; sign in again")
		}
		return nil
	}, func(subject string) (more claims) {
		// Some issuers send groups and email addresses only from their UserInfo endpoint.
		if subject == "" || s.provider.UserInfoEndpoint() == "" {
			return more
		}
		if info, err := s.provider.UserInfo(ctx, oauth2.StaticTokenSource(tokens)); err != nil || info.Subject != subject || info.Claims(&more.all) != nil {
			a.log.WarnContext(ctx, "the OIDC issuer's UserInfo endpoint did not describe the user; continuing with the ID token alone", "issuer", s.name)
		}
		return more
	})
}
