package webhook

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"sync/atomic"

	"golang.org/x/net/http/httpguts"
	"golang.org/x/oauth2"
	"golang.org/x/oauth2/clientcredentials"
	"golang.org/x/sync/semaphore"

	"github.com/queuebox/queuebox/server/relay"
)

type authSpec struct {
	// `{username: NAME, password: SECRET}`.
	Basic *struct {
		Username string       `yaml:"username"`
		Password relay.Secret `yaml:"password"`
	} `yaml:"basic"`
	// A [secret](relay.md#secrets), sent as `Authorization: Bearer ...`.
	Bearer *relay.Secret `yaml:"bearer"`
	// `{name: NAME, value: SECRET}`.
	Header *struct {
		Name  string       `yaml:"name"`
		Value relay.Secret `yaml:"value"`
	} `yaml:"header"`
	// The OAuth2 client credentials flow.
	OAuth2 *oauth2Spec `yaml:"oauth2"`
}

type oauth2Spec struct {
	// Required. The token endpoint.
	TokenURL string `yaml:"token-url"`
	// Required. The client's ID.
	ClientID string `yaml:"client-id"`
	// Required. A [secret](relay.md#secrets).
	ClientSecret relay.Secret `yaml:"client-secret"`
	// A list of scopes to request.
	Scopes []string `yaml:"scopes"`
	// Further parameters, such as `{audience: billing}`.
	Params map[string]string `yaml:"params"`
}

func basicCredential(username, password string) string {
	return base64.StdEncoding.EncodeToString([]byte(username + ":" + password))
}

// configureAuth sets the sender's credential. s.transport must already be set.
func (s *sender) configureAuth(section *relay.Section, a *authSpec) (err error) {
	methods := 0
	for _, set := range []bool{a.Basic != nil, a.Bearer != nil, a.Header != nil, a.OAuth2 != nil} {
		if set {
			methods++
		}
	}

	s.authHeader = "Authorization"
	switch {
	case methods != 1:
		return section.Errorf("auth", "set exactly one of basic, bearer, header and oauth2")
	case a.Basic != nil:
		if a.Basic.Username == "" || strings.Contains(a.Basic.Username, ":") || a.Basic.Password.Value() == "" {
			return section.Errorf("auth.basic", "set a username without a colon, and a password")
		}
		s.authValue = "Basic " + basicCredential(a.Basic.Username, a.Basic.Password.Value())
		s.secrets = append(s.secrets, a.Basic.Password.Value())
	case a.Bearer != nil:
		s.authValue = "Bearer " + a.Bearer.Value()
	case a.Header != nil:
		if !httpguts.ValidHeaderFieldName(a.Header.Name) || a.Header.Value.Value() == "" {
			return section.Errorf("auth.header", "set a valid header name, and a value")
		}
		s.authHeader = a.Header.Name
		s.authValue = a.Header.Value.Value()
	default:
		s.tokens, err = newTokenSource(section, a.OAuth2, s.transport)
		s.secrets = append(s.secrets, a.OAuth2.ClientSecret.Value())
		return err
	}

	if !httpguts.ValidHeaderFieldValue(s.authValue) {
		return section.Errorf("auth", "the secret contains a line break or another control character")
	}

	// Redact the credential both with and without its scheme, such as "Bearer", because a peer may
	// echo either form in an error response.
	s.secrets = append(s.secrets, s.authValue, s.authValue[strings.LastIndexByte(s.authValue, ' ')+1:])
	return nil
}

// tokenSource caches an OAuth2 access token. Unlike oauth2.ReuseTokenSource, it stops waiting for a
// token when the caller's context ends. It can also replace an unexpired token that the peer has
// rejected.
type tokenSource struct {
	config   clientcredentials.Config
	client   *http.Client
	current  atomic.Pointer[oauth2.Token]
	fetching *semaphore.Weighted
}

func newTokenSource(s *relay.Section, spec *oauth2Spec, transport *http.Transport) (*tokenSource, error) {
	if _, err := parseURL(spec.TokenURL); err != nil {
		return nil, s.Errorf("auth.oauth2.token-url", "%w", err)
	}
	if spec.ClientID == "" || spec.ClientSecret.Value() == "" {
		return nil, s.Errorf("auth.oauth2", "set client-id and client-secret")
	}
	params := url.Values{}
	for name, value := range spec.Params {
		params.Set(name, value)
	}
	// Clone the destination's transport, so that token requests use the same proxy and the same
	// restriction on IP addresses.
	if transport = transport.Clone(); transport.TLSClientConfig != nil {
		transport.TLSClientConfig.ServerName = "" // the configured name is for the destination only
	}
	return &tokenSource{
		config: clientcredentials.Config{
			TokenURL: spec.TokenURL, ClientID: spec.ClientID, ClientSecret: spec.ClientSecret.Value(), Scopes: spec.Scopes, EndpointParams: params,
		},
		client:   &http.Client{Transport: transport, CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }},
		fetching: semaphore.NewWeighted(1),
	}, nil
}

// get returns an unexpired token. If rejected is not nil, it is a token that the peer has refused,
// and get does not return it from the cache. Concurrent callers share one successful request to the
// token endpoint.
func (t *tokenSource) get(ctx context.Context, rejected *oauth2.Token) (*oauth2.Token, error) {
	if token := t.current.Load(); token != rejected && token.Valid() {
		return token, nil
	}
	if err := t.fetching.Acquire(ctx, 1); err != nil {
		return nil, fmt.Errorf("wait for an OAuth2 token: %w", err)
	}
	defer t.fetching.Release(1)
	if token := t.current.Load(); token != rejected && token.Valid() {
		return token, nil
	}
	token, err := t.config.Token(context.WithValue(ctx, oauth2.HTTPClient, t.client))
	if err != nil {
		return nil, fmt.Errorf("get an OAuth2 token: %w", tokenError(err))
	}
	t.current.Store(token)
	return token, nil
}

// tokenError removes the URL and the response body from err, because either may hold a secret.
func tokenError(err error) error {
	if failed, ok := errors.AsType[*url.Error](err); ok {
		return failed.Err
	}
	refused, ok := errors.AsType[*oauth2.RetrieveError](err)
	if !ok {
		return err
	}
	var code string
	switch refused.ErrorCode { // the codes of RFC 6749, section 5.2
	case "invalid_request", "invalid_client", "invalid_grant", "unauthorized_client", "unsupported_grant_type", "invalid_scope":
		code = " (" + refused.ErrorCode + ")"
	}
	return fmt.Errorf("the token endpoint responded with HTTP %d%s; check http.auth.oauth2", refused.Response.StatusCode, code)
}
