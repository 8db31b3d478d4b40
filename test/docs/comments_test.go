package docs

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// TestComments_ExportedCommentsCiteNoRules keeps rule ids, which mean nothing to a user, out of the
// documentation of public Go packages.
func TestComments_ExportedCommentsCiteNoRules(t *testing.T) {
	ids := ruleIDs(t, ruleDefinition)
	ruleID := regexp.MustCompile(`\b(` + strings.Join(ids, "|") + `)\b`)

	for _, dir := range []string{"client/go", "gen", "server", "storage"} {
		require.NoError(t, filepath.WalkDir(filepath.Join(root, dir), func(name string, entry fs.DirEntry, err error) error {
			if err != nil {
				return err
			}
			if entry.Name() == "internal" {
				return fs.SkipDir
			}
			if filepath.Ext(name) == ".go" && !strings.HasSuffix(name, "_test.go") {
				assert.Empty(t, ruleID.FindAllString(exportedComments(t, name), -1), "%s: state the behavior instead", name)
			}
			return nil
		}))
	}
}

// exportedComments returns the comments of a Go file that appear in its package's documentation.
func exportedComments(t *testing.T, name string) string {
	t.Helper()
	file, err := parser.ParseFile(token.NewFileSet(), name, nil, parser.ParseComments)
	require.NoError(t, err)
	ast.FileExports(file)
	var text strings.Builder
	ast.Inspect(file, func(node ast.Node) bool {
		switch node := node.(type) {
		case *ast.FuncDecl:
			if node.Recv == nil || token.IsExported(strings.TrimPrefix(types.ExprString(node.Recv.List[0].Type), "*")) {
				text.WriteString(node.Doc.Text())
			}
			return false
		case *ast.CommentGroup:
			text.WriteString(node.Text())
		}
		return true
	})
	return text.String()
}
