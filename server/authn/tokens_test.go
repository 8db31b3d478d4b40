//go:build unix

package authn_test

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/server/authn"
)

func TestTokens_ConcurrentTokenCreationLosesNothing(t *testing.T) {
	path := filepath.Join(t.TempDir(), "auth.yaml")
	created := make([]string, 16)
	var group errgroup.Group
	for i := range created {
		group.Go(func() error {
			secret, err := authn.CreateToken(path, "123", []auth.Grant{{Role: auth.Worker, Pattern: "*"}}, time.Time{})
			created[i] = authn.TokenID(secret)
			return err
		})
	}
	require.NoError(t, group.Wait())
	tokens, err := authn.ListTokens(path)
	require.NoError(t, err)
	var listed []string
	for _, token := range tokens {
		listed = append(listed, token.ID)
	}
	require.ElementsMatch(t, created, listed)
	info, err := os.Stat(path)
	require.NoError(t, err)
	require.Equal(t, os.FileMode(0o600), info.Mode())
}

func TestTokens_EditsPreserveTheFile(t *testing.T) {
	f := newFiles(t)
	original := "# Production\n" + principals + "    # Rotate monthly.\n    tokens: [] # on call\n"
	f.write(f.AuthFile, original)
	target, owner := f.AuthFile, os.Getuid()
	if owner == 0 {
		owner = 1234
	}
	require.NoError(t, os.Chown(target, owner, -1))
	require.NoError(t, os.Chmod(target, 0o640))
	f.AuthFile += ".link"
	require.NoError(t, os.Symlink(target, f.AuthFile))

	secret := f.token("ops", time.Time{})
	f.AuthFile = target
	require.Contains(t, f.authText(), authn.TokenID(secret))
	require.NotContains(t, f.authText(), strings.TrimPrefix(secret, authn.TokenPrefix))
	f.revoke(authn.TokenID(secret))
	require.Equal(t, original, f.authText())
	info, err := os.Stat(target)
	require.NoError(t, err)
	require.Equal(t, os.FileMode(0o640), info.Mode())
	require.EqualValues(t, owner, info.Sys().(*syscall.Stat_t).Uid)
}

func TestTokens_FailedEditsChangeNothing(t *testing.T) {
	f := newFiles(t)
	text := principals + "  a: &shared {grants: []}\n  b: *shared\n"
	f.write(f.AuthFile, text)
	_, err := authn.CreateToken(f.AuthFile, "ops", []auth.Grant{{Role: auth.Observer, Pattern: "*"}}, time.Time{})
	require.ErrorContains(t, err, "already has the grants [admin:*]")
	_, err = authn.CreateToken(f.AuthFile, "new", nil, time.Time{})
	require.ErrorContains(t, err, "needs a grant")
	_, err = authn.RevokeTokens(f.AuthFile, "")
	require.ErrorContains(t, err, "no token has")
	_, err = authn.CreateToken(f.AuthFile, "b", nil, time.Time{})
	require.ErrorContains(t, err, "YAML alias")

	lock := f.AuthFile + ".lock"
	f.write(lock, "")
	require.NoError(t, os.Chtimes(lock, time.Time{}, time.Now().Add(-time.Hour)))
	_, err = authn.CreateToken(f.AuthFile, "ops", nil, time.Time{})
	require.ErrorContains(t, err, "is locked")
	require.Equal(t, text, f.authText())
}
