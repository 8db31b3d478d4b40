package main

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/test/testutil/testcert"
)

func TestDoctor_OmitsCredentials(t *testing.T) {
	for _, address := range []string{"postgres://u:hunter2@127.0.0.1:1/q", "mysql://u:hunter2@127.0.0.1:1/q", "sqlserver://u:hunter2@127.0.0.1:1?database=q"} {
		var out bytes.Buffer
		require.Equal(t, exitFailure, run([]string{"doctor", "--storage=" + address}, nil, &out, &out))
		require.Regexp(t, `(?s)^fault +connection .*remedy: .*skipped +schema .*found 1 fault`, out.String())
		require.NotContains(t, out.String(), "hunter2")
	}
}

func TestDoctor_AcceptsUnsafeDurabilityOnRequest(t *testing.T) {
	environ := []string{"QUEUEBOX_STORAGE=sqlite://" + filepath.Join(t.TempDir(), "q.db") + "?synchronous=OFF"}
	var out bytes.Buffer
	require.Zero(t, run([]string{"migrate"}, environ, &out, &out))
	require.Equal(t, exitFailure, run([]string{"doctor"}, environ, &out, &out))
	require.Zero(t, run([]string{"doctor", "--allow-unsafe-durability"}, environ, &out, &out))
	require.Regexp(t, `warning +durability`, out.String())
}

func TestDoctor_SuggestsMigrateForANewDatabase(t *testing.T) {
	var out bytes.Buffer
	require.Equal(t, exitFailure, run([]string{"doctor", "--storage=sqlite://" + filepath.Join(t.TempDir(), "q.db")}, nil, &out, &out))
	assert.Contains(t, out.String(), "queuebox-server migrate")
	assert.Equal(t, 1, strings.Count(out.String(), "run doctor again"), "the skipped checks share one remedy")
}

// Rules: A12
func TestDoctor_WarnsAboutReadableFiles(t *testing.T) {
	t.Chdir(t.TempDir())
	writeConfig(t, "url", "sqlite://q.db")
	cert := testcert.NewCA(t)
	writeConfig(t, "cert.pem", string(cert.CertPEM))
	writeConfig(t, "key.pem", string(cert.KeyPEM))
	writeConfig(t, "bearer", "secret")
	require.NoError(t, os.Mkdir("auth", 0o700))
	writeConfig(t, "auth/token", "secret")
	writeConfig(t, "auth/client", "secret")
	writeConfig(t, "auth/auth.yaml", `{principals: {}, issuers: {i: {url: "https://i", token-file: token,
  console: {url: "https://c", client-id: c, client-secret-file: client}}}}`)
	writeConfig(t, "config.yaml", `{storage-file: url, tls-cert: cert.pem, tls-key: key.pem, auth-file: auth/auth.yaml,
  destinations: {d: {http: {url: "https://h/", proxy: "http://u:hunter2@p", auth: {bearer: {file: bearer}}}}}}`)
	command := func(name string) string {
		code, output := runCommand(nil, name, "--config=config.yaml")
		require.Zero(t, code, output)
		return output
	}
	command("migrate")
	require.Regexp(t, `ok +files`, command("doctor"))
	for _, file := range []string{"q.db", "url", "key.pem", "bearer", "config.yaml", "auth/token", "auth/client"} {
		require.NoError(t, os.Chmod(file, 0o644))
		require.Regexp(t, `warning +files +`+file+` has mode 0644.*\n.*chmod o= `+file, command("doctor"))
	}
}

func TestDoctor_ReportsSecurityFilesThatServeCannotLoad(t *testing.T) {
	t.Chdir(t.TempDir())
	const database = "--storage=sqlite://q.db"
	code, output := runCommand(nil, "migrate", database)
	require.Zero(t, code, output)
	expired := testcert.NewCA(t).IssueUntil(t, time.Now().Add(-time.Minute))
	for want, flags := range map[string][]string{
		"the certificate expired at": {"--tls-cert", expired.CertFile, "--tls-key", expired.KeyFile},
		"requires --tls-key":         {"--tls-cert", expired.CertFile},
		"auth file: open":            {"--auth-file=absent.yaml"},
	} {
		code, output := runCommand(nil, append([]string{"doctor", database}, flags...)...)
		require.Equal(t, 1, code, output)
		require.Regexp(t, `fault +security .*`+want, output)
	}
}
