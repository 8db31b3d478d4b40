package relay

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// invalidConfigs maps a configuration to the start of its error.
func invalidConfigs() map[string]string {
	return map[string]string{
		`source: {}`:                  "source: unknown key",
		`sources: [a]`:                "sources: want a mapping",
		`sources: {"a/b": {mem: {}}}`: "sources.a/b: invalid name",
		`sources: {a: {}}`:            "sources.a: set exactly one of mem",

		`sources: {a: {mem: {}}, a: {mem: {}}}`:                "sources.a: appears twice",
		`sources: {a: {mem: {}, filtre: x}}`:                   "sources.a.filtre: unknown key",
		`sources: {a: {mem: {unknown: x}}}`:                    "sources.a.mem.unknown: unknown key",
		`sources: {a: {mem: {}, queue: ""}}`:                   "sources.a.queue: is required",
		`sources: {a: {mem: {}, filter: "body.("}}`:            "sources.a.filter: invalid expression",
		`sources: {a: {mem: {}, filter: topic}}`:               "sources.a.filter: the expression has type string",
		`sources: {a: {mem: {}, idempotency-key: "1.5"}}`:      "sources.a.idempotency-key: the expression has type double",
		`sources: {a: {mem: {}, transform: {id: body.id}}}`:    "sources.a.transform: want text; quote",
		`sources: {a: {mem: {}, on-error: skip}}`:              "sources.a.on-error: is",
		`sources: {a: {mem: {}, delay: -1s}}`:                  "sources.a.delay: want a duration",
		`sources: {a: {mem: {}, keep-headers: [a, Cookie]}}`:   "sources.a.keep-headers[1]: header",
		`sources: {a: {mem: {token: hunter2}}}`:                "sources.a.mem.token: want {env: VARIABLE}",
		`sources: {a: {mem: {token: {env: UNSET}}}}`:           "sources.a.mem.token: environment variable UNSET",
		`sources: {a: {mem: {token: {file: missing}}}}`:        "sources.a.mem.token: open missing",
		`sources: {a: {mem: {tls: {ca: relay.go}}}}`:           "sources.a.mem.tls.ca: relay.go contains no PEM",
		`sources: {a: {mem: {tls: {cert: a.pem}}}}`:            "sources.a.mem.tls: set both",
		`routers: {a: {}}`:                                     "routers.a.routes: is required",
		`routers: {a: {match: any}}`:                           "routers.a.match: is",
		`routers: {a: {routes: [{topic: x}]}}`:                 "routers.a.routes[0].to: is required",
		`routers: {a: {routes: [{to: [b, ""]}]}}`:              "routers.a.routes[0].to[1]: is required",
		`routers: {a: {routes: [{to: [], when: headers.x}]}}`:  "routers.a.routes[0].when: invalid expression",
		`routers: {a: {routes: [{to: [a]}]}}`:                  "routers.a.routes: the queues a -> a form a cycle",
		`destinations: {a: {mem: {address: "{{ topic"}}}`:      "destinations.a.mem.address:",
		`destinations: {a: {mem: {}, concurrency: 0}}`:         "destinations.a.concurrency: is 0",
		`destinations: {a: {mem: {}, concurrency: 1.5}}`:       "destinations.a.concurrency: want",
		`destinations: {a: {mem: {}, timeout: 0s}}`:            "destinations.a.timeout: must be positive",
		`destinations: {a: {mem: {}, format: xml}}`:            "destinations.a.format: is",
		`destinations: {a: {mem: {}, headers: {"a b": c}}}`:    "destinations.a.headers.a b: is not a valid header",
		`destinations: {a: {mem: {}, headers: {X-Topic: c}}}`:  "destinations.a.headers.X-Topic: is reserved",
		`destinations: {a: {mem: {}}, b: {queue: a, mem: {}}}`: "destinations.b.queue: destinations.a already consumes",

		`destinations: {a: {mem: {}, send-attributes: [a, "a b"]}}`:               "destinations.a.send-attributes[1]: is not a valid header",
		`destinations: {a: {mem: {}, send-attributes: [Authorization]}}`:          "destinations.a.send-attributes[0]: is reserved",
		`destinations: {a: {mem: {}, send-attributes: [x_a], headers: {X-A: b}}}`: "destinations.a.send-attributes[0]: names a header",

		`routers: {a: {routes: [{to: [b]}]}, b: {routes: [{to: [c, a]}]}}`:                                 "routers.b.routes: the queues a -> b -> a",
		`destinations: {a: {mem: {}, queue-settings: {ordering: fifo}}}`:                                   "destinations.a.queue-settings.ordering: is",
		`sources: {a: {mem: {}, queue-settings: {}}, b: {mem: {}, queue: a, queue-settings: {lease: 1m}}}`: "sources.b.queue-settings: sources.a.queue-settings already",
	}
}

func TestConfig_ErrorsNameTheirPath(t *testing.T) {
	for config, want := range invalidConfigs() {
		_, err := new(memPeer).parse(config)
		require.Error(t, err, config)
		require.Equal(t, want, fmt.Sprintf("%.*s", len(want), err.Error()), "%s: %v", config, err)
		require.NotContains(t, err.Error(), testSecret)
	}
	for _, config := range []string{"", "# comment", "---", "listen: x\nsources:", "destinations: {a: &same {mem: {}}, b: *same}"} {
		_, err := new(memPeer).parse(config)
		require.NoError(t, err, config)
	}
}

func TestConfig_BlankSecretIsRefused(t *testing.T) {
	file := filepath.Join(t.TempDir(), "secret")
	require.NoError(t, os.WriteFile(file, []byte(" \t\n"), 0o600))

	for _, from := range []string{"env: BLANK", "file: '" + file + "'"} {
		_, err := new(memPeer).parse("sources: {a: {mem: {token: {" + from + "}}}}")
		require.ErrorContains(t, err, "sources.a.mem.token: ", from)
		require.ErrorContains(t, err, "white space", from)
	}
}

func FuzzParse(f *testing.F) {
	for config := range invalidConfigs() {
		f.Add(config)
	}
	f.Add("sources: &s {a: *s}")
	f.Add(`routers: {a: {routes: [{to: [], topic: !!binary /w==}]}}`)
	f.Fuzz(func(t *testing.T, config string) {
		if strings.Contains(config, "/dev/") || strings.Contains(config, "/proc/") {
			t.Skip("reading a device could block")
		}
		_, _ = new(memPeer).parse(config) // must not panic
	})
}

func TestConfig_FormattingHidesASecret(t *testing.T) {
	s := Secret{func() string { return testSecret }}
	require.NotContains(t, fmt.Sprintf("%v %+v %#v", s, s, s), testSecret)
}

func TestConfig_Reload(t *testing.T) {
	withRelay(t, `destinations: {out: {mem: {}, transform: b"old"}}`, func(t *testing.T, r *testReplica) {
		err := r.Reload(t.Context(), r.mustParse(`destinations: {new: {mem: {}, queue-settings: {lease: 1ms}}}`))
		require.ErrorContains(t, err, `destinations.new.queue-settings: cannot prepare queue "new"`)
		r.add("out", withPayloads("a")...)
		require.Equal(t, []string{"old"}, r.bodies())

		require.NoError(t, r.Reload(t.Context(), r.mustParse(`destinations: {out: {mem: {}}}`)))
		r.add("out", withPayloads("b")...)
		require.Equal(t, []string{"old", "b"}, r.bodies())
		require.Equal(t, 2, r.metric("outbox_messages_total", "out", "sent"))
		require.Equal(t, 1, r.closed)
	})
}

func TestConfig_QueueSettingsLimitGroups(t *testing.T) {
	const config = `destinations: {out: {mem: {}, queue-settings: {max-in-flight-per-group: 2, max-claims-per-second-per-group: 0.5}}}`
	withRelay(t, config, func(t *testing.T, r *testReplica) {
		require.Equal(t, storage.GroupLimit{MaxInFlight: 2, MaxClaimsPerSecond: 0.5}, r.settings("out").PerGroup)
	})
}
