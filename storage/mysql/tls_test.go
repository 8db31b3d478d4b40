package mysql_test

import (
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/mysql"
	"github.com/queuebox/queuebox/test/testutil/dbserver"
	"github.com/queuebox/queuebox/test/testutil/testcert"
)

func TestEncryptedConnections(t *testing.T) {
	t.Parallel()
	p := dbserver.StartMariaDB(t, dbserver.Options{})
	ca, otherCA := testcert.NewCA(t), testcert.NewCA(t)
	cert := ca.Issue(t, "database.example")
	for setting, contents := range map[string][]byte{"ssl_cert": cert.CertPEM, "ssl_key": cert.KeyPEM} {
		// Make the file world-readable, because the database server may run as another user.
		p.Settings[setting] = filepath.Join(p.Dir, setting+".pem")
		require.NoError(t, os.WriteFile(p.Settings[setting], contents, 0o644))
	}
	p.Settings["plugin-load-add"] = "auth_pam_v1"
	p.Settings["pam-use-cleartext-plugin"] = "on"
	p.Restart()
	p.Exec("CREATE USER token@'127.0.0.1' IDENTIFIED VIA pam")
	_, _, err := mysql.Migrate(t.Context(), mysql.Config{URL: p.URL("queuebox")})
	require.NoError(t, err)
	p.Exec("SET GLOBAL require_secure_transport = ON")
	with := func(parameters ...string) string {
		u, err := url.Parse(p.URL("queuebox"))
		require.NoError(t, err)
		q := url.Values{}
		for i := 0; i < len(parameters); i += 2 {
			q.Set(parameters[i], parameters[i+1])
		}
		u.RawQuery = q.Encode()
		return u.String()
	}
	// Like an IAM login, the PAM account asks for its password in clear text. PAM then denies the
	// login, which shows that the password was sent.
	for target, advice := range map[string]string{
		with():                     "set tls=true",
		with("tls", "skip-verify"): "set tls=true",
		with("ca", ca.CertFile, "server-name", "database.example"): "check the user and password",
	} {
		_, err := mysql.Open(t.Context(), mysql.Config{URL: strings.Replace(target, "root@", "token:secret@", 1)})
		require.ErrorContains(t, err, advice)
	}
	for _, good := range []string{
		with(), // the default prefers TLS
		with("tls", "skip-verify"),
		with("ca", ca.CertFile, "server-name", "database.example"),
		with("tls", "true", "ca", ca.CertFile, "server-name", "database.example"),
	} {
		open(t, mysql.Config{URL: good})
	}
	for bad, want := range map[string]string{
		with("tls", "false"):    "Access denied",
		with("ca", ca.CertFile): "cannot verify the database's certificate", // host name mismatch
		with("ca", otherCA.CertFile, "server-name", "database.example"): "cannot verify the database's certificate",
		with("tls", "true"): "cannot verify the database's certificate",
	} {
		_, err := mysql.Open(t.Context(), mysql.Config{URL: bad})
		require.ErrorContains(t, err, want, bad)
	}
	_, err = mysql.Open(t.Context(), mysql.Config{URL: with("tls", "true")})
	require.ErrorIs(t, err, storage.ErrUnavailable)
}
