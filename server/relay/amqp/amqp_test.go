package amqp_test

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/relay"
	"github.com/queuebox/queuebox/server/relay/amqp"
)

func TestAMQP_InvalidOptionsNameTheirPath(t *testing.T) {
	t.Parallel()
	const secret = "hunter2"
	for _, c := range []struct{ section, options, want string }{
		{"destinations", `exchange: e`, ".url: want amqp://"},
		{"destinations", `url: "http://h", exchange: e`, ".url: want amqp://"},
		{"destinations", `url: "amqp://h?keyfile=k", exchange: e`, ".url: want amqp://"},
		{"destinations", `url: "amqp://u:hunter2/x@h", exchange: e`, ".url: want amqp://"},
		{"destinations", `url: "amqp://u:hunter2@h", exchange: e`, ".url: must not contain credentials"},
		{"destinations", `url: "amqp://h", exchange: e, username: u, password: hunter2`, ".password: want {env"},
		{"destinations", `url: "amqp://h", exchange: e, password: {env: P}`, ": set both username and password"},
		{"destinations", `url: "amqp://h", exchange: e, tls: {}`, ".tls: needs a url that starts with amqps"},
		{"destinations", `url: "amqp://h"`, ": set exchange, routing-key or both"},
		{"destinations", `url: "amqp://h", routing-key: "{{ unknown }}"`, ".routing-key: invalid expression"},
		{"sources", `url: "amqp://u:hunter2@h", queue: q`, ".url: must not contain credentials"},
		{"sources", `url: "amqp://h"`, ".queue: want the name"},
		{"sources", `url: "amqp://h", queue: q, prefetch: 0`, ".prefetch: is 0"},
		{"sources", `url: "amqp://h", queue: q, prefetch: 65536`, ".prefetch: is 65536"},
	} {
		_, err := relay.Parse([]byte(c.section+": {a: {amqp: {"+c.options+"}}}"), relay.ParseOptions{
			Protocols: []relay.Protocol{amqp.Protocol()}, Getenv: func(string) string { return secret },
		})
		require.ErrorContains(t, err, c.section+".a.amqp"+c.want, c.options)
		assert.NotContains(t, err.Error(), secret)
	}
}
