package docs

import (
	"io/fs"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var excerptMarker = regexp.MustCompile(`<!-- doctest: (excerpt of (\S+)) -->`)

// A page marks a block that it takes from an example with <!-- doctest: excerpt of PATH -->. The
// example must have the lines of the page's excerpts in the same order, apart from indentation.
func TestExcerptsMatchTheirExamples(t *testing.T) {
	checked := 0
	require.NoError(t, fs.WalkDir(os.DirFS(root), "docs", func(page string, _ fs.DirEntry, err error) error {
		if err != nil || path.Ext(page) != ".md" {
			return err
		}

		examples := map[string]string{}
		for _, marker := range excerptMarker.FindAllStringSubmatch(readFile(t, page), -1) {
			examples[marker[1]] = marker[2]
		}

		for kind, example := range examples {
			checked++
			rest := trimmedLines(readFile(t, example))
			for _, line := range trimmedLines(snippets(t, page, kind)) {
				i := slices.Index(rest, line)
				assert.GreaterOrEqual(t, i, 0, "%s has the line %q, which %s lacks at that place", page, line, example)
				rest = rest[i+1:]
			}
		}
		return nil
	}))
	require.Positive(t, checked)
}

func trimmedLines(text string) (lines []string) {
	for line := range strings.Lines(text) {
		lines = append(lines, strings.TrimSpace(line))
	}
	return lines
}
