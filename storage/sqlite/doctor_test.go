package sqlite_test

import (
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage/sqlite"
)

func TestDoctor_MessagesThatNoServerReads(t *testing.T) {
	const (
		commit = "INSERT INTO incoming (queue, payload) VALUES ('q', x'31');"
		age    = "UPDATE incoming SET create_time = create_time - 3600000000;"
		oldest = "DELETE FROM incoming WHERE id = (SELECT min(id) FROM incoming);"
		newest = "DELETE FROM incoming WHERE id = (SELECT max(id) FROM incoming);"
	)
	// The statements in meanwhile run three seconds into the diagnosis, in virtual time.
	for name, tt := range map[string]struct{ before, meanwhile, want string }{
		"no server":           {commit + commit, commit, "no server reads them: 2; .* another database"},
		"slow server":         {commit + commit, oldest + commit + commit, "^$"},
		"one message is left": {commit + age + commit + commit, newest, "not ingested after 5 minutes: 1"},
		"end of an outage":    {commit + age, oldest, "^$"},
		"only refused":        {commit + age + "UPDATE incoming SET refused = 1, refusal = 'too large'", "", "^[^;]* were refused: 1; [^;]*$"},
	} {
		t.Run(name, func(t *testing.T) {
			cfg := sqlite.Config{Path: filepath.Join(t.TempDir(), "q.db"), Synchronous: "OFF"}
			_, err := sqlite.Migrate(t.Context(), cfg)
			require.NoError(t, err)
			cfg.Synchronous = "FULL"
			synctest.Test(t, func(t *testing.T) {
				app := openOutside(t, cfg.Path)
				_, err := app.ExecContext(t.Context(), tt.before)
				require.NoError(t, err)
				changed := make(chan error, 1)
				time.AfterFunc(3100*time.Millisecond, func() {
					_, err := app.ExecContext(t.Context(), tt.meanwhile)
					changed <- err
				})
				require.Regexp(t, tt.want, problems(t, cfg)["maintenance"])
				require.NoError(t, <-changed)
			})
		})
	}
}
