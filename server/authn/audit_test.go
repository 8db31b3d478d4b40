package authn_test

import (
	"crypto/sha256"
	"fmt"
	"log/slog"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/authn"
	"github.com/queuebox/queuebox/test/testutil/testcert"
)

func TestAudit_EachCredentialHasAnID(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFiles(t)
		tokens := []string{f.token("mailer", time.Time{}), f.token("mailer", time.Time{})}
		r := f.run()
		for _, token := range tokens {
			require.Equal(t, "token:"+authn.TokenID(token), r.accepts(token).Credential)
			leaf := f.ca.Issue(t, "mailer.example.com").Leaf
			require.Equal(t, fmt.Sprintf("certificate:%.6x", sha256.Sum256(leaf.Raw)), r.accepts("", leaf).Credential)
		}
	})
}

func TestAudit_ReloadAuditsWhatChanged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) { // the date is 2000-01-01
		f := newFiles(t)
		old := f.token("mailer", time.Time{})
		f.OIDCTransport = http.NewFileTransport(http.Dir(t.TempDir()))
		a, err := authn.New(f.Config, slog.New(slog.DiscardHandler), prometheus.NewRegistry())
		require.NoError(t, err)
		records := make(chan string, 100)
		a.Audit = func(params ...any) { records <- fmt.Sprint(any(params)) }
		go a.Run(t.Context())
		reload := func() (got []string) {
			for advance(2 * time.Second); len(records) > 0; {
				got = append(got, <-records)
			}
			return got
		}

		next := f.token("ops", time.Now().Add(time.Hour))
		f.revoke(old)
		require.Equal(t, []string{
			"[principal mailer removed token:" + authn.TokenID(old) + "]",
			"[principal ops added token:" + authn.TokenID(next) + " until 2000-01-01T01:00:00Z]",
		}, reload())

		f.write(f.AuthFile, strings.NewReplacer("worker:mail", "admin:mail", "Mailer.example", "eve.example").Replace(f.authText())+"  eve: {grants: ['admin:*']}\n")
		require.Equal(t, []string{
			"[principal eve added grant admin:*]",
			"[principal eve added principal]",
			`[principal mailer added certificate DNS name "eve.example.com"]`,
			"[principal mailer added grant admin:mail]",
			`[principal mailer removed certificate DNS name "mailer.example.com"]`,
			"[principal mailer removed grant worker:mail]",
		}, reload())

		f.write(f.AuthFile, strings.Replace(f.authText(), "streams: 70", "streams: 71", 1))
		require.Regexp(t, `mailer added limits .*Streams:71.*mailer removed limits .*Streams:70`, reload())

		f.write(f.AuthFile, f.authText()+"issuers: {corp: {url: 'https://127.0.0.1:1', audiences: [q]}}\n")
		require.Equal(t, []string{"[added issuer corp at https://127.0.0.1:1 for [q]]"}, reload())

		f.write(f.AuthFile, f.authText()+"# a comment\n")
		require.Empty(t, reload())
		f.write(f.AuthFile, "principals: {eve: {grants: ['root:*']}}")
		require.Empty(t, reload(), "an unusable file changes nothing")

		ca := testcert.NewCA(t)
		f.write(f.ClientCAFile, string(f.ca.CertPEM)+string(ca.CertPEM))
		require.Equal(t, []string{fmt.Sprintf("[added client CA %x (%s)]", sha256.Sum256(ca.Leaf.Raw), ca.Leaf.Subject)}, reload())
	})
}
