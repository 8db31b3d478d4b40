// Package amqp connects the relay to RabbitMQ over AMQP 0-9-1. See docs/reference/relay-amqp.md.
package amqp

import (
	"crypto/tls"
	"net/url"

	amqp091 "github.com/rabbitmq/amqp091-go"

	"github.com/queuebox/queuebox/server/relay"
	"github.com/queuebox/queuebox/server/relay/internal/link"
)

// maxShortString is the size limit of AMQP names, routing keys and text properties, in bytes.
const maxShortString = 255

// Protocol returns the protocol with the configuration key "amqp".
func Protocol() relay.Protocol {
	return relay.Protocol{Name: "amqp", NewSender: newSender, NewReceiver: newReceiver, CloudEventsPrefix: "cloudEvents_", EnvelopePrefix: "amqp-"}
}

// endpoint has the options that sources and destinations share.
type endpoint struct {
	// Required. `amqp://HOST:PORT/VHOST`, or `amqps://` for TLS. The default virtual host is `/`. A URL
	// with credentials or a query is refused.
	URL string `yaml:"url"`
	// The user name. With a client certificate and no user name, QueueBox logs in with the certificate
	// (SASL `EXTERNAL`).
	// Default: `guest`.
	Username string `yaml:"username"`
	// A [secret](relay.md#secrets) with the user's password. Set it together with `username`.
	// Default: `guest`.
	Password relay.Secret `yaml:"password"`
	// [TLS settings](relay.md#tls) for `amqps://`.
	// Default: System certificates.
	TLS *relay.TLS `yaml:"tls"`

	name string
	tls  *tls.Config
}

// init validates the decoded options. Its errors do not quote the URL, which may hold a password.
func (e *endpoint) init(s *relay.Section) error {
	u, err := url.Parse(e.URL)
	if err == nil {
		_, err = amqp091.ParseURI(e.URL)
	}
	switch {
	case err != nil || u.Hostname() == "" || u.RawQuery != "" || u.Fragment != "":
		return s.Errorf("url", "want amqp://HOST:PORT/VHOST or amqps://HOST:PORT/VHOST, without a query")
	case u.User != nil:
		return s.Errorf("url", "must not contain credentials; set username and password")
	case e.TLS != nil && u.Scheme != "amqps":
		return s.Errorf("tls", "needs a url that starts with amqps://")
	case (e.Username == "") != (e.Password.Value() == ""):
		return s.Errorf("", "set both username and password, or neither")
	}
	e.name = s.Name
	e.tls, err = s.TLS(e.TLS)
	return err
}

func (e *endpoint) connect(dial link.Dialer) (*amqp091.Connection, error) {
	// The library modifies the TLS configuration and erases the password that it is given, so pass it
	// a new copy of each for every connection.
	config := amqp091.Config{Dial: dial, TLSClientConfig: e.tls.Clone(), Properties: amqp091.NewConnectionProperties()}
	config.Properties.SetClientConnectionName("queuebox " + e.name)
	switch {
	case e.Username != "":
		config.SASL = []amqp091.Authentication{&amqp091.PlainAuth{Username: e.Username, Password: e.Password.Value()}}
	case e.TLS != nil && e.TLS.Cert != "":
		config.SASL = []amqp091.Authentication{&amqp091.ExternalAuth{}}
	}
	return amqp091.DialConfig(e.URL, config)
}

// closeReason returns the error with which a channel was closed. closed must have been passed to
// the channel's NotifyClose.
func closeReason(closed <-chan *amqp091.Error) *amqp091.Error {
	if err := <-closed; err != nil {
		return err
	}
	return amqp091.ErrClosed
}
