package deps_test

import (
	"bytes"
	"encoding/json"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/test/testutil/need"
)

type importerFunc func(path string) (*types.Package, error)

func (f importerFunc) Import(path string) (*types.Package, error) { return f(path) }

// TestPlatforms_TypeChecksOnOtherPlatforms type-checks every module, including tests and benchmarks, for
// macOS and Windows. Cross-compiling the dependencies would take minutes; this takes seconds
// because it skips their function bodies.
func TestPlatforms_TypeChecksOnOtherPlatforms(t *testing.T) {
	need.Slow(t, "parses all dependencies")
	for goos, goarch := range map[string]string{"darwin": "arm64", "windows": "amd64"} {
		t.Run(goos, func(t *testing.T) {
			cmd := exec.CommandContext(t.Context(), "../../scripts/each-module",
				"go", "list", "-deps", "-test", "-json=ImportPath,Dir,GoFiles,Imports,ImportMap", "./...")
			cmd.Env = append(cmd.Environ(), "GOOS="+goos, "GOARCH="+goarch, "CGO_ENABLED=0")
			cmd.Stderr = t.Output()
			out, err := cmd.Output()
			require.NoError(t, err)

			fset := token.NewFileSet()
			checked := map[string]*types.Package{"unsafe": types.Unsafe}
			// Modules use different versions, so they share a package only if its imports are the same.
			shared := map[string]*types.Package{}
			// "go list -deps" prints each package after its dependencies.
			for decoder := json.NewDecoder(bytes.NewReader(out)); decoder.More(); {
				var p struct {
					ImportPath, Dir  string
					GoFiles, Imports []string
					ImportMap        map[string]string
				}
				require.NoError(t, decoder.Decode(&p))
				if p.ImportPath == "unsafe" || strings.HasSuffix(p.ImportPath, ".test") {
					continue
				}
				key := p.ImportPath + " " + p.Dir
				for _, path := range p.Imports {
					key += fmt.Sprintf(" %p", checked[path])
				}
				if checked[p.ImportPath] = shared[key]; shared[key] != nil {
					continue
				}
				files := make([]*ast.File, len(p.GoFiles))
				for i, name := range p.GoFiles {
					files[i], err = parser.ParseFile(fset, filepath.Join(p.Dir, name), nil, parser.SkipObjectResolution)
					require.NoError(t, err)
				}
				config := types.Config{
					IgnoreFuncBodies: !strings.HasPrefix(p.ImportPath, module),
					Error:            func(err error) { t.Error(err) },
					Importer: importerFunc(func(path string) (*types.Package, error) {
						if mapped, ok := p.ImportMap[path]; ok {
							path = mapped
						}
						return checked[path], nil
					}),
				}
				checked[p.ImportPath], _ = config.Check(p.ImportPath, fset, files, nil)
				shared[key] = checked[p.ImportPath]
			}
			require.NotNil(t, checked[module+"/cmd/queuebox-server"])
		})
	}
}
