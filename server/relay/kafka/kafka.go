// Package kafka connects the relay to Apache Kafka. See docs/reference/relay-kafka.md for its
// options.
package kafka

import (
	"errors"
	"fmt"
	"net"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	"github.com/queuebox/queuebox/server/relay"
)

// timestampHeader stands for a record's timestamp, in RFC 3339.
const timestampHeader = "kafka-timestamp"

// Protocol returns the protocol for the "kafka" key of sources and destinations.
func Protocol() relay.Protocol {
	return relay.Protocol{Name: "kafka", NewSender: newSender, NewReceiver: newConsumer, CloudEventsPrefix: "ce_", EnvelopePrefix: "kafka-"}
}

// contentTypeHeader is the record header that carries the content type, as specified by the Kafka
// binding of CloudEvents.
const contentTypeHeader = "content-type"

// clusterSpec holds the options that sources and destinations share.
type clusterSpec struct {
	// Required. `HOST:PORT` of one or more brokers of the cluster.
	Brokers []string `yaml:"brokers"`
	// `{}` enables TLS with the system's trusted certificates. See [TLS](relay.md#tls).
	// Default: No TLS.
	TLS *relay.TLS `yaml:"tls"`
	// Enables SASL authentication.
	SASL *saslSpec `yaml:"sasl"`
}

type saslSpec struct {
	// `plain`, `scram-sha-256` or `scram-sha-512`. Without `tls`, `plain` sends the password
	// unencrypted.
	Mechanism string `yaml:"mechanism"`
	// The user name.
	Username string `yaml:"username"`
	// A [secret](relay.md#secrets) with the user's password.
	Password relay.Secret `yaml:"password"`
}

// options validates c and returns the options for connecting to the cluster.
func (c *clusterSpec) options(s *relay.Section) ([]kgo.Opt, error) {
	if len(c.Brokers) == 0 {
		return nil, s.Errorf("brokers", "is required; list at least one HOST:PORT")
	}
	for i, address := range c.Brokers {
		host, port, _ := net.SplitHostPort(address)
		if n, err := strconv.ParseUint(port, 10, 16); err != nil || n == 0 || host == "" || strings.ContainsAny(host, "/@,") {
			// The error omits the value, which could be a URL with a password.
			return nil, s.Errorf(fmt.Sprintf("brokers[%d]", i), "want HOST:PORT, such as kafka.example:9092")
		}
	}

	opts := []kgo.Opt{
		kgo.SeedBrokers(c.Brokers...), kgo.ClientID("queuebox"), kgo.DisableClientMetrics(),
		// Refresh metadata more often than by default. With the default settings, the client can take
		// 5 seconds to find a new partition leader and 5 minutes to find a new partition.
		kgo.MetadataMinAge(250 * time.Millisecond), kgo.MetadataMaxAge(30 * time.Second),
	}

	config, err := s.TLS(c.TLS)
	if err != nil {
		return nil, err
	}
	if config != nil {
		opts = append(opts, kgo.DialTLSConfig(config))
	}

	if c.SASL == nil {
		return opts, nil
	}
	user := c.SASL.Username
	password := c.SASL.Password.Value()
	if user == "" || password == "" {
		return nil, s.Errorf("sasl", "set both username and password")
	}

	switch strings.ToLower(c.SASL.Mechanism) {
	case "plain":
		return append(opts, kgo.SASL(plain.Auth{User: user, Pass: password}.AsMechanism())), nil
	case "scram-sha-256":
		return append(opts, kgo.SASL(scram.Auth{User: user, Pass: password}.AsSha256Mechanism())), nil
	case "scram-sha-512":
		return append(opts, kgo.SASL(scram.Auth{User: user, Pass: password}.AsSha512Mechanism())), nil
	default:
		return nil, s.Errorf("sasl.mechanism", "is %q; use plain, scram-sha-256 or scram-sha-512", c.SASL.Mechanism)
	}
}

// connectHook receives the result of every attempt to connect and authenticate. The client retries
// a failed attempt by itself and often reports it in no other way.
type connectHook func(error)

// OnBrokerConnect implements [kgo.HookBrokerConnect].
func (h connectHook) OnBrokerConnect(broker kgo.BrokerMetadata, _ time.Duration, _ net.Conn, err error) {
	if err != nil {
		err = fmt.Errorf("connect to %s: %w", net.JoinHostPort(broker.Host, strconv.Itoa(int(broker.Port))), err)
	}
	h(err)
}

// checkTopic returns an error if Kafka does not allow name as a topic.
func checkTopic(name string) error {
	const allowed = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789._-"
	if name == "" || name == "." || name == ".." || len(name) > 249 || strings.Trim(name, allowed) != "" {
		return errors.New(`is not a valid topic; use 1 to 249 letters, digits, ".", "_" or "-"`)
	}
	return nil
}
