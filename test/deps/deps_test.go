package deps_test

import (
	"encoding/json"
	"errors"
	"go/parser"
	"go/token"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

const module = "github.com/queuebox/queuebox"

// pkg is one package in the output of `go list -json`.
type pkg struct {
	ImportPath string
	Name       string
	Standard   bool
	Dir        string
	GoFiles    []string
	Imports    []string // direct imports, excluding test files
	Deps       []string // transitive imports, excluding test files

	TestImports, XTestImports []string // direct imports of the test files
}

// list runs `go list` in the root of the repository.
func list(t *testing.T, args ...string) []pkg {
	t.Helper()
	const fields = "ImportPath,Name,Standard,Dir,GoFiles,Imports,Deps,TestImports,XTestImports"
	cmd := exec.Command("go", append([]string{"list", "-json=" + fields}, args...)...)
	cmd.Dir = "../.."
	var stderr strings.Builder
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	require.NoError(t, err, stderr.String())
	var packages []pkg
	decoder := json.NewDecoder(strings.NewReader(string(out)))
	for {
		var p pkg
		err := decoder.Decode(&p)
		if errors.Is(err, io.EOF) {
			break
		}
		require.NoError(t, err)
		packages = append(packages, p)
	}
	require.NotEmpty(t, packages, "no package matches %v", args)
	return packages
}

// within reports whether path equals, or is a subpackage of, any import path in trees.
func within(path string, trees ...string) bool {
	return slices.ContainsFunc(trees, func(tree string) bool {
		return path == tree || strings.HasPrefix(path, tree+"/")
	})
}

// requireNone fails the test if any of the packages depends on an import path in trees or on one of
// its subpackages.
func requireNone(t *testing.T, packages []pkg, why string, trees ...string) {
	t.Helper()
	for _, p := range packages {
		for _, dep := range p.Deps {
			require.False(t, within(dep, trees...), "%s depends on %s: %s", p.ImportPath, dep, why)
		}
	}
}

// imports returns the direct imports of the packages that match the patterns.
func imports(t *testing.T, patterns ...string) []string {
	t.Helper()
	var all []string
	for _, p := range list(t, patterns...) {
		all = append(all, p.Imports...)
	}
	return all
}

func standard(path string) bool {
	first, _, _ := strings.Cut(path, "/")
	return !strings.Contains(first, ".")
}

func ours(suffix string) string { return module + "/" + suffix }

func TestDeps_StorageUsesTheStandardLibraryOnly(t *testing.T) {
	for _, p := range list(t, "-deps", "./storage") {
		require.True(t, p.Standard || p.ImportPath == ours("storage"), "package storage depends on %s", p.ImportPath)
	}
}

func TestDeps_StorageHelpersAreIndependentOfServerAndBackends(t *testing.T) {
	requireNone(t, list(t, "./internal/intercept", "./internal/observe", "./internal/storeop", "./internal/wireid"),
		"it must use only the storage interfaces",
		append(drivers(), ours("server"), ours("gen"), ours("storage/internal"))...)
}

// drivers returns the database driver and migration modules.
func drivers() []string {
	return []string{"github.com/jackc/pgx", "modernc.org/sqlite", "github.com/go-sql-driver/mysql", "github.com/microsoft/go-mssqldb", "go.mongodb.org/mongo-driver"}
}

func TestDeps_ServerImportsNoBackend(t *testing.T) {
	packages := slices.DeleteFunc(list(t, "./server/..."), func(p pkg) bool {
		return within(p.ImportPath, ours("server/servertest"), ours("server/internal/replica/replicatest"))
	})
	requireNone(t, packages, "the server must use only the storage interfaces",
		append(drivers(), ours("storage/backends"), ours("storage/postgres"), ours("storage/sqlite"),
			ours("storage/mysql"), ours("storage/mssql"), ours("storage/mongodb"), ours("storage/internal/sqlengine"))...)
	for _, p := range packages {
		require.NotContains(t, p.Imports, "database/sql", p.ImportPath)
	}
}

func TestDeps_BackendsAreIndependent(t *testing.T) {
	wire := []string{ours("gen"), ours("server"), ours("storage/backends"), "google.golang.org/grpc", "google.golang.org/protobuf"}
	own := map[string][]string{
		"postgres": {"github.com/jackc/pgx"},
		"mongodb":  {"go.mongodb.org/mongo-driver"},
		"sqlite":   {"modernc.org/sqlite", ours("storage/internal/sqlengine")},
		"mysql":    {"github.com/go-sql-driver/mysql", ours("storage/internal/sqlengine")},
		"mssql":    {"github.com/microsoft/go-mssqldb", ours("storage/internal/sqlengine")},
	}
	for engine := range own {
		foreign := slices.Clone(wire)
		for other, theirs := range own {
			if other != engine {
				foreign = append(foreign, ours("storage/"+other))
				foreign = append(foreign, slices.DeleteFunc(slices.Clone(theirs), func(tree string) bool { return slices.Contains(own[engine], tree) })...)
			}
		}
		requireNone(t, list(t, "./storage/"+engine+"/..."), "a backend must not use the server or another backend", foreign...)
	}
	// Shared storage code must not depend on a backend or a driver.
	requireNone(t, list(t, "./storage/internal/..."), "shared code must be independent of the engine",
		append(append(wire, drivers()...), ours("storage/mysql"), ours("storage/mssql"))...)
	requireNone(t, list(t, "./storage/internal/core/..."), "this package must be independent of the database",
		append(append(wire, drivers()...), "database/sql", ours("storage/mysql"), ours("storage/mssql"), ours("storage/postgres"), ours("storage/internal/sqlengine"))...)
	for _, p := range list(t, "./...") {
		if !within(p.ImportPath, ours("storage/sqlite"), ours("storage/mysql"), ours("storage/mssql"), ours("storage/internal/sqlengine")) {
			require.NotContains(t, p.Imports, ours("storage/internal/sqlengine"), p.ImportPath)
		}
	}
}

func TestDeps_BackendTestsUseNoOtherBackend(t *testing.T) {
	for engine, foreign := range map[string][]string{
		"postgres": {"modernc.org/sqlite", ours("storage/sqlite")},
		"sqlite":   {"github.com/jackc/pgx", ours("storage/postgres")},
	} {
		for _, p := range list(t, "./storage/"+engine+"/...") {
			for _, imported := range slices.Concat(p.TestImports, p.XTestImports) {
				require.False(t, within(imported, foreign...), "the tests of %s import %s", p.ImportPath, imported)
			}
		}
	}
}

// Importing the client must not pull in a database driver or the server.
func TestClientDependencies(t *testing.T) {
	for _, p := range list(t, "-deps", ours("client/go")) {
		if within(p.ImportPath, module) {
			require.True(t, within(p.ImportPath, ours("client/go"), ours("gen")), "client/go depends on %s", p.ImportPath)
			continue
		}
		require.True(t, p.Standard || strings.HasPrefix(p.ImportPath, "golang.org/x/") ||
			within(p.ImportPath, "google.golang.org/grpc", "google.golang.org/protobuf", "google.golang.org/genproto/googleapis/rpc"),
			"client/go depends on %s", p.ImportPath)
	}
}

// Only pgxtx depends on pgx. With sqltx, the application chooses the driver.
func TestDeps_ClientTxHelperDependencies(t *testing.T) {
	requireNone(t, list(t, ours("client/go/sqltx"), ours("client/go/internal/...")), "the application chooses the driver",
		append(drivers(), ours("storage"), ours("server"))...)
	requireNone(t, list(t, ours("client/go/pgxtx")), "pgxtx may use only pgx and the client",
		"modernc.org/sqlite", "github.com/go-sql-driver/mysql", "github.com/microsoft/go-mssqldb", ours("storage"), ours("server"))
	for _, imported := range imports(t, ours("client/go/sqltx"), ours("client/go/pgxtx"), ours("client/go/internal/...")) {
		allowed := standard(imported) || within(imported, ours("client/go"), "github.com/jackc/pgx/v5")
		require.True(t, allowed, "a transaction helper imports %s", imported)
	}
	for _, p := range list(t, ours("client/go/...")) {
		if p.ImportPath != ours("client/go/pgxtx") {
			require.NotContains(t, p.Deps, "github.com/jackc/pgx/v5", p.ImportPath)
		}
	}
}

func TestDeps_LibrariesDoNotImportTheOpenTelemetrySDK(t *testing.T) {
	requireNone(t, list(t, ours("client/go/..."), "./server/..."), "the application provides the SDK",
		"go.opentelemetry.io/otel/sdk", "go.opentelemetry.io/otel/exporters")
}

func TestDeps_OnlyCommandsAndTestsOpenABackend(t *testing.T) {
	for _, p := range list(t, "./...") {
		if within(p.ImportPath, ours("cmd"), ours("test/testutil/testdb"), ours("test/e2e"), ours("bench")) {
			continue
		}
		require.NotContains(t, p.Imports, ours("storage/backends"), p.ImportPath)
	}
}

func TestDeps_BinariesExcludeTestCode(t *testing.T) {
	binaries := slices.DeleteFunc(list(t, "./..."), func(p pkg) bool {
		return p.Name != "main" || p.ImportPath == ours("test/testutil/withmongodb") // it only starts test servers
	})
	require.NotEmpty(t, binaries)
	requireNone(t, binaries, "test code must not be linked into a binary",
		ours("storage/storagetest"), ours("test/testutil/faults"), ours("test/testutil/testdb"), ours("test/e2e"),
		ours("test/testutil/proxy"), ours("server/servertest"), ours("server/internal/replica/replicatest"), "github.com/stretchr/testify", "pgregory.net/rapid", "go.uber.org/goleak",
		"github.com/cloudevents")
}

func TestDeps_LibrariesExcludeTestCode(t *testing.T) {
	packages := list(t, "./cmd/...", "./server/...", "./internal/...", ours("client/go/..."))
	packages = slices.DeleteFunc(packages, func(p pkg) bool {
		return p.ImportPath == ours("server/internal/replica/replicatest")
	})
	requireNone(t, packages, "it is for tests only",
		ours("test"), ours("storage/storagetest"), "github.com/stretchr/testify", "pgregory.net/rapid")
}

// The comparison benchmark must use only the public API. The test reads the source, because go list
// would download the dependencies of these modules.
func TestDeps_OtherModulesImportNoServerOrTestCode(t *testing.T) {
	for _, dir := range []string{"bench/cmd/queuebox-bench", "client/go/gormtx"} {
		requireNoImport(t, dir, ours("server"), ours("storage"), ours("internal"), ours("test"), "github.com/stretchr/testify", "pgregory.net/rapid")
	}
}

func requireNoImport(t *testing.T, dir string, trees ...string) {
	t.Helper()
	err := filepath.WalkDir("../../"+dir, func(name string, _ fs.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(name, ".go") || strings.HasSuffix(name, "_test.go") {
			return err
		}
		file, err := parser.ParseFile(token.NewFileSet(), name, nil, parser.ImportsOnly)
		require.NoError(t, err)
		for _, spec := range file.Imports {
			imported := strings.Trim(spec.Path.Value, `"`)
			require.False(t, within(imported, trees...), "%s imports %s", name, imported)
		}
		return nil
	})
	require.NoError(t, err)
}

// The comparison benchmark depends on other queues, so it must remain a separate module.
func TestDeps_ComparisonBenchmarkIsASeparateModule(t *testing.T) {
	packages := list(t, "./...")
	requireNone(t, packages, "it belongs to the module bench/cmd/queuebox-bench", "github.com/riverqueue/river", ours("bench/cmd/queuebox-bench"))
	for _, p := range packages {
		require.False(t, within(p.ImportPath, ours("bench/cmd/queuebox-bench")), "%s must be a separate module", p.ImportPath)
	}
	text, err := os.ReadFile("../../go.mod")
	require.NoError(t, err)
	require.NotContains(t, string(text), "riverqueue")
}

// layers lists the packages of a replica, lowest first. A package and its subpackages may import only
// the rows above its own.
var layers = [][]string{
	{"api"},
	{"store"},
	{"telemetry"},
	{"access"},
	{"catalog"},
	{"broker"},
	{"admin", "schedule"},
	{"diagnosis"},
	{"replica"},
}

func TestDeps_LayersImportOnlyLowerLayers(t *testing.T) {
	allowed := []string{ours("server/auth"), ours("server/options")}
	for _, row := range layers {
		var dirs []string
		for _, name := range row {
			dir := ours("server/internal/" + name)
			dirs = append(dirs, dir)
			for _, p := range list(t, "./server/internal/"+name+"/...") {
				for _, imported := range p.Deps {
					if within(imported, ours("server")) && !within(imported, dir) {
						require.True(t, within(imported, allowed...), "%s depends on %s, which is not a lower layer", p.ImportPath, imported)
					}
				}
			}
		}
		allowed = append(allowed, dirs...)
	}
}

func TestDeps_EveryInternalPackageIsALayerOrATransport(t *testing.T) {
	known := slices.Concat(append(layers, []string{"compression", "connlimit", "console", "grpcapi", "httpapi"})...)
	for _, p := range list(t, "./server/internal/...") {
		name, _, _ := strings.Cut(strings.TrimPrefix(p.ImportPath, ours("server/internal/")), "/")
		require.Contains(t, known, name, "add %s to the layers", p.ImportPath)
	}
}

func TestDeps_LayersAreIndependentOfTransports(t *testing.T) {
	const top = "./server/internal/replica"
	requireNone(t, list(t, top), "transport types belong in grpcapi", "google.golang.org/grpc", "connectrpc.com/connect", ours("gen"))
	// Only the Prometheus client may import protobuf, which it needs for its own data model.
	for _, p := range list(t, "-deps", top) {
		if within(p.ImportPath, "github.com/prometheus", "google.golang.org/protobuf") {
			continue
		}
		for _, imported := range p.Imports {
			require.False(t, within(imported, "google.golang.org/protobuf"), "%s imports %s", p.ImportPath, imported)
		}
	}
}

// A transport that used the store or the catalog would bypass authorization.
func TestDeps_TransportsOnlyConvert(t *testing.T) {
	requireNone(t, list(t, "./server/internal/connlimit"), "connlimit only manages connections", ours("server"), ours("storage"))
	for _, imported := range imports(t, "./server/internal/grpcapi/...") {
		below := within(imported, ours("server/internal/store"), ours("server/internal/catalog"))
		require.False(t, below, "grpcapi bypasses the operations by importing %s", imported)
	}
	for _, imported := range imports(t, "./server/internal/httpapi/...") {
		if !within(imported, ours("server/internal/grpcapi"), ours("server/internal/api"), ours("server/internal/access")) {
			require.False(t, within(imported, ours("server/internal"), ours("storage")), "httpapi bypasses the gateway by importing %s", imported)
		}
	}
}

func TestDeps_RelayIsIndependentOfTransportsAndProtocols(t *testing.T) {
	requireNone(t, list(t, "./server/relay/..."), "the relay calls the broker directly", "google.golang.org/grpc", ours("gen"))
	for _, p := range list(t, "./...") {
		if p.Name == "main" || within(p.ImportPath, ours("test"), ours("bench")) {
			continue
		}
		// An application that embeds the server links only the protocols that it registers.
		requireNone(t, []pkg{p}, "only programs and tests may import a protocol",
			ours("server/relay/webhook"), ours("server/relay/kafka"), ours("server/relay/amqp"), ours("server/relay/nats"))
	}
	requireNone(t, list(t, "./server"), "client libraries belong in the protocol packages",
		"github.com/twmb/franz-go", "github.com/rabbitmq", "github.com/nats-io")
}
