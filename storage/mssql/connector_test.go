package mssql

import (
	"context"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/microsoft/go-mssqldb/msdsn"
	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage/mssql/internal/faketds"
	"github.com/queuebox/queuebox/test/testutil/need"
)

// silentPrimary returns a URL with two hosts: a primary that never answers a login, and a working
// failover partner.
func silentPrimary(t *testing.T) string {
	t.Helper()
	primary := faketds.Start(t, always(faketds.Response{Hold: make(chan struct{})}))
	partner, err := url.Parse(faketds.Start(t, nil).URL())
	require.NoError(t, err)
	return primary.URL() + "&failoverpartner=127.0.0.1&failoverport=" + partner.Port()
}

func TestFailoverPartner_HasItsOwnTimeout(t *testing.T) {
	need.Slow(t, "waits for the login timeout")
	t.Parallel()
	target, err := parseURL(silentPrimary(t))
	require.NoError(t, err)
	db := target.pool("")
	defer func() { require.NoError(t, db.Close()) }()
	require.NoError(t, db.PingContext(t.Context()))
}

// A request's deadline usually passes before the login timeout. Even then, later connections must
// try the failover partner first.
func TestFailoverPartner_IsTriedFirstAfterTimeout(t *testing.T) {
	target, err := parseURL(silentPrimary(t) + "&dial+timeout=3600")
	require.NoError(t, err)
	db := target.pool("")
	defer func() { require.NoError(t, db.Close()) }()
	db.SetMaxIdleConns(0)
	// A deadline can pass before the pool calls the connector, so call the connector directly.
	short, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond)
	defer cancel()
	_, err = (&connector{target: target}).Connect(short)
	// If the deadline passes during the dial, the socket can report it before the context does.
	require.True(t, errors.Is(err, context.DeadlineExceeded) || errors.Is(err, os.ErrDeadlineExceeded), "got %v", err)
	long, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	for range 2 {
		require.NoError(t, db.PingContext(long))
	}
}

// The driver fetches a token from the host's identity endpoint and sends it to the database.
func TestEntraID_ManagedIdentity(t *testing.T) {
	identity := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		_, _ = io.WriteString(w, `{"access_token": "the-token", "expires_in": 3600, "token_type": "Bearer"}`)
	}))
	defer identity.Close()
	t.Setenv("IDENTITY_ENDPOINT", identity.URL)
	t.Setenv("IDENTITY_HEADER", "test")
	s := faketds.Start(t, withStartupChecks(func(r faketds.Request) faketds.Response {
		if r.Kind == faketds.Login {
			return faketds.Response{TokenResource: "https://database.invalid"}
		}
		return faketds.Response{}
	}))
	raw := strings.Replace(s.URL(), "someone:secret@", "", 1) + "&fedauth=ActiveDirectoryManagedIdentity&dial+timeout=60"
	store, err := Open(t.Context(), Config{URL: raw})
	require.NoError(t, err)
	require.NoError(t, store.Close())
	require.Equal(t, faketds.Request{Conn: 1, Kind: faketds.Token, Text: "the-token"}, s.Requests()[0])
}

func TestEntraID_VerifiesCertificateByDefault(t *testing.T) {
	target, err := parseURL("sqlserver://db?database=q&fedauth=ActiveDirectoryDefault")
	require.NoError(t, err)
	require.EqualValues(t, msdsn.EncryptionRequired, target.config.Encryption)
	require.False(t, target.config.TLSConfig.InsecureSkipVerify)
}

func TestConnector_ConnectsWithTheCurrentCredentials(t *testing.T) {
	var user, current atomic.Value
	s := faketds.Start(t, withStartupChecks(func(r faketds.Request) faketds.Response {
		if r.Kind == faketds.Login {
			user.Store(r.User)
		}
		return faketds.Response{}
	}))
	current.Store(s.URL())
	store, err := Open(t.Context(), Config{URL: s.URL(), CurrentURL: func() string { return current.Load().(string) }})
	require.NoError(t, err)
	defer func() { require.NoError(t, store.Close()) }()
	require.Equal(t, "someone", user.Load())

	current.Store(strings.Replace(s.URL(), "someone:secret@", "next:another@", 1))
	s.Disconnect()
	require.NoError(t, store.Ready(t.Context()))
	require.Equal(t, "next", user.Load())
}
