package docs

import (
	"io/fs"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestSecurity_EverySecurityPromiseNamesExistingTests(t *testing.T) {
	exists, declaration, repo := map[string]bool{}, regexp.MustCompile(`(?m)^func ((?:Test|Fuzz)\w+)\(`), os.DirFS(root)
	require.NoError(t, fs.WalkDir(repo, ".", func(name string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if entry.Name() == "node_modules" || entry.Name() == ".tools" {
			return fs.SkipDir
		}
		if strings.HasSuffix(name, "_test.go") {
			for _, m := range declaration.FindAllStringSubmatch(readFile(t, name), -1) {
				exists[m[1]] = true
			}
		}
		return nil
	}))

	rows := regexp.MustCompile(`(?m)^\| ([^|]+) \| [^|]+ \| ([^|]*)\|$`).FindAllStringSubmatch(readFile(t, "SECURITY.md"), -1)
	require.Greater(t, len(rows), 1)
	for _, row := range rows[1:] {
		for name := range strings.SplitSeq(row[2], ",") {
			assert.True(t, exists[strings.Trim(name, " `")], "%q names %s, which is not a test", row[1], name)
		}
	}
}
