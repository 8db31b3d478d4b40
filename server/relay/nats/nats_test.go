package nats_test

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/relay"
	"github.com/queuebox/queuebox/server/relay/nats"
)

func TestNATS_InvalidOptionsNameTheirPath(t *testing.T) {
	t.Parallel()
	const secret = "hunter2"
	for _, c := range []struct{ section, options, want string }{
		{"destinations", `subject: s`, ".url: want nats://"},
		{"destinations", `url: "nats://u:hunter2/x@h", subject: s`, ".url: want nats://"},
		{"destinations", `url: "nats://a,nats://hunter2@b", subject: s`, ".url: must not contain credentials"},
		{"destinations", `url: "nats://h", subject: s, token: hunter2`, ".token: want {env"},
		{"destinations", `url: "nats://h", subject: s, username: u`, ": set both username and password"},
		{"destinations", `url: "nats://h", subject: s, username: u, password: {env: P}, token: {env: T}`, ": set only one of"},
		{"destinations", `url: "nats://h", subject: s, credentials: {env: C}`, ".credentials: want the contents"},
		{"destinations", `url: "nats://h"`, ".subject: must not be empty"},
		{"destinations", `url: "nats://h", subject: "a.*"`, ".subject: must not contain the wildcards"},
		{"destinations", `url: "nats://h", subject: "$JS.{{ topic }}"`, ".subject: must not start with"},
		{"sources", `url: "nats://u:hunter2@h", stream: s, consumer: c`, ".url: must not contain credentials"},
		{"sources", `url: "nats://h", consumer: c`, ".stream: want a name"},
		{"sources", `url: "nats://h", stream: s, consumer: a.b`, ".consumer: want a name"},
		{"sources", `url: "nats://h", stream: s, consumer: c, max-ack-pending: -1`, ".max-ack-pending: is -1"},
		{"sources", `url: "nats://h", stream: s, consumer: c, ack-wait: 1ms`, ".ack-wait: is 1ms"},
	} {
		_, err := relay.Parse([]byte(c.section+": {a: {nats: {"+c.options+"}}}"), relay.ParseOptions{
			Protocols: []relay.Protocol{nats.Protocol()}, Getenv: func(string) string { return secret },
		})
		require.ErrorContains(t, err, c.section+".a.nats"+c.want, c.options)
		assert.NotContains(t, err.Error(), secret)
	}
}
