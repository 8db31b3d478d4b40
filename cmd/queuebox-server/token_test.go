package main

import (
	"io"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/alecthomas/kong"
	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/cmd/queuebox-server/ops"
	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/server/authn"
)

func TestTokenCommands(t *testing.T) {
	synctest.Test(t, func(t *testing.T) { // the date is 2000-01-01
		environ := []string{"QUEUEBOX_AUTH_FILE=" + filepath.Join(t.TempDir(), "auth.yaml")}
		token := func(code int, args string) string {
			var stdout, stderr strings.Builder
			require.Equal(t, code, run(strings.Fields("token "+args), environ, &stdout, &stderr), "%s: %s", args, &stderr)
			require.NotContains(t, stderr.String(), authn.TokenPrefix)
			return stdout.String()
		}
		secret := token(0, "create mailer --grant worker:a,b --grant producer:* --expires 30d")
		require.Regexp(t, `^qbx_[0-9a-f]{64}\n$`, secret)
		id := authn.TokenID(strings.TrimSpace(secret))
		for _, flag := range []string{"--expires=0s", "--grant=root:*", "--grant=worker:a,producer:a", "--auth-file="} {
			require.Empty(t, token(exitUsage, "create mailer "+flag))
		}
		require.JSONEq(t, `{"id":"`+id+`","principal":"mailer","grants":["worker:a,b","producer:*"],"expires":"2000-01-31T00:00:00Z"}`, token(0, "list -o json"))
		require.Contains(t, token(0, "list"), id)
		require.Contains(t, token(0, "revoke mailer"), id)
		require.NotContains(t, token(0, "list"), id)
		token(exitFailure, "revoke "+secret)
	})
}

func TestToken_ListPrintsOneLinePerToken(t *testing.T) {
	path := filepath.Join(t.TempDir(), "auth.yaml")
	secret, err := authn.CreateToken(path, "mailer", []auth.Grant{{Role: auth.Worker, Pattern: "a\tb\nc"}}, time.Time{})
	require.NoError(t, err)
	var stdout strings.Builder
	require.Zero(t, run([]string{"token", "list", "--auth-file", path}, nil, &stdout, io.Discard))
	_, rows, _ := strings.Cut(stdout.String(), "\n")
	require.Equal(t, authn.TokenID(secret)+`  mailer     never    worker:a\tb\nc`+"\n", rows)
}

func TestToken_IsRevokedWithoutItsSecretAsAnArgument(t *testing.T) {
	path := filepath.Join(t.TempDir(), "auth.yaml")
	create := func() string {
		secret, err := authn.CreateToken(path, "mailer", []auth.Grant{{Role: auth.Worker, Pattern: "*"}}, time.Time{})
		require.NoError(t, err)
		return secret
	}
	revoke := func(target, stdin string) error {
		c := tokenRevokeCmd{Target: target}
		c.AuthFile = path
		return c.Run(&app{stdout: io.Discard}, &ops.Env{Stdin: strings.NewReader(stdin)})
	}
	byID, piped, kept := create(), create(), create()
	require.NoError(t, revoke(authn.TokenID(byID), ""))
	require.NoError(t, revoke("-", piped+"\n"))
	require.ErrorContains(t, revoke("-", "\n"), "standard input has no token")
	err := revoke("-", "another-secret")
	require.Error(t, err)
	require.NotContains(t, err.Error(), "another-secret")
	left, err := authn.ListTokens(path)
	require.NoError(t, err)
	require.Len(t, left, 1)
	require.Equal(t, authn.TokenID(kept), left[0].ID)
}

func TestToken_SecurityOptionsReachTheServer(t *testing.T) {
	var c serveCmd
	_, err := kong.Must(&c).Parse(strings.Fields("--tls-cert=c --tls-key=k --tls-client-ca=ca --auth-file=a" +
		" --behind-tls-proxy --insecure"))
	require.NoError(t, err)
	require.Equal(t, authn.Config{
		CertFile: "c", KeyFile: "k", ClientCAFile: "ca", AuthFile: "a",
		BehindTLSProxy: true, Insecure: true,
	}, c.security())
	b := banner{security: c.security()}
	require.Equal(t, "TLS, authentication required", b.securityText())
	require.Contains(t, b.example(), `-cacert c -H "authorization: Bearer $QUEUEBOX_TOKEN"`)
}
