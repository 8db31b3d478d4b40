package docs

import (
	"io/fs"
	"os"
	"path"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var (
	markdownLink = regexp.MustCompile(`\]\(([^):\s]+)\)`)
	markdownCode = regexp.MustCompile("(?s)```.*?```|`[^`\n]*`")
	heading      = regexp.MustCompile(`(?m)^#+ (.*)$`)
	punctuation  = regexp.MustCompile(`[^\w -]`)
	citedPage    = regexp.MustCompile(`\bdocs/[\w/-]+\.md`)
)

// TestLinksResolve checks that relative links in Markdown files, and documentation paths mentioned
// in source files, point to existing targets.
func TestLinksResolve(t *testing.T) {
	repo, checked := os.DirFS(root), 0
	check := func(from, target, anchor string) {
		checked++
		_, err := fs.Stat(repo, target)
		if assert.NoError(t, err, "link in %s", from) && anchor != "" {
			assert.Contains(t, anchors(readFile(t, target)), anchor, "link from %s to %s", from, target)
		}
	}
	require.NoError(t, fs.WalkDir(repo, ".", func(name string, entry fs.DirEntry, err error) error {
		if err != nil || name == "." {
			return err
		}
		if entry.IsDir() && (entry.Name() == "node_modules" || strings.HasPrefix(entry.Name(), ".")) {
			return fs.SkipDir
		}
		switch path.Ext(name) {
		case ".md":
			prose := markdownCode.ReplaceAllString(readFile(t, name), "")
			for _, link := range markdownLink.FindAllStringSubmatch(prose, -1) {
				target, anchor, _ := strings.Cut(link[1], "#")
				if target == "" {
					target = entry.Name()
				}
				check(name, path.Join(path.Dir(name), target), anchor)
			}
		case ".go", ".sql", ".proto", ".py", ".yml":
			for _, page := range citedPage.FindAllString(readFile(t, name), -1) {
				check(name, page, "")
			}
		}
		return nil
	}))
	require.Positive(t, checked)
}

// anchors returns the URL fragment of each heading in a Markdown document.
func anchors(page string) []string {
	var fragments []string
	for _, h := range heading.FindAllStringSubmatch(page, -1) {
		fragments = append(fragments, strings.ReplaceAll(punctuation.ReplaceAllString(strings.ToLower(h[1]), ""), " ", "-"))
	}
	return fragments
}
