package mssql

import (
	"go/ast"
	"go/build"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/test/testutil/need"
)

// Every statement argument in package sqlengine must have a Go type that maps to a SQL Server type.
// Each argument name must always have the same type, so that a statement has one cached plan.
func TestParameters_HaveOneTypeEach_NoRace(t *testing.T) {
	need.NoRace(t, "analyzes source files, with no concurrency")
	need.Slow(t, "type-checks sqlengine and its imports from source")
	t.Parallel()
	declared := DeclaredTypes(t)
	require.Greater(t, len(declared), 30)
	several := map[string][]string{}
	for name, all := range declared {
		if len(all) > 1 {
			slices.Sort(all)
			several[name] = all
		}
	}
	require.Equal(t, ambiguous, several)
	require.Equal(t, []string{"bigint"}, declared["queue_id"])
	require.Equal(t, []string{"datetime2(6)"}, declared["now"])
}

// disableCgo keeps the importer from running a C compiler for package net. There may be none.
var disableCgo = sync.OnceFunc(func() { build.Default.CgoEnabled = false })

// DeclaredTypes returns the SQL types of each argument name that package sqlengine uses.
func DeclaredTypes(t *testing.T) map[string][]string {
	t.Helper()
	disableCgo()
	fset := token.NewFileSet()
	paths, err := filepath.Glob("../internal/sqlengine/*.go")
	require.NoError(t, err)
	var files []*ast.File
	for _, path := range paths {
		if strings.HasSuffix(path, "_test.go") {
			continue
		}
		f, err := parser.ParseFile(fset, path, nil, parser.SkipObjectResolution)
		require.NoError(t, err)
		files = append(files, f)
	}
	info := &types.Info{Types: map[ast.Expr]types.TypeAndValue{}, Uses: map[*ast.Ident]types.Object{}, Defs: map[*ast.Ident]types.Object{}}
	config := types.Config{Importer: importer.ForCompiler(fset, "source", nil)}
	_, err = config.Check("github.com/queuebox/queuebox/storage/internal/sqlengine", fset, files, info)
	require.NoError(t, err)

	declared := map[string][]string{}
	for _, f := range files {
		ast.Inspect(f, func(n ast.Node) bool {
			if fn, ok := n.(*ast.FuncDecl); ok && fn.Name.Name == "AppendArgs" {
				return false // SQL Server binds the inserted rows as one list instead.
			}
			call, ok := n.(*ast.CallExpr)
			if !ok || len(call.Args) != 2 {
				return true
			}
			if fn, ok := call.Fun.(*ast.Ident); !ok || fn.Name != "arg" {
				return true
			}
			at := fset.Position(call.Pos()).String()
			literal, ok := call.Args[0].(*ast.BasicLit)
			if !ok {
				// Only the JSON list helper in json.go may pass an argument name that is not a
				// literal.
				require.Contains(t, at, "json.go", "the argument name is not a literal")
				return true
			}
			name, err := strconv.Unquote(literal.Value)
			require.NoError(t, err)
			typ := declaredType(info, call.Args[1])
			require.NotEmpty(t, typ, "%s: @%s has no declared type: %s", at, name, info.Types[call.Args[1]].Type)
			if !slices.Contains(declared[name], typ) {
				declared[name] = append(declared[name], typ)
			}
			return true
		})
	}
	return declared
}

// ambiguous lists the argument names whose type differs between statements. parameterType
// chooses among them.
var ambiguous = map[string][]string{
	"after": {"bigint", "datetime2(6)", "varbinary(256)"}, // a message or ordering key id, a finish time, or a queue name
	"from":  {"bigint", "datetime2(6)"},                   // a row id in the incoming or marked table, or the start of a retention scan
}

// declaredType returns the SQL type that the declare function would assign to the value of e, or ""
// if it would fail.
func declaredType(info *types.Info, e ast.Expr) string {
	v := values{}
	if call, ok := e.(*ast.CallExpr); ok {
		if method, ok := call.Fun.(*ast.SelectorExpr); ok && isValues(info.Types[method.X].Type) {
			made := map[string]any{
				"Time": v.Time(fakeNow), "Token": v.Token([16]byte{1}), "Bytes": v.Bytes(nil), "Text": v.Text("x"),
				"Name": v.Name("x"), "List": v.List(nil),
			}[method.Sel.Name]
			if got, ok := made.(typed); ok {
				return got.declared
			}
			return ""
		}
	}
	switch typ := info.Types[e].Type; typ.String() {
	case "database/sql.NullInt64":
		return "bigint"
	case "database/sql.NullInt32":
		return "int"
	case "[]byte":
		return "varbinary(max)"
	default:
		basic, ok := typ.Underlying().(*types.Basic)
		if !ok {
			return ""
		}
		return map[types.BasicKind]string{
			types.Bool: "bit", types.UntypedBool: "bit", types.Int: "bigint", types.UntypedInt: "bigint", types.Int64: "bigint", types.Int32: "int",
			types.Int16: "smallint", types.Int8: "smallint", types.Uint8: "tinyint", types.Float64: "float",
			types.String: "nvarchar(2000)", types.UntypedString: "nvarchar(2000)",
		}[basic.Kind()]
	}
}

func isValues(t types.Type) bool {
	return t != nil && strings.HasSuffix(t.String(), "sqlengine.Values")
}
