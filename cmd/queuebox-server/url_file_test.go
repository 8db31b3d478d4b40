package main

import (
	"context"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/alecthomas/kong"
	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/internal/config"
)

const (
	firstURL  = "postgres://app:first-password@db/q"
	secondURL = "postgres://app:second-password@db/q"
)

// openURLFile returns the storage file of a server whose QUEUEBOX_STORAGE_FILE holds firstURL.
func openURLFile(t *testing.T, args ...string) (*urlFile, *lockedBuffer) {
	t.Helper()
	path := writeConfig(t, filepath.Join(t.TempDir(), "url"), firstURL+"\n")
	loader := config.NewLoader([]string{"QUEUEBOX_STORAGE_FILE=" + path})
	var o config.Options
	_, err := kong.Must(&o, kong.Resolvers(loader), config.Durations()).Parse(args)
	require.NoError(t, err)
	require.NoError(t, loader.Finish(&o.StorageOptions, &o.ConnectionOptions))
	log := &lockedBuffer{}
	return newURLFile(loader, "storage", o.Storage, slog.New(slog.NewTextHandler(log, nil))), log
}

func TestURLFile_StorageFileKeepsItsLastUsableContents(t *testing.T) {
	f, log := openURLFile(t)
	current := f.source()
	for _, unusable := range []string{"", "postgres://app:third-pass", "postgres://app:third-password@other/q"} {
		writeConfig(t, f.path, secondURL)
		require.Equal(t, secondURL, current())
		writeConfig(t, f.path, unusable)
		require.Equal(t, secondURL, current())
		require.Equal(t, secondURL, current())
	}
	require.NoError(t, os.Remove(f.path))
	require.Equal(t, secondURL, current())

	require.Equal(t, 4, strings.Count(log.String(), "reload failed"), "each mistake is logged once: %s", log)
	require.Contains(t, log.String(), "restart the server")
	require.NotContains(t, log.String(), "-pass")
	require.Equal(t, "*** ***", f.secrets.Text("second-password third-password"))
}

func TestURLFile_OverriddenStorageFileIsNotRead(t *testing.T) {
	f, _ := openURLFile(t, "--storage="+secondURL)
	require.Nil(t, f.source())
}

func TestURLFile_UnusableStorageFileIsReportedWithoutAConnection(t *testing.T) {
	f, _ := openURLFile(t)
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		reports := make(chan bool)
		writeConfig(t, f.path, "")
		go f.watch(ctx, func(_ string, failed bool) { reports <- failed })
		require.True(t, <-reports)
		writeConfig(t, f.path, secondURL)
		require.False(t, <-reports)
	})
}
