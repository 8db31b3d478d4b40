//go:build unix

package main

import (
	"bytes"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// A declaration is a use of a function of package need.
type declaration struct {
	dir string // of the package, such as ./test/e2e
	// test is the Test function that contains the use, or "" if it is elsewhere.
	test string
}

// findDeclarations searches the source under the current directory for uses of the functions.
func findDeclarations(functions []string) ([]declaration, error) {
	var found []declaration
	err := filepath.WalkDir(".", func(path string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		name := entry.Name()
		ignored := strings.HasPrefix(name, ".") || name == "node_modules" || name == "testdata"
		if entry.IsDir() && ignored && path != "." {
			return fs.SkipDir
		}
		if entry.IsDir() || filepath.Ext(name) != ".go" {
			return nil
		}
		inFile, err := declarationsIn(path, functions)
		found = append(found, inFile...)
		return err
	})
	return found, err
}

func declarationsIn(path string, functions []string) ([]declaration, error) {
	source, err := os.ReadFile(path)
	if err != nil || !bytes.Contains(source, []byte("need.")) {
		return nil, err
	}
	file, err := parser.ParseFile(token.NewFileSet(), path, source, parser.SkipObjectResolution)
	if err != nil {
		return nil, err
	}
	var found []declaration
	for _, decl := range file.Decls {
		d := declaration{dir: "./" + filepath.Dir(path)}
		if f, ok := decl.(*ast.FuncDecl); ok && f.Recv == nil && strings.HasPrefix(f.Name.Name, "Test") {
			d.test = f.Name.Name
		}
		for node := range ast.Preorder(decl) {
			use, ok := node.(*ast.SelectorExpr)
			if ok && types.ExprString(use.X) == "need" && slices.Contains(functions, use.Sel.Name) {
				found = append(found, d)
			}
		}
	}
	return found, nil
}

// selection returns the -run pattern and the packages that select the declaring tests.
func selection(found []declaration) (pattern, packages string) {
	var tests, dirs []string
	for _, d := range found {
		if d.test != "" {
			tests = append(tests, d.test)
			dirs = append(dirs, d.dir)
		}
	}
	slices.Sort(tests)
	slices.Sort(dirs)
	return "^(" + strings.Join(slices.Compact(tests), "|") + ")$", strings.Join(slices.Compact(dirs), " ")
}
