package sqlfile_test

import (
	"io/fs"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage/internal/sqlfile"
)

// No SQL file may refer to the default schema in a form that Rewrite does not recognize.
func TestSchema_EveryFileIsRewritten(t *testing.T) {
	// The word "queuebox" may remain in comments, setting names and error prefixes.
	allowed := regexp.MustCompile(`--.*|(set_config|current_setting)\('queuebox\.|'queuebox: `)
	leftover := regexp.MustCompile(`.*(\bqueuebox\b[^-]|74207420).*`)
	for _, engine := range []string{"postgres", "mssql", "internal/sqlengine"} {
		files := sqlfile.Schema("staging").FS(os.DirFS("../../" + engine))
		require.NoError(t, fs.WalkDir(files, ".", func(path string, _ fs.DirEntry, err error) error {
			if err != nil || !strings.HasSuffix(path, ".sql") {
				return err
			}
			data, err := fs.ReadFile(files, path)
			assert.Empty(t, leftover.FindAllString(allowed.ReplaceAllString(string(data), ""), -1), "%s/%s", engine, path)
			return err
		}))
	}
	const lock = "7420742074207420"
	require.NotEqual(t, sqlfile.Schema("a").Rewrite(lock), sqlfile.Schema("b").Rewrite(lock))
}
