package deps_test

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"path"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// A program outside this module cannot name a type of an internal package.
func TestPublic_APINamesNoInternalType(t *testing.T) {
	var found []string
	for _, p := range list(t, "./server/...", "./storage/...") {
		if strings.Contains(p.ImportPath, "/internal/") {
			continue
		}
		for _, name := range p.GoFiles {
			file, err := parser.ParseFile(token.NewFileSet(), filepath.Join(p.Dir, name), nil, parser.SkipObjectResolution)
			require.NoError(t, err)
			found = append(found, internalTypes(file)...)
		}
	}
	require.ElementsMatch(t, []string{
		"relay: replica.Replica", // only package server calls relay.New
		"mssql: sqlengine.Store", // embedded for its methods, which implement storage.Store
		"mysql: sqlengine.Store",
	}, found)
}

// internalTypes lists the types of internal packages in the exported functions and types of a file.
func internalTypes(file *ast.File) (found []string) {
	internal := map[string]bool{}
	for _, spec := range file.Imports {
		imported := strings.Trim(spec.Path.Value, `"`)
		name := path.Base(imported)
		if spec.Name != nil {
			name = spec.Name.Name
		}
		internal[name] = strings.Contains(imported, "/internal/")
	}
	ast.FileExports(file)
	ast.Inspect(file, func(node ast.Node) bool {
		switch n := node.(type) {
		case *ast.BlockStmt, *ast.ValueSpec:
			return false
		case *ast.FuncDecl:
			return n.Recv == nil || ast.IsExported(strings.TrimPrefix(types.ExprString(n.Recv.List[0].Type), "*"))
		case *ast.SelectorExpr:
			if internal[types.ExprString(n.X)] {
				found = append(found, file.Name.Name+": "+types.ExprString(n))
			}
		}
		return true
	})
	return found
}
