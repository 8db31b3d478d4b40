package queuebox

import (
	"context"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

func TestTokenFile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		path := filepath.Join(t.TempDir(), "token")
		source := TokenFile(path)
		_, err := source(t.Context())
		require.ErrorIs(t, err, os.ErrNotExist)
		for _, step := range []struct{ contents, want string }{{"a\n", "a"}, {"", "a"}, {"b", "b"}} {
			require.NoError(t, os.WriteFile(path, []byte(step.contents), 0o600))
			token, err := source(t.Context())
			require.NoError(t, err)
			require.Equal(t, step.want, token)
			time.Sleep(time.Second)
		}
	})
}

func TestDial_RejectsUnusableCredentials(t *testing.T) {
	plaintext := WithDialOptions(grpc.WithTransportCredentials(insecure.NewCredentials()))
	for want, options := range map[string][]Option{
		"contains no PEM certificate":      {WithCAFile("go.mod")},
		"client certificate: open":         {WithClientCertificate("missing", "missing")},
		"require transport level security": {WithToken(StaticToken("secret")), plaintext},
	} {
		_, err := Dial("queuebox.example.com:7420", options...)
		require.ErrorContains(t, err, want)
	}
}

// Rules: A3
func TestCredentials_WorkerRetriesARejectedCredentialForALimitedTime(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		var valid atomic.Bool
		rejection := failure(t, codes.Unauthenticated, ReasonUnauthenticated, nil)
		// An accepted call ends after 10 seconds, as if its token had expired.
		f.onClaim = func(context.Context, int, *queueboxv1.ClaimRequest) (*queueboxv1.ClaimResponse, error) {
			if valid.Load() {
				time.Sleep(10 * time.Second)
			}
			return nil, rejection
		}
		w := runWorker(t, c, WorkerConfig{}, func(context.Context, *Handle) error { return nil })
		defer w.stop()
		for range 3 {
			time.Sleep(20 * time.Second)
			valid.Store(true)
			time.Sleep(time.Minute)
			valid.Store(false)
		}
		require.Empty(t, w.ended)
		time.Sleep(time.Minute)
		require.Len(t, w.ended, 1)
		require.ErrorIs(t, <-w.ended, ErrUnauthenticated)
	})
}

// Rules: A3
func TestCredentials_SettlementWaitsForANewCredential(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		renewed := time.Now().Add(45 * time.Second)
		f.onSettle = func(context.Context, int, string) (bool, error) {
			if time.Now().Before(renewed) {
				return false, failure(t, codes.Unauthenticated, ReasonUnauthenticated, nil)
			}
			return true, nil
		}
		f.setLease(time.Hour)
		f.put(1)
		h := claimN(t, c, 1)[0]
		_, err := h.Complete(t.Context())
		require.ErrorIs(t, err, ErrUnauthenticated)
		require.NotErrorIs(t, err, ErrOutcomeUnknown)
		_, err = h.Complete(t.Context())
		require.NoError(t, err)
	})
}
