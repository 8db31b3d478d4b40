package mysql

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/url"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"

	driversql "github.com/go-sql-driver/mysql"

	"github.com/queuebox/queuebox/storage/internal/core"
)

// target holds the connection settings parsed from a database URL.
type target struct {
	config *driversql.Config
	// oneWriter is true if the URL has cluster=one-writer, by which the operator confirms that all
	// QueueBox replicas connect to the same database node.
	oneWriter bool
	// logins, if not nil, counts the connections opened by the pools that target.pool creates.
	logins *atomic.Int64
	// current, if not nil, provides the credentials for each connection of those pools.
	current *core.Reloader[target]
}

// errURL reports a malformed URL. It omits the URL and the parser's error, which could contain a
// password.
var errURL = errors.New("mysql: invalid URL: want mysql://user:password@host:port/database; " +
	"special characters in the user name and password must be percent-encoded (%25 is %, %40 is @, %2F is /, %23 is #, %20 is a space)")

// parameters lists the supported URL parameters.
var parameters = []string{"tls", "ca", "cert", "key", "server-name", "socket", "cluster"}

// CheckURL validates a URL without connecting. The error never contains credentials.
func CheckURL(raw string) error {
	_, err := parseURL(raw)
	return err
}

func parseURL(raw string) (target, error) {
	u, err := url.Parse(raw)
	if err != nil || (u.Scheme != "mysql" && u.Scheme != "mariadb") || u.Opaque != "" || u.Fragment != "" {
		return target{}, errURL
	}

	q, err := url.ParseQuery(u.RawQuery)
	if err != nil {
		return target{}, errURL
	}
	for name, values := range q {
		if name == "schema" {
			return target{}, errors.New("mysql: URL parameter schema is not supported; give each installation its own database: mysql://user:password@host:port/database")
		}
		if !slices.Contains(parameters, name) {
			return target{}, fmt.Errorf("mysql: unknown URL parameter %q; supported parameters are %s", name, strings.Join(parameters, ", "))
		}
		if len(values) > 1 {
			return target{}, fmt.Errorf("mysql: URL parameter %q is set more than once", name)
		}
	}

	c := driversql.NewConfig()
	c.User = u.User.Username()
	c.Passwd, _ = u.User.Password()
	if c.User == "" {
		return target{}, errors.New("mysql: the URL has no user; want mysql://user:password@host:port/database")
	}

	c.DBName = strings.TrimPrefix(u.Path, "/")
	switch {
	case c.DBName == "":
		return target{}, errors.New("mysql: the URL has no database; want mysql://user:password@host:port/database")
	case strings.ContainsAny(c.DBName, "/`\x00") || len(c.DBName) > 64:
		return target{}, errors.New("mysql: invalid database name in the URL; want at most 64 bytes, without / or `")
	}

	switch socket := q.Get("socket"); {
	case socket != "" && u.Host != "":
		return target{}, errors.New("mysql: the URL has both a host and a socket; remove one")
	case socket != "":
		c.Net = "unix"
		c.Addr = socket
	case u.Hostname() == "":
		return target{}, errors.New("mysql: the URL has no host; for a socket, use mysql://user:password@/database?socket=/path")
	default:
		port := u.Port()
		if port == "" {
			port = "3306"
		}
		if n, err := strconv.Atoi(port); err != nil || n < 1 || n > 65535 {
			return target{}, errURL
		}
		c.Net = "tcp"
		c.Addr = net.JoinHostPort(u.Hostname(), port)
	}

	if err := configureTLS(c, q, u.Hostname()); err != nil {
		return target{}, err
	}

	t := target{config: c}
	switch q.Get("cluster") {
	case "":
	case "one-writer":
		t.oneWriter = true
	default:
		return target{}, errors.New(`mysql: URL parameter "cluster" must be "one-writer" or omitted`)
	}

	c.Timeout = connectTimeout
	c.ParseTime = true
	c.ClientFoundRows = true // count matched rows, not changed rows
	c.InterpolateParams = true
	c.MultiStatements = true          // saves round trips within a transaction
	c.Logger = &driversql.NopLogger{} // the driver also returns the errors that it logs
	return t, nil
}

// configureTLS applies the URL's TLS parameters. If the URL has none, the connection uses TLS when
// the server supports it, without verifying the server's certificate.
func configureTLS(c *driversql.Config, q url.Values, host string) error {
	mode := q.Get("tls")
	ca := q.Get("ca")
	cert := q.Get("cert")
	key := q.Get("key")
	if mode == "" && (ca != "" || cert != "" || key != "" || q.Get("server-name") != "") {
		mode = "true"
	}

	conf := &tls.Config{MinVersion: tls.VersionTLS12, ServerName: host}
	if name := q.Get("server-name"); name != "" {
		conf.ServerName = name
	}

	if mode != "true" && (ca != "" || q.Get("server-name") != "") {
		return errors.New("mysql: URL parameters ca and server-name require tls=true; other modes do not verify the certificate")
	}
	if mode == "false" && (cert != "" || key != "") {
		return errors.New("mysql: URL parameters cert and key require TLS; remove tls=false")
	}

	switch mode {
	case "true":
		if conf.ServerName == "" {
			return errors.New("mysql: tls=true over a socket needs server-name in the URL")
		}
		c.AllowCleartextPasswords = true // for token logins; only a verified server receives the password
	case "skip-verify":
		conf.InsecureSkipVerify = true // the URL asks for no verification
	case "", "preferred":
		conf.InsecureSkipVerify = true // this mode also accepts plaintext, so verification would add nothing
		c.AllowFallbackToPlaintext = true
	case "false":
		return nil
	default:
		return errors.New("mysql: URL parameter tls must be true, skip-verify, preferred or false")
	}

	if ca != "" {
		pem, err := os.ReadFile(ca)
		if err != nil {
			return fmt.Errorf("mysql: URL parameter ca: %w", err)
		}
		conf.RootCAs = x509.NewCertPool()
		if !conf.RootCAs.AppendCertsFromPEM(pem) {
			return errors.New("mysql: URL parameter ca: the file contains no PEM certificate")
		}
	}

	if (cert == "") != (key == "") {
		return errors.New("mysql: URL parameters cert and key must be set together")
	}
	if cert != "" {
		pair, err := tls.LoadX509KeyPair(cert, key)
		if err != nil {
			return fmt.Errorf("mysql: URL parameters cert and key: %w", err)
		}
		conf.Certificates = []tls.Certificate{pair}
	}

	c.TLS = conf
	return nil
}
