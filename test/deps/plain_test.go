package deps_test

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"os"
	"path"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestPlain_ProductionCodeIsPlain checks that the production code of every module has one action per line.
func TestPlain_ProductionCodeIsPlain(t *testing.T) {
	t.Parallel()
	root := os.DirFS("../..")
	var found []string
	err := fs.WalkDir(root, ".", func(name string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case entry.IsDir() && exempt(name):
			return fs.SkipDir
		case path.Ext(name) != ".go" || exempt(name):
			return nil
		}
		source, err := fs.ReadFile(root, name)
		require.NoError(t, err)
		found = append(found, violations(t, name, string(source))...)
		return nil
	})
	require.NoError(t, err)
	if len(found) > 0 {
		t.Errorf("write one action per line:\n%s", strings.Join(found, "\n"))
	}
}

func TestPlain_CodeRules(t *testing.T) {
	t.Parallel()
	for statement, plain := range map[string]bool{
		"if err := f(); err != nil {}":   true,
		"if s.n = f(); s.n > 0 {}":       true,
		"switch n := f(); {case n > 0:}": true,
		"a, b := f()":                    true,
		"lo, hi := 0, len(s)":            true,
		"s[i], s[j] = s[j], s[i]":        true,
		"if f(); ok {}":                  false,
		"if n++; n > 0 {}":               false,
		"if n += 2; n > 0 {}":            false,
		"if s.n = f(); s.ok {}":          false,
		"switch n := f(); {case ok:}":    false,
		"a, b, c := 1, 2, 3":             false,
		"var a, b, c = 1, 2, 3":          false,
		"a, b := f(), 0":                 false,
		"s.a, s.b = 1, 2":                false,
		"_ = map[bool]int{true: 1}[ok]":  false,
	} {
		found := violations(t, "p.go", "package p; func _() { "+statement+" }")
		require.Equal(t, plain, len(found) == 0, statement)
	}
}

// exempt reports whether a file or directory is outside the rules.
func exempt(name string) bool {
	matches := func(name string, patterns ...string) bool {
		return slices.ContainsFunc(patterns, func(pattern string) bool {
			ok, _ := path.Match(pattern, name)
			return ok
		})
	}
	return matches(path.Base(name), "*_test.go", ".?*", "testdata", "node_modules") ||
		matches(name, "test", "storage/storagetest")
}

// violations describes each place where a hand-written file breaks a rule.
func violations(t *testing.T, name, source string) []string {
	t.Helper()
	files := token.NewFileSet()
	file, err := parser.ParseFile(files, name, source, parser.ParseComments|parser.SkipObjectResolution)
	require.NoError(t, err)
	if ast.IsGenerated(file) {
		return nil
	}
	var found []string
	for n := range ast.Preorder(file) {
		if rule := violation(n); rule != "" {
			found = append(found, files.Position(n.Pos()).String()+": "+rule)
		}
	}
	return found
}

// violation returns the rule that n breaks, or "" if it breaks none.
func violation(n ast.Node) string {
	switch n := n.(type) {
	case *ast.IfStmt:
		if hidden(n.Init, n.Cond) {
			return "statement hidden in an if header"
		}
	case *ast.SwitchStmt:
		if hidden(n.Init, switchConditions(n)...) {
			return "statement hidden in a switch header"
		}
	case *ast.TypeSwitchStmt:
		if hidden(n.Init, n.Assign) {
			return "statement hidden in a switch header"
		}
	case *ast.AssignStmt:
		if packed(n.Rhs) || setsTwoFields(n) {
			return "packed assignment"
		}
	case *ast.ValueSpec:
		if packed(n.Values) {
			return "packed declaration"
		}
	case *ast.IndexExpr:
		if _, ok := ast.Unparen(n.X).(*ast.CompositeLit); ok {
			return "indexed literal in place of a switch"
		}
	}
	return ""
}

// hidden reports whether init is anything but an assignment whose result a condition tests.
func hidden(init ast.Stmt, conditions ...ast.Node) bool {
	if init == nil {
		return false
	}
	assign, ok := init.(*ast.AssignStmt)
	if !ok || (assign.Tok != token.DEFINE && assign.Tok != token.ASSIGN) {
		return true
	}
	results := texts(assign.Lhs)
	for _, condition := range conditions {
		for n := range ast.Preorder(condition) {
			if e, ok := n.(ast.Expr); ok && slices.Contains(results, types.ExprString(e)) {
				return false
			}
		}
	}
	return true
}

func switchConditions(s *ast.SwitchStmt) []ast.Node {
	var conditions []ast.Node
	if s.Tag != nil {
		conditions = append(conditions, s.Tag)
	}
	for _, clause := range s.Body.List {
		for _, e := range clause.(*ast.CaseClause).List {
			conditions = append(conditions, e)
		}
	}
	return conditions
}

// packed reports whether values are more than a simple pair.
func packed(values []ast.Expr) bool {
	return len(values) > 2 || (len(values) == 2 && slices.ContainsFunc(values, acts))
}

// acts reports whether e receives from a channel or calls a function. Lengths and conversions to
// predeclared types do not count.
func acts(e ast.Expr) bool {
	for n := range ast.Preorder(e) {
		switch n := n.(type) {
		case *ast.UnaryExpr:
			if n.Op == token.ARROW {
				return true
			}
		case *ast.CallExpr:
			name := types.ExprString(n.Fun)
			_, conversion := types.Universe.Lookup(name).(*types.TypeName)
			if !conversion && name != "len" && name != "cap" {
				return true
			}
		}
	}
	return false
}

// setsTwoFields reports whether a assigns a pair to anything but two variables. A swap is allowed.
func setsTwoFields(a *ast.AssignStmt) bool {
	if len(a.Rhs) != 2 {
		return false
	}
	_, first := a.Lhs[0].(*ast.Ident)
	_, second := a.Lhs[1].(*ast.Ident)
	left := texts(a.Lhs)
	right := texts(a.Rhs)
	swap := left[0] == right[1] && left[1] == right[0]
	return !swap && (!first || !second)
}

func texts(list []ast.Expr) []string {
	out := make([]string, len(list))
	for i, e := range list {
		out[i] = types.ExprString(e)
	}
	return out
}
