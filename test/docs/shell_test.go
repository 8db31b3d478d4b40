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
	shellBlock = regexp.MustCompile("(?ms)^ *```(?:sh|bash|shell)\\b[^\n]*\n(.*?)^ *```$")
	// shellLiteral matches what a shell does not split into words: the body of a here-document, an
	// escaped character, a quotation or a special parameter.
	shellLiteral = regexp.MustCompile(`(?ms)<<-? ?['"]?[A-Z]+['"]?[^\n]*\n.*?^ *[A-Z]+$|\\.|'[^']*'|"(?:\\.|[^"\\])*"|\$[?#]`)
	// At its prompt, zsh takes a comment for arguments, and refuses a pattern that matches no file.
	zshHazard = regexp.MustCompile(`(?m)(?:^|\s)#.*|\S*\?\S*|\S+\[\S*\]`)
)

func zshHazards(script string) []string {
	return zshHazard.FindAllString(shellLiteral.ReplaceAllString(script, "_"), -1)
}

// zsh is the shell of macOS.
func TestCommandsCanBePastedIntoZsh(t *testing.T) {
	require.Len(t, zshHazards("ls # all\n# none\ncurl host?a=1\npip install a[b]"), 4)
	require.Empty(t, zshHazards("curl 'host?a=1' \"#a\" || [ $? = 4 ]\ncat <<EOF\n# text\nEOF"))

	checked := 0
	require.NoError(t, fs.WalkDir(os.DirFS(root), ".", func(name string, entry fs.DirEntry, err error) error {
		if err != nil || name == "." {
			return err
		}
		if entry.IsDir() && (entry.Name() == "node_modules" || strings.HasPrefix(entry.Name(), ".")) {
			return fs.SkipDir
		}
		if path.Ext(name) != ".md" {
			return nil
		}

		for _, block := range shellBlock.FindAllStringSubmatch(readFile(t, name), -1) {
			checked++
			assert.Empty(t, zshHazards(block[1]), "in %s, move comments into the prose, and quote words with ? or [", name)
		}
		return nil
	}))
	require.Positive(t, checked)
}
