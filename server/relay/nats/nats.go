// Package nats connects the relay to NATS JetStream. See docs/reference/relay-nats.md.
package nats

import (
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/queuebox/queuebox/server/relay"
	"github.com/queuebox/queuebox/server/relay/internal/link"
)

// Protocol returns the protocol with the configuration key "nats".
func Protocol() relay.Protocol {
	return relay.Protocol{
		Name: "nats", NewSender: newSender, NewReceiver: newReceiver, TextHeaders: true, CloudEventsPrefix: "ce-",
		EnvelopePrefix: "jetstream-", // NATS reserves the headers that start with "Nats-"
	}
}

// endpoint has the options that sources and destinations share.
type endpoint struct {
	// Required. `nats://HOST:PORT`, or `tls://` to require TLS. Separate the servers of a cluster with
	// commas; other servers are not discovered. A URL with credentials is refused.
	URL string `yaml:"url"`
	// The user name.
	Username string `yaml:"username"`
	// A [secret](relay.md#secrets) with the user's password.
	Password relay.Secret `yaml:"password"`
	// A [secret](relay.md#secrets) with an authentication token.
	Token relay.Secret `yaml:"token"`
	// A [secret](relay.md#secrets) with the contents of a `.creds` file.
	Credentials relay.Secret `yaml:"credentials"`
	// Enables [TLS](relay.md#tls).
	TLS *relay.TLS `yaml:"tls"`

	options []nats.Option
}

// init validates the decoded options. Its errors do not quote the URL, which may hold a password.
func (e *endpoint) init(s *relay.Section) error {
	for server := range strings.SplitSeq(e.URL, ",") {
		switch u, err := url.Parse(strings.TrimSpace(server)); {
		case err != nil || (u.Scheme != "nats" && u.Scheme != "tls") || u.Hostname() == "" || len(u.Path) > 1 || u.RawQuery != "" || u.Fragment != "":
			return s.Errorf("url", "want nats://HOST:PORT or tls://HOST:PORT; separate several servers with commas")
		case u.User != nil:
			return s.Errorf("url", "must not contain credentials; use the options username and password, token, or credentials")
		}
	}

	if (e.Username == "") != (e.Password.Value() == "") {
		return s.Errorf("", "set both username and password, or neither")
	}
	if e.Username != "" {
		e.options = append(e.options, nats.UserInfo(e.Username, e.Password.Value()))
	}
	if token := e.Token.Value(); token != "" {
		e.options = append(e.options, nats.Token(token))
	}
	if credentials := e.Credentials.Value(); credentials != "" {
		// If the secret lacked this marker, the library would treat all of it, including the
		// private seed, as the public JWT and send it to the server.
		if !strings.Contains(credentials, "BEGIN NATS USER JWT") {
			return s.Errorf("credentials", "want the contents of a .creds file, with a user JWT and its seed")
		}
		e.options = append(e.options, nats.UserCredentialBytes([]byte(credentials)))
	}
	if len(e.options) > 1 {
		return s.Errorf("", "set only one of username, token and credentials")
	}

	config, err := s.TLS(e.TLS)
	if config != nil {
		e.options = append(e.options, nats.Secure(config))
	}
	e.options = append(e.options, nats.Name("queuebox "+s.Name))
	return err
}

// connect opens a connection. It calls onError for an error that the server reports asynchronously,
// and onClose once the connection has ended.
func (e *endpoint) connect(dial link.Dialer, onError func(error), onClose func()) (*nats.Conn, error) {
	return nats.Connect(e.URL, slices.Concat(e.options, []nats.Option{
		// Disable automatic reconnection. While reconnecting, the library would buffer messages and
		// later send them even if their timeout had passed. The relay opens a new connection
		// instead.
		nats.NoReconnect(),
		nats.SetCustomDialer(dial), nats.SkipHostLookup(), nats.Timeout(link.ConnectTimeout), nats.PingInterval(10 * time.Second),
		nats.ErrorHandler(func(_ *nats.Conn, _ *nats.Subscription, err error) { onError(err) }),
		nats.ClosedHandler(func(*nats.Conn) { onClose() }),
	})...)
}
