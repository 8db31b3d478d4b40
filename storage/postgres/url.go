package postgres

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/queuebox/queuebox/storage/internal/core"
	"github.com/queuebox/queuebox/storage/internal/sqlfile"
)

// connectTimeout is the default for the URL's connect_timeout.
const connectTimeout = 5 * time.Second

// target is a parsed URL.
type target struct {
	config *pgxpool.Config
	schema sqlfile.Schema
	pooler poolerMode
}

// errURL omits the URL and the parser's error, which could contain a password.
var errURL = errors.New("postgres: invalid URL: want postgres://user:password@host:port/database with valid parameter values; " +
	"special characters in the user name and password must be percent-encoded (%25 is %, %40 is @, %2F is /)")

// CheckURL validates a URL without connecting. The error never contains credentials.
func CheckURL(raw string) error {
	_, err := parseURL(raw)
	return err
}

// parseURL validates a URL and converts it to a pgx configuration. It handles the schema and pooler
// parameters itself, so that pgx does not send them to PostgreSQL.
func parseURL(raw string) (target, error) {
	u, err := url.Parse(raw)
	if err != nil || (u.Scheme != "postgres" && u.Scheme != "postgresql") {
		return target{}, errURL
	}

	c, err := pgxpool.ParseConfig(u.String())
	if pathErr, ok := errors.AsType[*fs.PathError](err); ok {
		return target{}, fmt.Errorf("postgres: cannot read a certificate, key or service file: %w", pathErr)
	}
	if err != nil {
		return target{}, errURL
	}

	t := target{schema: sqlfile.DefaultSchema}
	// pgx stores unrecognized URL parameters, including schema and pooler, in RuntimeParams. It sends
	// every entry of that map to PostgreSQL as a session setting.
	settings := c.ConnConfig.RuntimeParams
	if name, ok := settings["schema"]; ok {
		if t.schema, err = sqlfile.ParseSchema(name); err != nil {
			return target{}, fmt.Errorf("postgres: %w", err)
		}
	}

	t.pooler = poolerMode(settings["pooler"])
	switch t.pooler {
	case detectPooler, transactionPooler, sessionPooler:
	default:
		return target{}, fmt.Errorf("postgres: pooler=%q in the URL: want transaction or session, or omit it to detect a pooler", t.pooler)
	}

	delete(settings, "schema")
	delete(settings, "pooler")
	if err := cmp.Or(checkParameters(u.Query()), checkSettings(settings, t.schema)); err != nil {
		return target{}, fmt.Errorf("postgres: %w", err)
	}

	if c.ConnConfig.ConnectTimeout == 0 {
		c.ConnConfig.ConnectTimeout = connectTimeout
	}
	// A burst, such as the first run of all maintenance jobs, grows the pool. By default, pgx would
	// keep those connections from other replicas for half an hour.
	if q := u.Query(); !q.Has("pool_max_conn_idle_time") && !q.Has("pool_health_check_period") {
		c.MaxConnIdleTime = 30 * time.Second
		c.HealthCheckPeriod = 5 * time.Second
	}
	if _, ok := c.ConnConfig.RuntimeParams["application_name"]; !ok {
		c.ConnConfig.RuntimeParams["application_name"] = "queuebox"
	}

	// QueryExecModeExec works behind any pooler. In that mode results arrive as text, and pgx can
	// parse timestamps only in ISO format. Setting DateStyle does not affect other clients, because
	// poolers track it per client.
	c.ConnConfig.DefaultQueryExecMode = pgx.QueryExecModeExec
	settings["DateStyle"] = "ISO"

	otherHost := func(f *pgconn.FallbackConfig) bool { return f.Host != c.ConnConfig.Host || f.Port != c.ConnConfig.Port }
	if c.ConnConfig.ValidateConnect != nil || slices.ContainsFunc(c.ConnConfig.Fallbacks, otherHost) {
		c.ConnConfig.ValidateConnect = requireWritable
	}
	c.ConnConfig.AfterConnect = refuseUnverifiedEngine
	t.config = c
	return t, nil
}

// checkParameters rejects URL parameters that are repeated, that QueueBox would override, or that
// could select a read-only server.
func checkParameters(query url.Values) error {
	for name, values := range query {
		if len(values) > 1 {
			return fmt.Errorf("URL parameter %q is set more than once", name)
		}
		switch name {
		case "pool_max_conns":
			return errors.New("URL parameter pool_max_conns is not supported; use --max-conns")
		case "pool_ping_timeout", "default_query_exec_mode", "statement_cache_capacity", "description_cache_capacity":
			return fmt.Errorf("QueueBox chooses %s itself; remove it from the URL", name)
		case "target_session_attrs":
			if values[0] != "read-write" && values[0] != "primary" {
				return fmt.Errorf("target_session_attrs=%s can select a server that does not accept writes; remove it from the URL", values[0])
			}
		}
	}
	return nil
}

// optionSetting matches "-c name=value" and "--name=value" in the options parameter.
var optionSetting = regexp.MustCompile(`(?:-c|--)[\s+]*([\w.-]+)=(\S*)`)

// checkSettings rejects PostgreSQL settings that QueueBox would override, and a search path that
// differs from QueueBox's schema.
func checkSettings(settings map[string]string, schema sqlfile.Schema) error {
	all := maps.Clone(settings)
	for _, option := range optionSetting.FindAllStringSubmatch(settings["options"], -1) {
		all[strings.ReplaceAll(option[1], "-", "_")] = option[2]
	}

	for name, value := range all {
		name = strings.ToLower(name)
		switch {
		case (name == "search_path" || name == "currentschema") && value != string(schema):
			return fmt.Errorf("%s=%s does not select QueueBox's schema; remove it from the URL or PGOPTIONS, and add schema=NAME to the URL", name, value)
		case name == "datestyle", strings.Contains(sessionSettings, "set_config('"+name+"'"):
			return fmt.Errorf("QueueBox sets %s itself; remove it from the URL or PGOPTIONS", name)
		}
	}
	return nil
}

// connConfig returns the configuration for a connection outside the pool. The connection may
// lead to a pooler, so the caller must not create session state on it.
func (t target) connConfig() *pgx.ConnConfig { return t.config.ConnConfig.Copy() }

// reloader returns the source of the configurations for new connections. t is the parsed form
// of raw, and current, if not nil, returns later versions of raw.
func (t target) reloader(raw string, current func() string, log *slog.Logger) *core.Reloader[target] {
	first := t.config.ConnConfig
	return core.NewReloader(t, raw, current, func(raw string) (target, error) {
		next, err := parseURL(raw)
		if err != nil {
			return target{}, err
		}

		// A service file can also name the host, and the database defaults to the user's name.
		c := next.config.ConnConfig
		if c.Host != first.Host || c.Port != first.Port || c.Database != first.Database {
			return target{}, errors.New("postgres: the host or database has changed; restart the server to use it")
		}
		if c.Database == "" && c.User != first.User {
			c.Database = first.User
		}
		return next, nil
	}, log)
}
