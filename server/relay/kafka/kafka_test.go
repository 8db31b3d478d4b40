package kafka_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/relay"
	"github.com/queuebox/queuebox/server/relay/kafka"
)

// The tests that need a broker are in test/relay.

func TestKafka_ErrorsNameTheOption(t *testing.T) {
	for _, c := range []struct{ section, options, want string }{
		{"destinations", `topic: t`, "brokers: is required"},
		{"destinations", `brokers: [k], topic: t`, "brokers[0]: want HOST:PORT"},
		{"destinations", `brokers: ["k:1", "user:hunter2@k:1"], topic: t`, "brokers[1]: want HOST:PORT"},
		{"destinations", `brokers: ["k:1"]`, `topic: "" is not a valid topic`},
		{"destinations", `brokers: ["k:1"], topic: a b`, `topic: "a b" is not a valid topic`},
		{"destinations", `brokers: ["k:1"], topic: "{{ key"`, "topic: "},
		{"destinations", `brokers: ["k:1"], topic: t, tls: {cert: c}`, "tls: set both"},
		{"destinations", `brokers: ["k:1"], topic: t, sasl: {mechanism: plain, username: u}`, "sasl: set both"},
		{"destinations", `brokers: ["k:1"], topic: t, sasl: {mechanism: gssapi, username: u, password: {env: P}}`, `sasl.mechanism: is "gssapi"`},
		{"sources", `brokers: ["k:1"], group: g`, "topics: is required"},
		{"sources", `brokers: ["k:1"], group: g, topics: [t, ".."]`, `topics[1]: ".." is not a valid topic`},
		{"sources", `brokers: ["k:1"], topics: [t]`, "group: is required"},
		{"sources", `brokers: ["k:1"], topics: [t], group: g, session-timeout: 0s`, "session-timeout: is 0s"},
	} {
		_, err := relay.Parse([]byte(c.section+": {x: {kafka: {"+c.options+"}}}"), relay.ParseOptions{
			Protocols: []relay.Protocol{kafka.Protocol()}, Getenv: func(string) string { return "hunter2" },
		})
		require.ErrorContains(t, err, c.section+".x.kafka."+c.want)
		require.NotContains(t, err.Error(), "hunter2")
	}
}
