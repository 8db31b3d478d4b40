package backends_test

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/backends"
)

func TestOpen_SQLite(t *testing.T) {
	t.Run("an absolute path", func(t *testing.T) {
		path := filepath.Join(t.TempDir(), "a b.db")
		res, err := backends.Migrate(t.Context(), storage.Config{URL: "sqlite://" + path})
		require.NoError(t, err)
		files, err := filepath.Glob("../sqlite/migrations/*.sql")
		require.NoError(t, err)
		latest := int64(len(files))
		require.Equal(t, backends.MigrateResult{From: 0, To: latest}, res)
		res, err = backends.Migrate(t.Context(), storage.Config{URL: "sqlite://" + path})
		require.NoError(t, err)
		require.Equal(t, backends.MigrateResult{From: latest, To: latest}, res)
		openAndClose(t, "sqlite://"+filepath.Dir(path)+"/a%20b.db")
		require.FileExists(t, path)
	})
	t.Run("an absolute path with four slashes", func(t *testing.T) {
		path := filepath.Join(t.TempDir(), "q.db")
		c := storage.Config{URL: "sqlite:///" + path}
		_, err := backends.Migrate(t.Context(), c)
		require.NoError(t, err)
		require.FileExists(t, path)
		openAndClose(t, c.URL)
		findings, err := backends.Diagnose(t.Context(), c)
		require.NoError(t, err)
		for _, f := range findings {
			require.NotEqual(t, storage.SeverityFault, f.Severity, "%+v", f)
		}
	})
	t.Run("a relative path", func(t *testing.T) {
		t.Chdir(t.TempDir())
		require.NoError(t, os.Mkdir("data", 0o700))
		openAndClose(t, "sqlite://data/queuebox.db")
		require.FileExists(t, filepath.Join("data", "queuebox.db"))
	})
	t.Run("D9 unsafe durability", func(t *testing.T) {
		path := "sqlite://" + filepath.Join(t.TempDir(), "q.db") + "?synchronous=normal"
		s, err := backends.Open(t.Context(), storage.Config{URL: path})
		require.ErrorIs(t, err, storage.ErrUnsafeDurability)
		require.Nil(t, s)
		s, err = backends.Open(t.Context(), storage.Config{URL: path, AllowUnsafeDurability: true})
		require.NoError(t, err)
		require.NoError(t, s.Close())
	})
}

func openAndClose(t *testing.T, storageURL string) {
	t.Helper()
	s, err := backends.Open(t.Context(), storage.Config{URL: storageURL})
	require.NoError(t, err)
	require.Equal(t, "sqlite", s.Capabilities().Name)
	require.NoError(t, s.Close())
}

func TestOpen_RefusesOtherURLs(t *testing.T) {
	for storageURL, want := range map[string]string{
		"":                                  "scheme",
		"queuebox.db":                       "the scheme is missing; for the SQLite file write sqlite://queuebox.db",
		"/var/lib/q.sqlite":                 "write sqlite:///var/lib/q.sqlite",
		"password=secret.db":                "is not one of",
		"couchdb://user:secret@host/x":      "couchdb",
		"sqlite::memory:":                   "sqlite://",
		"sqlite:queuebox.db":                "sqlite://",
		"sqlite://":                         "needs a file",
		"sqlite://:memory:":                 "needs a file",
		"sqlite:///tmp/%zz":                 `invalid URL escape "%zz"; write a literal % as %25`,
		"sqlite:///tmp/q.db?mode=memory":    "mode",
		"sqlite:///tmp/q.db?synchronous=no": "synchronous",
	} {
		t.Run(storageURL, func(t *testing.T) {
			s, err := backends.Open(t.Context(), storage.Config{URL: storageURL})
			require.Nil(t, s)
			require.ErrorContains(t, err, want)
			require.NotContains(t, err.Error(), "secret")
			_, err = backends.Migrate(t.Context(), storage.Config{URL: storageURL})
			require.ErrorContains(t, err, want)
			require.ErrorIs(t, backends.Check(storageURL), backends.ErrURL)
			require.Empty(t, backends.File(storageURL))
		})
	}
}

func TestCheck_TranslatesOtherToolsURLs(t *testing.T) {
	for form, urls := range map[string][]string{
		"sqlite:///absolute/path or sqlite://relative/path": {
			"sqlite+aiosqlite:///q.db", "jdbc:sqlite:q.db", "sqlite3:q.db", "file:q.db", "sqlite:q.db",
		},
		"postgres://user:password@host:port/database": {
			"postgresql+psycopg://u:secret@db/q", "jdbc:postgresql://db/q?password=secret", "r2dbc:postgresql://u:secret@db/q",
			"postgis://u:secret@db/q", "pgsql:host=db;password=secret",
		},
		"mysql://user:password@host:port/database": {
			"mysql+pymysql://u:secret@db/q", "mysql2://u:secret@db/q", "JDBC:mariadb://db/q?password=secret", "mysql://u:secret@tcp(db:3306)/q",
		},
		"sqlserver://user:password@host:port?database=name": {
			"mssql+pyodbc://u:secret@db/q", "mssql://u:secret@db/q", "jdbc:sqlserver://db;password=secret", "sqlserver://db:1433;database=q;password=secret",
		},
		"mongodb://user:password@host:port/database": {"mongo://u:secret@db/q"},
	} {
		for _, wrong := range urls {
			err := backends.Check(wrong)
			require.ErrorIs(t, err, backends.ErrURL, wrong)
			require.ErrorContains(t, err, form, wrong)
			require.NotContains(t, err.Error(), "is not one of", wrong)
			require.NotContains(t, err.Error(), "secret", wrong)
		}
	}
}

func TestOpen_PostgresHidesThePassword(t *testing.T) {
	s, err := backends.Open(t.Context(), storage.Config{URL: "postgres://someone:secret@127.0.0.1:1/x?connect_timeout=2"})
	require.Nil(t, s)
	require.ErrorIs(t, err, storage.ErrUnavailable)
	require.NotContains(t, err.Error(), "secret")
}

func TestBackends_CheckAndFile(t *testing.T) {
	require.NoError(t, backends.Check("sqlite://a%20b.db?synchronous=full"))
	require.Equal(t, "a b.db", backends.File("sqlite://a%20b.db"))
	require.NoError(t, backends.Check("postgres://someone:secret@db/q"))
	require.Empty(t, backends.File("postgres://someone:secret@db/q"))
	for _, wrong := range []string{"postgres://someone:%zzsecret@db/q", "postgres://someone:secret@db:port/q", "postgres://db/q?pooler=secretive"} {
		err := backends.Check(wrong)
		require.ErrorIs(t, err, backends.ErrURL)
		require.NotContains(t, err.Error(), "someone")
	}
	require.ErrorContains(t, backends.Check("postgres://someone:%zz@db/q"), "%25 is %")
}

func TestMySQLURLs(t *testing.T) {
	for _, good := range []string{
		"mysql://someone:secret@db/q", "mariadb://someone:se%40cret@db:3307/q?tls=true", "mysql://someone:secret@[::1]:3306/q?tls=false",
		"mysql://someone:secret@/q?socket=/run/mysqld/mysqld.sock", "mysql://someone@db/q?cluster=one-writer&tls=skip-verify",
	} {
		require.NoError(t, backends.Check(good), good)
		require.Empty(t, backends.File(good))
	}
	for wrong, want := range map[string]string{
		"mysql://someone:%zzsecret@db/q":                   "%25 is %",
		"mysql://someone:secret@db:port/q":                 "percent-encoded",
		"mysql://someone:secret@db:0/q":                    "percent-encoded",
		"mysql:someone:secret@db/q":                        "mysql://user:password@host:port/database",
		"mysql://db/q":                                     "has no user",
		"mysql://someone:secret@db":                        "has no database",
		"mysql://someone:secret@db/q/r":                    "invalid database name",
		"mysql://someone:secret@db/q%60":                   "invalid database name",
		"mysql://someone:secret@/q":                        "has no host",
		"mysql://someone:secret@db/q?socket=/x":            "both a host and a socket",
		"mysql://someone:secret@db/q?sslmode=require":      `unknown URL parameter "sslmode"; supported parameters are tls, ca`,
		"mysql://someone:secret@db/q?tls=true&tls=false":   "more than once",
		"mysql://someone:secret@db/q?tls=sometimes":        "must be true, skip-verify, preferred or false",
		"mysql://someone:secret@db/q?ca=/nowhere/ca.pem":   "no such file",
		"mysql://someone:secret@db/q?cert=/nowhere/me.pem": "must be set together",
		"mysql://someone:secret@/q?socket=/x&tls=true":     "server-name",
		"mysql://someone:secret@db/q?cluster=many":         "one-writer",
	} {
		err := backends.Check(wrong)
		require.ErrorIs(t, err, backends.ErrURL, wrong)
		require.ErrorContains(t, err, want, wrong)
		require.NotContains(t, err.Error(), "secret", wrong)
	}
}

func TestOpen_MySQLHidesThePassword(t *testing.T) {
	s, err := backends.Open(t.Context(), storage.Config{URL: "mysql://someone:secret@127.0.0.1:1/x"})
	require.Nil(t, s)
	require.ErrorIs(t, err, storage.ErrUnavailable)
	require.NotContains(t, err.Error(), "secret")
	require.NotContains(t, err.Error(), "someone")
}

func TestSQLServerURLs(t *testing.T) {
	for _, good := range []string{
		"sqlserver://someone:secret@db?database=q", "sqlserver://someone:se%40cret@db:1444?database=q&encrypt=strict",
		"sqlserver://someone:secret@db/INSTANCE?database=q&encrypt=true&trustservercertificate=true",
	} {
		require.NoError(t, backends.Check(good), good)
		require.Empty(t, backends.File(good))
	}
	for _, wrong := range []string{
		"sqlserver://someone:%zzsecret@db?database=q", "sqlserver://someone:secret@db", "sqlserver://someone:secret@db?database=q&sslmode=secret",
	} {
		err := backends.Check(wrong)
		require.ErrorIs(t, err, backends.ErrURL, wrong)
		require.NotContains(t, err.Error(), "secret", wrong)
	}
	for _, open := range []func() error{
		func() error {
			s, err := backends.Open(t.Context(), storage.Config{URL: "sqlserver://someone:secret@127.0.0.1:1?database=q"})
			require.Nil(t, s)
			return err
		},
		func() error {
			_, err := backends.Migrate(t.Context(), storage.Config{URL: "sqlserver://someone:secret@127.0.0.1:1?database=q"})
			return err
		},
	} {
		err := open()
		require.ErrorIs(t, err, storage.ErrUnavailable)
		require.NotContains(t, err.Error(), "secret")
		require.NotContains(t, err.Error(), "someone")
	}
}

// With an unescaped "?" and "=", the rest of a password looks like a URL parameter.
func TestCheck_PasswordThatResemblesAParameter(t *testing.T) {
	for _, scheme := range []string{"postgres", "mysql", "sqlserver", "mongodb"} {
		for _, password := range []string{"123?secret=x", "12/3?secret=x", "a@b?secret=x", "1?a=b&secret=x", "1?user=a@b&secret=x"} {
			for _, rest := range []string{"db", "db/q", "db:5432?database=q"} {
				bad := scheme + "://someone:" + password + "@" + rest
				err := backends.Check(bad)
				if scheme == "postgres" && err == nil {
					continue // a valid URL, because any parameter can be a PostgreSQL setting
				}
				require.ErrorContains(t, err, "must be percent-encoded", bad)
				require.NotContains(t, err.Error(), "secret", bad)
			}
		}
	}
	for _, bad := range []string{"postgres://someone:1/secret@db/q", "postgres://someone:1?secret@db/q", "postgres://someone:1?a=b#secret@db/q"} {
		require.ErrorContains(t, backends.Check(bad), "must be percent-encoded", bad)
	}
	for _, good := range []string{
		"postgres://someone:secret@db/q?options=-c%20role%3Dsomeone@example",
		"postgres://db/q?fallback_application_name=someone@example",
		"mysql://someone:secret@db/q?server-name=a@b",
		"sqlserver://someone:secret@db?database=q&workstation+id=someone@example",
		"mongodb://someone:secret@db/q?appName=someone@example",
		"postgres://db:5432?user=someone@example&application_name=a/b",
		"postgres://db:5432?user=someone&password=p@ss/word",
		"postgres://db:5432?passfile=/home/someone@example/pgpass",
		"sqlserver://someone:secret@db:1433?database=q&app+name=someone@example",
		"postgres://db:5432/q?application_name=someone@example/a",
		"postgres://someone:secret@db:5432?application_name=someone@example/a",
	} {
		require.NoError(t, backends.Check(good), good)
	}
}

func TestCheck_NamesUnreadableTLSFile(t *testing.T) {
	missing := filepath.Join(t.TempDir(), "ca.pem")
	err := backends.Check("postgres://someone:secret@db/q?sslmode=verify-full&sslrootcert=" + missing)
	require.ErrorContains(t, err, "cannot read a certificate, key or service file: open "+missing)
	require.NotContains(t, err.Error(), "secret")
}
