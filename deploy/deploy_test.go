// Package deploy_test validates the Compose, Docker, Prometheus and workflow files, which no build
// step checks.
package deploy_test

import (
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v3"

	"github.com/queuebox/queuebox/internal/config"
	"github.com/queuebox/queuebox/storage/backends"
	"github.com/queuebox/queuebox/test/testutil/need"
	"github.com/queuebox/queuebox/test/testutil/testdb"
)

func read(t *testing.T, path ...string) string {
	t.Helper()
	content, err := os.ReadFile(filepath.Join(append([]string{".."}, path...)...))
	require.NoError(t, err)
	return string(content)
}

// decode parses a YAML file and rejects duplicate and unknown keys.
func decode(t *testing.T, into any, path ...string) {
	t.Helper()
	decoder := yaml.NewDecoder(strings.NewReader(read(t, path...)))
	decoder.KnownFields(true)
	require.NoError(t, decoder.Decode(into), path)
}

// compose is the subset of the Compose specification that docker-compose.yml uses.
type compose struct {
	Name     string              `yaml:"name"`
	Services map[string]service  `yaml:"services"`
	Volumes  map[string]struct{} `yaml:"volumes"`
}

type service struct {
	Image string `yaml:"image"`
	Build struct {
		Context string `yaml:"context"`
	} `yaml:"build"`
	Profiles        []string          `yaml:"profiles"`
	Environment     map[string]string `yaml:"environment"`
	Entrypoint      []string          `yaml:"entrypoint"`
	Command         []string          `yaml:"command"`
	MemLimit        string            `yaml:"mem_limit"`
	Ports           []string          `yaml:"ports"`
	Volumes         []string          `yaml:"volumes"`
	DependsOn       yaml.Node         `yaml:"depends_on"`
	Restart         string            `yaml:"restart"`
	StopGracePeriod string            `yaml:"stop_grace_period"`
	Healthcheck     *struct {
		Test     []string `yaml:"test"`
		Interval string   `yaml:"interval"`
		Timeout  string   `yaml:"timeout"`
		Retries  int      `yaml:"retries"`
	} `yaml:"healthcheck"`
}

func TestComposeFile(t *testing.T) {
	var c compose
	decode(t, &c, "docker-compose.yml")

	variables := map[string]bool{}
	for _, option := range config.Table() {
		variables[option.Env] = true
	}
	for name := range c.Services["server"].Environment {
		require.True(t, variables[name], "%s is not a server option", name)
	}
	published := map[string]string{}
	for name, s := range c.Services {
		require.NotEqual(t, s.Image == "", s.Build.Context == "", "%s must set exactly one of image and build", name)
		for _, port := range s.Ports {
			require.Regexp(t, `^127\.0\.0\.1:\d+:\d+$`, port, name)
			host := strings.Split(port, ":")[1]
			require.Empty(t, published[host], "host port %s is published twice", host)
			published[host] = name
		}
		for _, volume := range s.Volumes {
			source, _, found := strings.Cut(volume, ":")
			require.True(t, found, volume)
			if strings.HasPrefix(source, ".") {
				require.FileExists(t, filepath.Join("..", source))
				continue
			}
			require.Contains(t, c.Volumes, source)
		}
		if s.Build.Context != "" {
			require.Empty(t, s.Volumes, "%s: a mounted file keeps the clone's mode, so the server may be unable to read it", name)
		}
	}
	// Each storage URL must be valid and match its database's credentials.
	postgres, mariadb, mysql, mssql := env(c, "postgres"), env(c, "mariadb"), env(c, "mysql"), env(c, "sqlserver")
	for service, want := range map[string]string{
		"server": "postgres://" + postgres["POSTGRES_USER"] + ":" + postgres["POSTGRES_PASSWORD"] + "@postgres:5432/" +
			postgres["POSTGRES_DB"] + "?sslmode=disable",
		"server-mariadb": "mariadb://" + mariadb["MARIADB_USER"] + ":" + mariadb["MARIADB_PASSWORD"] + "@mariadb:3306/" +
			mariadb["MARIADB_DATABASE"],
		"server-mysql": "mysql://" + mysql["MYSQL_USER"] + ":" + mysql["MYSQL_PASSWORD"] + "@mysql:3306/" + mysql["MYSQL_DATABASE"],
		"server-sqlserver": "sqlserver://sa:" + mssql["MSSQL_SA_PASSWORD"] +
			"@sqlserver:1433?database=queuebox&TrustServerCertificate=true",
		"server-mongodb": "mongodb://mongodb:27017/queuebox?replicaSet=queuebox",
	} {
		require.Equal(t, want, env(c, service)["QUEUEBOX_STORAGE"], service)
		require.NoError(t, backends.Check(want), service)
	}
	require.Contains(t, c.Services["sqlserver-database"].Command[0], "CREATE DATABASE queuebox; ALTER DATABASE queuebox SET ALLOW_SNAPSHOT_ISOLATION ON;")
	require.Equal(t, mssql["MSSQL_SA_PASSWORD"], env(c, "sqlserver-database")["MSSQL_SA_PASSWORD"])
}

func env(c compose, service string) map[string]string { return c.Services[service].Environment }

// Engines other than PostgreSQL must be opt-in Compose profiles, so that a plain "docker compose
// up" does not start them. Their health checks must run a query.
func TestComposeProfiles(t *testing.T) {
	var c compose
	decode(t, &c, "docker-compose.yml")
	for _, profile := range []string{"mariadb", "mysql", "sqlserver", "mongodb"} {
		database, server := c.Services[profile], c.Services["server-"+profile]
		require.Equal(t, []string{profile}, database.Profiles)
		require.Equal(t, []string{profile}, server.Profiles)
		want := maps.Clone(env(c, "server"))
		want["QUEUEBOX_STORAGE"] = server.Environment["QUEUEBOX_STORAGE"]
		require.Equal(t, want, server.Environment)
		require.NotNil(t, database.Healthcheck, profile)
		query := "SELECT 1"
		if profile == "mongodb" {
			query = "isWritablePrimary"
		}
		require.Contains(t, strings.Join(database.Healthcheck.Test, " "), query, profile)
		require.GreaterOrEqual(t, database.Healthcheck.Retries, 60, "the first start needs time to initialize the data directory")
	}
	for _, always := range []string{"server", "postgres", "prometheus"} {
		require.Empty(t, c.Services[always].Profiles)
	}
}

func TestDeploy_PrometheusScrapesTheServer(t *testing.T) {
	var c compose
	decode(t, &c, "docker-compose.yml")
	var p struct {
		Global struct {
			ScrapeInterval     string `yaml:"scrape_interval"`
			EvaluationInterval string `yaml:"evaluation_interval"`
		} `yaml:"global"`
		RuleFiles     []string `yaml:"rule_files"`
		ScrapeConfigs []struct {
			JobName       string `yaml:"job_name"`
			StaticConfigs []struct {
				Targets []string `yaml:"targets"`
			} `yaml:"static_configs"`
		} `yaml:"scrape_configs"`
	}
	decode(t, &p, "deploy", "prometheus.yml")
	require.Contains(t, c.Services["prometheus"].Volumes, "./deploy/alerts.yml:/etc/prometheus/"+p.RuleFiles[0]+":ro")
	listen := c.Services["server"].Environment["QUEUEBOX_METRICS_LISTEN"]
	require.Equal(t, []string{strings.Replace(listen, "0.0.0.0", "server", 1)}, p.ScrapeConfigs[0].StaticConfigs[0].Targets)
}

func TestDeploy_DockerfileUsesTheModulesGoVersion(t *testing.T) {
	const version = `(\d+\.\d+)`
	require.Equal(t, matches(t, `^go `+version, read(t, "go.mod")), matches(t, `^FROM .*golang:`+version, read(t, "Dockerfile")))
}

// A test without its database or toolchain is skipped, and a pattern that matches no test succeeds.
func TestDeploy_WorkflowCannotPassWithoutRunningItsTests(t *testing.T) {
	var w struct {
		Jobs map[string]struct {
			Env   map[string]string
			Steps []struct{ Env map[string]string }
		}
	}
	workflow := read(t, ".github", "workflows", "ci.yml")
	require.NoError(t, yaml.Unmarshal([]byte(workflow), &w))
	for name, components := range map[string][]string{
		"postgres":  {"postgres"},
		"mysql":     {"mysql"},
		"sqlserver": {"mssql", "python", "typescript", "java"},
	} {
		required := w.Jobs[name].Env[need.EnvRequire]
		for _, step := range w.Jobs[name].Steps {
			required += "," + step.Env[need.EnvRequire]
		}
		require.Subset(t, strings.Split(required, ","), components, "%s of the job %s", need.EnvRequire, name)
	}
	// Under another name, these would be ignored, and the matrix would test one configuration twice.
	require.Contains(t, w.Jobs["sqlserver"].Env, testdb.EnvMSSQLSnapshot)
	require.Contains(t, w.Jobs["sqlserver"].Env, testdb.EnvMSSQLOptimizedLocking)

	for _, m := range regexp.MustCompile(`-run '\^(Test\w+)\$' (\S+)`).FindAllStringSubmatch(workflow, -1) {
		shell(t, "..", `grep -q "^func $1(" "$2"/*_test.go || { echo "$2 has no $1"; exit 1; }`, m[1], m[2])
	}
}
