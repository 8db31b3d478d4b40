package ops

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server"
	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/server/authn"
)

func TestWhoami_Command(t *testing.T) {
	require.Regexp(t, `^principal +none; .*\ngrants +admin:\*\nlimits +none\n$`, serve(t).ok("whoami"))

	authFile, tokenFile := filepath.Join(t.TempDir(), "auth.yaml"), filepath.Join(t.TempDir(), "token")
	token, err := authn.CreateToken(authFile, "ann", []auth.Grant{{Role: auth.Operator, Pattern: "a.*"}}, time.Date(2100, 1, 1, 0, 0, 0, 0, time.UTC))
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(tokenFile, []byte(token), 0o600))
	b := serve(t, func(c *server.Config) {
		c.Security.AuthFile, c.PrincipalLimits = authFile, auth.Limits{Rate: 2.5, Streams: 4000, Queues: 5, Messages: 6}
	})
	require.Regexp(t, `^principal +ann\ncredential +token:`+authn.TokenID(token)+`\nexpires +2100-01-01T.*\ngrants +operator:a\.\*\n`+
		`limits +2.5 calls per second, 4,000 streams, 5 queues, 6 messages\n$`, b.ok("whoami", "--token-file", tokenFile))
	require.Equal(t, "ann", b.objects("whoami", "--token-file", tokenFile)[0]["principal"])
}

func TestWhoami_SearchSaysWhenItLeavesOutPayloads(t *testing.T) {
	authFile := filepath.Join(t.TempDir(), "auth.yaml")
	grants := []auth.Grant{{Role: auth.Admin, Pattern: "mine"}, {Role: auth.Operator, Pattern: "*"}, {Role: auth.Producer, Pattern: "*"}}
	token, err := authn.CreateToken(authFile, "ann", grants, time.Time{})
	require.NoError(t, err)
	b := serve(t, func(c *server.Config) { c.Security.AuthFile = authFile })
	for queue, mayRead := range map[string]bool{"mine": true, "theirs": false} {
		b.ok("enqueue", queue, "--payload=confidential", "--token", token)
		got := b.run("messages", "list", queue, "--search=confidential", "--token", token)
		require.NoError(t, got.err)
		require.Equal(t, mayRead, strings.Contains(got.stdout, " ready "), got.stdout)
		require.Equal(t, !mayRead, strings.Contains(got.stderr, "--search leaves out payloads"), got.stderr)
		require.Equal(t, mayRead, strings.Contains(b.ok("messages", "list", queue, "--token", token), "confidential"))
	}
}
