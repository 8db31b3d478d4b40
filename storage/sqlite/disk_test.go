package sqlite

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/storagetest"
	"github.com/queuebox/queuebox/test/testutil/need"
)

const smallVolume = 12 * mib

// smallDisk is a store with one queue on a volume of smallVolume bytes.
type smallDisk struct {
	*Store
	queue int64
}

// simulatedVolume reports the free space of a small volume, but does not enforce its size.
func simulatedVolume(t *testing.T) Config {
	t.Helper()
	return Config{Path: filepath.Join(t.TempDir(), "q.db"), volumeSpace: func(dir string) (free, total int64, err error) {
		files, err := os.ReadDir(dir)
		free = smallVolume
		for _, f := range files {
			free -= fileSize(filepath.Join(dir, f.Name()))
		}
		return free, smallVolume, err
	}}
}

// mountedVolume mounts a small tmpfs. Many CI containers forbid that, so it skips the test even if
// all components are required.
func mountedVolume(t *testing.T) Config {
	t.Helper()
	need.Slow(t, "fills a file system")
	dir := t.TempDir()
	if exec.CommandContext(t.Context(), "mount", "-t", "tmpfs", "-o", fmt.Sprint("size=", smallVolume), "tmpfs", dir).Run() != nil {
		t.Skip("needs permission to mount a tmpfs")
	}
	t.Cleanup(func() { require.NoError(t, exec.Command("umount", "-l", dir).Run()) })
	return Config{Path: filepath.Join(dir, "q.db")}
}

func openSmallDisk(t *testing.T, cfg Config) *smallDisk {
	t.Helper()
	cfg.Synchronous, cfg.AllowUnsafeDurability = "OFF", true
	s, err := Open(t.Context(), cfg)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, s.Close()) })
	q, err := s.GetQueue(t.Context(), "q")
	if err != nil {
		q, err = s.CreateQueue(t.Context(), "q", storage.QueueSettings{CompletedRetention: time.Hour}, 0)
	}
	require.NoError(t, err)
	return &smallDisk{s, q.ID}
}

func (d *smallDisk) enqueue(t *testing.T, n, size int) error {
	t.Helper()
	_, err := d.Enqueue(t.Context(), storage.EnqueueParams{
		Messages: slices.Repeat([]storage.NewMessage{{QueueID: d.queue, Payload: make([]byte, size)}}, n),
	})
	return err
}

// work claims and completes up to n messages and returns their number.
func (d *smallDisk) work(t *testing.T, n int, result []byte) (int, error) {
	t.Helper()
	res, err := d.Claim(t.Context(), storage.ClaimParams{
		QueueID: d.queue, Calls: []storage.ClaimCall{{Max: n, Lease: time.Hour, WorkerID: fmt.Sprintf("%0100d", 1)}},
	})
	if err != nil {
		return 0, err
	}
	items := make([]storage.Settlement, 0, n)
	for _, c := range res.Calls[0].Messages {
		items = append(items, storage.Settlement{Ref: c.Message.Ref, Token: c.Token, Action: storage.ActionComplete, Result: result})
	}
	_, err = d.Settle(t.Context(), storage.SettleParams{Items: items})
	return len(items), err
}

// purge deletes all messages in the given state and returns their number.
func (d *smallDisk) purge(t *testing.T, state storage.State) (n int) {
	t.Helper()
	f := storage.ListMessagesParams{QueueID: d.queue, States: []storage.State{state}}
	for {
		sum, err := storagetest.PurgeMatching(t.Context(), d, f)
		require.NoError(t, err)
		n += sum.Count
		if sum.Left == 0 {
			return n
		}
	}
}

// requireShrinks runs Maintain until the file is small. One run stops after vacuumTime.
func (d *smallDisk) requireShrinks(t *testing.T) {
	t.Helper()
	for runs := 0; d.cfg.volume().file > 2*mib; runs++ {
		require.Less(t, runs, 100, "the file did not shrink")
		require.NoError(t, d.Maintain(t.Context()))
	}
}

func (d *smallDisk) finding(t *testing.T) storage.Finding {
	t.Helper()
	found, err := Diagnose(t.Context(), d.cfg)
	require.NoError(t, err)
	return found[slices.IndexFunc(found, func(f storage.Finding) bool { return f.Check == "disk" })]
}

func TestDisk_EnqueueLeavesRoomForBacklog(t *testing.T) {
	for name, c := range map[string]struct {
		volume      func(*testing.T) Config
		batch, size int
	}{
		"simulated":            {simulatedVolume, 10, 30_000},
		"tmpfs":                {mountedVolume, 10, 30_000},
		"tmpfs, tiny messages": {mountedVolume, 500, 1},
	} {
		t.Run(name, func(t *testing.T) {
			d := openSmallDisk(t, c.volume(t))
			require.Equal(t, storage.SeverityOK, d.finding(t).Severity)
			accepted := 0
			err := d.enqueue(t, c.batch, c.size)
			for ; err == nil; err = d.enqueue(t, c.batch, c.size) {
				accepted += c.batch
				require.Positive(t, d.cfg.volume().free)
			}
			require.ErrorIs(t, err, storage.ErrDiskFull)
			require.ErrorIs(t, err, storage.ErrUnavailable)
			require.ErrorContains(t, err, "disk is almost full")
			require.Greater(t, accepted*(c.size+messageGrowth), smallVolume/3, "refused too early")
			require.NoError(t, d.Ready(t.Context()))
			require.Equal(t, storage.SeverityFault, d.finding(t).Severity)

			for n := 1; n > 0; {
				n, err = d.work(t, 3*c.batch, nil)
				require.NoError(t, err)
				require.Positive(t, d.cfg.volume().free)
			}
			require.Equal(t, accepted, d.purge(t, storage.StateCompleted))
			d.requireShrinks(t)
			require.NoError(t, d.enqueue(t, c.batch, c.size))
		})
	}
}

func TestDisk_AnotherProgramFillsVolume(t *testing.T) {
	for _, restart := range []bool{false, true} {
		t.Run(fmt.Sprint("restart=", restart), func(t *testing.T) {
			cfg := mountedVolume(t)
			d := openSmallDisk(t, cfg)
			for range 41 {
				require.NoError(t, d.enqueue(t, 10, 10_000))
			}
			if restart {
				require.NoError(t, d.Close())
			}
			other := filepath.Join(filepath.Dir(cfg.Path), "other")
			require.Error(t, os.WriteFile(other, make([]byte, smallVolume), 0o600))
			if restart {
				d = openSmallDisk(t, cfg)
			}
			require.ErrorIs(t, d.enqueue(t, 30, 10_000), storage.ErrDiskFull)

			// Complete messages with large results until the store runs out of space.
			completed := 0
			for failures := 0; failures < 5; {
				n, err := d.work(t, 1, make([]byte, 20_000))
				if err != nil {
					require.ErrorIs(t, err, storage.ErrDiskFull)
					require.NotErrorIs(t, err, storage.ErrOutcomeUnknown)
					failures++
					continue
				}
				require.Equal(t, 1, n)
				completed++
			}
			require.Greater(t, completed, 20)
			require.Equal(t, 410-completed, count(t, d.Store, "SELECT count(*) FROM message"))
			require.Equal(t, completed, d.purge(t, storage.StateCompleted))
			d.purge(t, storage.StatePending)
			d.requireShrinks(t)

			require.NoError(t, os.Remove(other))
			require.NoError(t, d.enqueue(t, 30, 10_000))
			require.FileExists(t, cfg.Path+reserveSuffix)
		})
	}
}

// The documentation says how to move a database off a full volume. That procedure must not lose
// commits that are only in the WAL.
func TestDisk_MoveFromFullVolume(t *testing.T) {
	cfg := mountedVolume(t)
	d := openSmallDisk(t, cfg)
	require.NoError(t, d.enqueue(t, 10, 10_000))
	require.Error(t, os.WriteFile(cfg.Path+".other", make([]byte, smallVolume), 0o600))
	require.NoError(t, d.Close())
	to := t.TempDir()
	require.NoError(t, exec.CommandContext(t.Context(), "mv", cfg.Path, cfg.Path+"-wal", to).Run())
	n, err := openSmallDisk(t, Config{Path: filepath.Join(to, "q.db")}).work(t, 100, nil)
	require.NoError(t, err)
	require.Equal(t, 10, n)
}

// A page limit makes SQLite report a full disk without a special file system.
func TestDisk_FullDiskReleasesReserve(t *testing.T) {
	d := openSmallDisk(t, simulatedVolume(t))
	require.NoError(t, d.enqueue(t, 1, 1))
	require.FileExists(t, d.cfg.Path+reserveSuffix)
	require.NoError(t, d.write(t.Context(), "limit", func(ctx context.Context, c *session) (txAction, error) {
		return rollback, c.pragma(ctx, "max_page_count = 1")
	}))
	require.ErrorIs(t, d.enqueue(t, 1, 100_000), storage.ErrDiskFull)
	require.NoFileExists(t, d.cfg.Path+reserveSuffix)
	require.NoError(t, d.enqueue(t, 1, 100_000))
	require.FileExists(t, d.cfg.Path+reserveSuffix)

	before := d.cfg.volume()
	require.NoError(t, d.Maintain(t.Context()))
	require.Equal(t, before, d.cfg.volume(), "Maintain must not write if there is nothing to free")
}

// Doctor warns if auto_vacuum is off, and its remedy clears the warning.
func TestDisk_DoctorEnablesShrinking(t *testing.T) {
	d := openSmallDisk(t, simulatedVolume(t))
	db := openDB(t, d.Store, false)
	_, err := db.ExecContext(t.Context(), "PRAGMA auto_vacuum = NONE; VACUUM")
	require.NoError(t, err)
	found := d.finding(t)
	require.Equal(t, storage.SeverityWarning, found.Severity)
	_, err = db.ExecContext(t.Context(), found.SQL)
	require.NoError(t, err)
	require.Equal(t, storage.SeverityOK, d.finding(t).Severity)
}
