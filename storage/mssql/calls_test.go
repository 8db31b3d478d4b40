package mssql_test

import (
	"go/ast"
	"go/parser"
	"go/token"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// call is a call site in package sqlengine that runs a statement.
type call struct {
	at         string
	method     string   // the session method that runs it: "exec", "one" or "each"
	names      []string // sorted argument names
	unresolved string   // why the argument names could not be determined; empty if they were
	shared     bool     // several statements share these arguments and may each use a subset
	scanCount  int      // number of scanned values, or -1 if unknown
}

// runMethods lists the methods of sqlengine's session type that run a SQL statement.
var runMethods = []string{"exec", "one", "each"}

// steps maps each sqlengine function that builds a pipelined statement to the session method that
// would run the same statement on its own.
var steps = map[string]string{"queryStep": "each", "execStep": "exec", "expectStep": "exec"}

// runMethodOf reports how the call c runs a SQL statement. It returns one of runMethods, or "" if c
// runs no statement.
func runMethodOf(c *ast.CallExpr) string {
	name := calleeName(c)
	if slices.Contains(runMethods, name) {
		return name
	}
	return steps[name]
}

// isRunMethod reports whether fn is one of the sqlengine session methods that run any SQL statement
// passed to them. goSource skips these methods and records their callers instead.
func isRunMethod(fn *ast.FuncDecl) bool {
	if fn.Recv == nil || !slices.Contains(append([]string{"pipeline", "runSequentially"}, runMethods...), fn.Name.Name) {
		return false
	}
	star, ok := fn.Recv.List[0].Type.(*ast.StarExpr)
	if !ok {
		return false
	}
	id, ok := star.X.(*ast.Ident)
	return ok && id.Name == "session"
}

// goSource analyzes the source code of package sqlengine to find where each SQL statement is run
// and which named arguments it receives. It follows variables and helper functions within that
// package.
type goSource struct {
	t         *testing.T
	fset      *token.FileSet
	constants map[string]string // constant name -> statement name
	functions []*ast.FuncDecl
	files     []*ast.File
	calls     map[string][]call // statement name -> call sites
}

func readEngineSource(t *testing.T) *goSource {
	t.Helper()
	g := &goSource{
		t: t, fset: token.NewFileSet(),
		constants: map[string]string{}, calls: map[string][]call{},
	}
	files, err := filepath.Glob("../internal/sqlengine/*.go")
	require.NoError(t, err)
	var parsed []*ast.File
	for _, name := range files {
		// SQL Server does not set Engine.ShareClaims, so it never runs the code in claim_shared.go.
		if strings.HasSuffix(name, "_test.go") || filepath.Base(name) == "claim_shared.go" {
			continue
		}
		f, err := parser.ParseFile(g.fset, name, nil, parser.SkipObjectResolution)
		require.NoError(t, err)
		parsed = append(parsed, f)
		for _, d := range f.Decls {
			switch d := d.(type) {
			case *ast.GenDecl:
				g.recordConstants(d)
			case *ast.FuncDecl:
				g.functions = append(g.functions, d)
			}
		}
	}
	require.NotEmpty(t, g.constants, "no constants of type statement")
	g.files = parsed
	for _, f := range parsed {
		for _, d := range f.Decls {
			if d, ok := d.(*ast.FuncDecl); ok && d.Body != nil && !isRunMethod(d) && wraps(d) == nil {
				g.recordCalls(d)
			}
		}
	}
	return g
}

// recordConstants adds to g.constants each constant in d that names a SQL statement.
func (g *goSource) recordConstants(d *ast.GenDecl) {
	if d.Tok != token.CONST {
		return
	}
	for _, s := range d.Specs {
		v, ok := s.(*ast.ValueSpec)
		if !ok {
			continue
		}
		if typ, ok := v.Type.(*ast.Ident); !ok || typ.Name != "statement" {
			continue
		}
		for i, name := range v.Names {
			lit, ok := v.Values[i].(*ast.BasicLit)
			require.True(g.t, ok, "%s is not a literal", name.Name)
			text, err := strconv.Unquote(lit.Value)
			require.NoError(g.t, err)
			g.constants[name.Name] = text
		}
	}
}

// recordCalls adds to g.calls every call site in fn that runs a statement.
func (g *goSource) recordCalls(fn *ast.FuncDecl) {
	ast.Inspect(fn.Body, func(n ast.Node) bool {
		c, ok := n.(*ast.CallExpr)
		if !ok {
			return true
		}
		name := calleeName(c)
		if slices.Contains(runMethods, name) && len(c.Args) >= 2 {
			list := g.statements(fn, c.Args[1])
			for _, statement := range list {
				one := g.call(fn, name, c)
				one.shared = len(list) > 1
				g.calls[statement] = append(g.calls[statement], one)
			}
		} else if steps[name] != "" && len(c.Args) >= 2 {
			list := g.statements(fn, c.Args[0])
			for _, statement := range list {
				one := g.step(fn, name, c)
				one.shared = len(list) > 1
				g.calls[statement] = append(g.calls[statement], one)
			}
		} else if w := g.wrapper(name); w != nil && w.statement < len(c.Args) {
			for _, statement := range g.statements(fn, c.Args[w.statement]) {
				out := call{at: g.fset.Position(c.Pos()).String(), method: w.method, names: []string{}, scanCount: -1}
				if name == "writeSteps" { // it passes its rows as the list
					out.names = append(out.names, "list")
				}
				if name == "queryIDs" {
					out.scanCount, out.shared = 1, len(g.statements(fn, c.Args[w.statement])) > 1
				}
				for _, e := range c.Args[min(w.args, len(c.Args)):] {
					g.collect(fn, e, &out, map[string]bool{})
					if !w.variadic {
						break
					}
				}
				slices.Sort(out.names)
				out.names = slices.Compact(out.names)
				g.calls[statement] = append(g.calls[statement], out)
			}
		}
		return true
	})
}

// wrapper describes a helper function in sqlengine that receives a SQL statement and its arguments
// as parameters and runs the statement.
type wrapper struct {
	method          string
	statement, args int // parameter indexes
	variadic        bool
}

func (g *goSource) wrapper(name string) *wrapper {
	for _, fn := range g.functions {
		if fn.Name.Name == name && fn.Body != nil && !isRunMethod(fn) {
			if w := wraps(fn); w != nil {
				return w
			}
		}
	}
	return nil
}

func wraps(fn *ast.FuncDecl) *wrapper {
	w := &wrapper{statement: -1, args: -1}
	i := 0
	for _, field := range fn.Type.Params.List {
		for range max(1, len(field.Names)) {
			switch typ := field.Type.(type) {
			case *ast.Ident:
				switch typ.Name {
				case "statement":
					w.statement = i
				case "Arg":
					w.args = i
				}
			case *ast.Ellipsis:
				if id, ok := typ.Elt.(*ast.Ident); ok && id.Name == "Arg" {
					w.args, w.variadic = i, true
				}
			case *ast.ArrayType:
				if id, ok := typ.Elt.(*ast.Ident); ok && id.Name == "Arg" {
					w.args = i
				}
			}
			i++
		}
	}
	if w.statement < 0 || w.args < 0 {
		return nil
	}
	ast.Inspect(fn.Body, func(n ast.Node) bool {
		if c, ok := n.(*ast.CallExpr); ok && runMethodOf(c) != "" {
			w.method = runMethodOf(c)
		}
		return true
	})
	if w.method == "" {
		return nil
	}
	return w
}

// statements returns the names of the SQL statements that e can refer to. e may be a constant, a
// local variable, a parameter or a struct field.
func (g *goSource) statements(fn *ast.FuncDecl, e ast.Expr) []string {
	if sel, ok := e.(*ast.SelectorExpr); ok {
		return g.fieldStatements(fn, sel.Sel.Name)
	}
	id, ok := e.(*ast.Ident)
	if !ok {
		return nil
	}
	if s, ok := g.constants[id.Name]; ok {
		return []string{s}
	}
	var found []string
	for _, value := range assignedValues(fn, id.Name) {
		ast.Inspect(value, func(n ast.Node) bool {
			if id, ok := n.(*ast.Ident); ok {
				if s, ok := g.constants[id.Name]; ok {
					found = append(found, s)
				}
			}
			return true
		})
	}
	if len(found) == 0 {
		found = g.passedStatements(fn, id.Name)
	}
	return found
}

// fieldStatements returns the SQL statements assigned to the named struct field. It searches fn if
// the struct is declared there, and the whole package otherwise.
func (g *goSource) fieldStatements(fn *ast.FuncDecl, name string) []string {
	var found []string
	add := func(e ast.Expr) {
		if id, ok := e.(*ast.Ident); ok && g.constants[id.Name] != "" && !slices.Contains(found, g.constants[id.Name]) {
			found = append(found, g.constants[id.Name])
		}
	}
	// A literal without keys often omits its type too, so its struct is recognized by its shape.
	var structs [][]string
	search := func(in ast.Node) {
		ast.Inspect(in, func(n ast.Node) bool {
			if s, ok := n.(*ast.StructType); ok {
				if fields := statementFields(s); slices.Contains(fields, name) {
					structs = append(structs, fields)
				}
			}
			return true
		})
	}
	var in []ast.Node
	if search(fn.Body); len(structs) > 0 {
		in = append(in, fn.Body)
	} else {
		for _, f := range g.files {
			search(f)
			in = append(in, f)
		}
	}
	for _, f := range in {
		ast.Inspect(f, func(n ast.Node) bool {
			if assign, ok := n.(*ast.AssignStmt); ok && len(assign.Lhs) == len(assign.Rhs) {
				for i, left := range assign.Lhs {
					if sel, ok := left.(*ast.SelectorExpr); ok && sel.Sel.Name == name {
						add(assign.Rhs[i])
					}
				}
			}
			lit, ok := n.(*ast.CompositeLit)
			if !ok {
				return true
			}
			for i, e := range lit.Elts {
				if kv, keyed := e.(*ast.KeyValueExpr); keyed {
					if id, ok := kv.Key.(*ast.Ident); ok && id.Name == name {
						add(kv.Value)
					}
				} else if slices.ContainsFunc(structs, func(fields []string) bool { return g.fits(lit, fields) && fields[i] == name }) {
					add(e)
				}
			}
			return true
		})
	}
	return found
}

// statementFields returns the names of the fields of s, with "" for each that is not a statement.
func statementFields(s *ast.StructType) []string {
	var names []string
	for _, field := range s.Fields.List {
		typ, _ := field.Type.(*ast.Ident)
		for _, id := range field.Names {
			if typ != nil && typ.Name == "statement" {
				names = append(names, id.Name)
			} else {
				names = append(names, "")
			}
		}
	}
	return names
}

// fits reports whether lit, which has no keys, can be a struct with the given statementFields.
func (g *goSource) fits(lit *ast.CompositeLit, fields []string) bool {
	return slices.EqualFunc(lit.Elts, fields, func(e ast.Expr, field string) bool {
		id, ok := e.(*ast.Ident)
		return field != "" || !ok || g.constants[id.Name] == ""
	})
}

// passedStatements returns the SQL statements that callers of fn pass for the given parameter.
func (g *goSource) passedStatements(fn *ast.FuncDecl, parameter string) []string {
	at := parameterAt(fn, parameter)
	if at < 0 {
		return nil
	}
	var found []string
	for _, other := range g.functions {
		if other.Body == nil {
			continue
		}
		ast.Inspect(other.Body, func(n ast.Node) bool {
			c, ok := n.(*ast.CallExpr)
			if !ok || calleeName(c) != fn.Name.Name || len(c.Args) <= at {
				return true
			}
			if id, ok := c.Args[at].(*ast.Ident); ok {
				if s, ok := g.constants[id.Name]; ok {
					found = append(found, s)
				}
			}
			return true
		})
	}
	return found
}

// calleeName returns the name of the function or method that c calls.
func calleeName(c *ast.CallExpr) string {
	switch f := c.Fun.(type) {
	case *ast.Ident:
		return f.Name
	case *ast.SelectorExpr:
		return f.Sel.Name
	default:
		return ""
	}
}

// assignedValues returns the expressions that fn assigns to the named variable.
func assignedValues(fn *ast.FuncDecl, name string) []ast.Expr {
	var values []ast.Expr
	ast.Inspect(fn.Body, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.AssignStmt:
			for i, left := range n.Lhs {
				if id, ok := left.(*ast.Ident); ok && id.Name == name {
					values = append(values, n.Rhs[min(i, len(n.Rhs)-1)])
				}
			}
		case *ast.ValueSpec:
			for i, id := range n.Names {
				if id.Name == name && i < len(n.Values) {
					values = append(values, n.Values[i])
				}
			}
		}
		return true
	})
	return values
}

func (g *goSource) call(fn *ast.FuncDecl, method string, c *ast.CallExpr) call {
	out := call{at: g.fset.Position(c.Pos()).String(), method: method, names: []string{}, scanCount: -1}
	given := c.Args[2:]
	switch method {
	case "one":
		given = c.Args[2:3]
		out.scanCount = len(c.Args) - 3
		if c.Ellipsis.IsValid() {
			out.scanCount = -1
		}
	case "each":
		given = c.Args[2:3]
		if len(c.Args) > 3 {
			out.scanCount = countScanArgs(c.Args[3])
		}
	}
	for _, e := range given {
		g.collect(fn, e, &out, map[string]bool{})
	}
	slices.Sort(out.names)
	out.names = slices.Compact(out.names)
	return out
}

// step returns the call site details of c, which calls one of the sqlengine functions that build a
// pipelined statement. queryStep takes (statement, arguments, scan function). execStep and
// expectStep take (statement, row count, arguments...).
func (g *goSource) step(fn *ast.FuncDecl, name string, c *ast.CallExpr) call {
	out := call{at: g.fset.Position(c.Pos()).String(), method: steps[name], names: []string{}, scanCount: -1}
	given := c.Args[2:]
	if name == "queryStep" {
		given = c.Args[1:2]
		out.scanCount = countScanArgs(c.Args[2])
	}
	for _, e := range given {
		g.collect(fn, e, &out, map[string]bool{})
	}
	slices.Sort(out.names)
	out.names = slices.Compact(out.names)
	return out
}

// countScanArgs returns the number of Scan destinations in a function literal, or -1 if unknown.
func countScanArgs(fn ast.Expr) int {
	n := -1
	ast.Inspect(fn, func(node ast.Node) bool {
		if c, ok := node.(*ast.CallExpr); ok && calleeName(c) == "Scan" {
			n = len(c.Args)
			if c.Ellipsis.IsValid() {
				n = -1
			}
		}
		return true
	})
	return n
}

// collect finds the SQL arguments that expression e builds and adds their names to out.
func (g *goSource) collect(fn *ast.FuncDecl, e ast.Expr, out *call, seen map[string]bool) {
	switch e := e.(type) {
	case *ast.CallExpr:
		name := calleeName(e)
		switch {
		case name == "arg":
			g.name(e.Args[0], out)
		case name == "args" || name == "append" || name == "Concat":
			for _, x := range e.Args {
				g.collect(fn, x, out, seen)
			}
		case g.argBuilder(name) != nil:
			g.collectBuilt(g.argBuilder(name), e.Args, out)
		default:
			out.unresolved = "a call of " + name
		}
	case *ast.Ident:
		if e.Name == "nil" || seen[fn.Name.Name+" "+e.Name] {
			return
		}
		seen[fn.Name.Name+" "+e.Name] = true
		values := assignedValues(fn, e.Name)
		for _, v := range values {
			g.collect(fn, v, out, seen)
		}
		if len(values) == 0 && !g.fromCallers(fn, e.Name, out, seen) {
			out.unresolved = e.Name + " comes from outside of " + fn.Name.Name
		}
	case *ast.CompositeLit:
		for _, x := range e.Elts {
			g.collect(fn, x, out, seen)
		}
	default:
		out.unresolved = "unsupported expression"
	}
}

// name adds the SQL argument name e to out. If e is not a string literal, it marks out as
// unresolved.
func (g *goSource) name(e ast.Expr, out *call) {
	lit, ok := e.(*ast.BasicLit)
	if !ok {
		out.unresolved = "the name is not a literal"
		return
	}
	text, err := strconv.Unquote(lit.Value)
	require.NoError(g.t, err)
	out.names = append(out.names, text)
}

// argBuilder returns the declaration of the named function if that function builds SQL arguments,
// and nil otherwise.
func (g *goSource) argBuilder(name string) *ast.FuncDecl {
	for _, fn := range g.functions {
		if fn.Name.Name == name && makesArgs(fn) {
			return fn
		}
	}
	return nil
}

func makesArgs(fn *ast.FuncDecl) bool {
	if fn == nil || fn.Type.Results == nil || fn.Body == nil {
		return false
	}
	for _, r := range fn.Type.Results.List {
		typ := r.Type
		if array, ok := typ.(*ast.ArrayType); ok {
			typ = array.Elt
		}
		if id, ok := typ.(*ast.Ident); ok && id.Name == "Arg" {
			return true
		}
	}
	return false
}

// collectBuilt adds to out the names of the SQL arguments that helper function fn builds. values
// holds the expressions passed to fn, which may supply some of those names.
func (g *goSource) collectBuilt(fn *ast.FuncDecl, values []ast.Expr, out *call) {
	value := func(e ast.Expr) ast.Expr {
		if id, ok := e.(*ast.Ident); ok {
			if at := parameterAt(fn, id.Name); at >= 0 && at < len(values) {
				return values[at]
			}
		}
		return e
	}
	ast.Inspect(fn.Body, func(n ast.Node) bool {
		c, ok := n.(*ast.CallExpr)
		if !ok {
			return true
		}
		if name := calleeName(c); name == "arg" {
			g.name(value(c.Args[0]), out)
		} else if name != fn.Name.Name && g.argBuilder(name) != nil {
			passed := make([]ast.Expr, len(c.Args))
			for i, x := range c.Args {
				passed[i] = value(x)
			}
			g.collectBuilt(g.argBuilder(name), passed, out)
		}
		return true
	})
}

// parameterAt returns the index of the named parameter, or -1.
func parameterAt(fn *ast.FuncDecl, parameter string) int {
	i := 0
	for _, field := range fn.Type.Params.List {
		for _, name := range field.Names {
			if name.Name == parameter {
				return i
			}
			i++
		}
	}
	return -1
}

// fromCallers adds to out the names of the SQL arguments that fn's callers pass in the given
// parameter. If a caller uses fn as a function value, every SQL argument built in that caller is
// included.
func (g *goSource) fromCallers(fn *ast.FuncDecl, parameter string, out *call, seen map[string]bool) bool {
	at := parameterAt(fn, parameter)
	if at < 0 {
		return false
	}
	found := false
	for _, other := range g.functions {
		if other.Body == nil || other == fn {
			continue
		}
		mentioned, direct := false, false
		ast.Inspect(other.Body, func(n ast.Node) bool {
			switch n := n.(type) {
			case *ast.CallExpr:
				if calleeName(n) == fn.Name.Name && at < len(n.Args) {
					direct, found = true, true
					g.collect(other, n.Args[at], out, seen)
				}
			case *ast.SelectorExpr:
				mentioned = mentioned || n.Sel.Name == fn.Name.Name
			}
			return true
		})
		if mentioned && !direct {
			found = true
			ast.Inspect(other.Body, func(n ast.Node) bool {
				if c, ok := n.(*ast.CallExpr); ok && (calleeName(c) == "arg" || g.argBuilder(calleeName(c)) != nil) {
					g.collect(other, c, out, seen)
				}
				return true
			})
		}
	}
	return found
}
