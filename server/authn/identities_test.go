package authn_test

import (
	"fmt"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/server/authn"
	"github.com/queuebox/queuebox/test/testutil/testcert"
)

func TestIdentities_FollowTheAuthFile(t *testing.T) {
	const file = `
issuers:
  a: {url: 'https://a', audiences: [queuebox]}
principals:
  app: {grants: ['producer:q'], certificates: [app.example.com], subjects: {a: [alice]}}
  team: {grants: ['admin:*'], groups: {a: [sre]}}
  staff: {grants: ['observer:*'], groups: {a: [all]}}
`
	const everyone = "[token certificate subject group session]"
	for name, c := range map[string]struct{ old, replacement, producers string }{
		"no change":             {"", "", everyone},
		"broken file":           {"principals:", "principals: [", everyone},
		"another grant":         {"producer:q", "admin:q*", everyone},
		"another queue":         {"producer:q", "producer:other", "[group session]"},
		"renamed principal":     {"app: ", "other: ", "[certificate subject group session]"},
		"removed name":          {"app.example.com", "", "[token subject group session]"},
		"removed subject":       {"[alice]", "[carol]", "[token certificate group session]"},
		"removed group":         {"[sre]", "[]", "[token certificate subject]"},
		"group's role":          {"admin:*", "operator:*", "[token certificate subject]"},
		"group not listed then": {"[sre]", "[unlisted]", "[token certificate subject]"},
		"subject for group":     {"groups: {a: [sre]}", "subjects: {a: [bob]}", everyone},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f, i := newFiles(t), newIssuer(t, "a")
				f.OIDCTransport = hosts{"a": i}
				f.write(f.AuthFile, file)
				expires := time.Now().Add(time.Minute)
				token := f.token("app", expires)
				r := f.run()
				subject := i.sign(claims{"exp": expires.Unix()})
				member := i.sign(claims{"sub": "bob", "exp": expires.Unix(), "groups": []string{"all", "sre", "unlisted"}})
				reference, err := r.Reference(t.Context(), member)
				require.NoError(t, err)
				session, err := r.Resolve(reference)
				require.NoError(t, err)
				callers := []*auth.Principal{
					r.accepts(token), r.accepts("", f.ca.IssueUntil(t, expires, "app.example.com").Leaf), r.accepts(subject), r.accepts(member), session,
				}

				// Every credential ends: the token is revoked, the CA replaced, and the JWTs expire.
				f.write(f.AuthFile, file)
				f.write(f.ClientCAFile, string(testcert.NewCA(t).CertPEM))
				advance(2 * time.Minute)
				f.replace(c.old, c.replacement)
				advance(2 * time.Second)
				var producers []string
				for n, kind := range []string{"token", "certificate", "subject", "group", "session"} {
					require.True(t, callers[n].Ended(time.Now()), kind)
					if r.Lookup(callers[n].Identities).Allows(auth.Producer, "q") {
						producers = append(producers, kind)
					}
				}
				require.Equal(t, c.producers, fmt.Sprint(producers))
			})
		})
	}
}

func TestIdentities_LookupWithoutAnAuthFile(t *testing.T) {
	a, err := authn.New(authn.Config{}, slog.New(slog.DiscardHandler), prometheus.NewRegistry())
	require.NoError(t, err)
	require.Nil(t, a.Lookup([]auth.Identity{{Kind: "principal", Value: "app"}}))
}
