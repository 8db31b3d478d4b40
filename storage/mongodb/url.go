package mongodb

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"net/url"
	"slices"
	"strings"
	"time"

	"go.mongodb.org/mongo-driver/v2/mongo/options"
	"go.mongodb.org/mongo-driver/v2/mongo/readconcern"
	"go.mongodb.org/mongo-driver/v2/mongo/writeconcern"

	"github.com/queuebox/queuebox/storage/internal/core"
	"github.com/queuebox/queuebox/storage/internal/doctor"
)

// selectionTimeout is how long a call waits for a primary, unless the URL sets its own limit.
const selectionTimeout = 3 * time.Second

// driverParameters lists, in lower case, the URL parameters that are passed to the driver
// unchecked. parseURL refuses unknown parameters, because the driver would silently ignore a
// misspelled one.
func driverParameters() []string {
	return strings.Fields(`appname authmechanism authmechanismproperties authsource compressors connecttimeoutms directconnection
		heartbeatfrequencyms localthresholdms maxconnecting maxidletimems maxpoolsize minpoolsize replicaset retryreads retrywrites
		serverselectiontimeoutms srvmaxhosts srvservicename ssl tls tlscafile tlscertificatekeyfile tlscertificatekeyfilepassword
		tlsdisableocspendpointcheck tlsinsecure zlibcompressionlevel zstdcompressionlevel`)
}

var errInvalidURL = errors.New("invalid URL; check the hosts and parameter values, and percent-encode the characters @ : / and ? in the password")

// address is a checked connection string.
type address struct {
	database string
	// unsafe lists the parameters that weaken the write concern.
	unsafe doctor.Startup
}

// CheckURL validates a connection string without connecting. The error contains no credentials.
func CheckURL(text string) error {
	_, err := parseURL(text)
	return err
}

// parseURL validates a connection string. It splits the string itself, because url.Parse can reject
// a comma-separated list of hosts.
func parseURL(text string) (a address, err error) {
	_, rest, _ := strings.Cut(text, "://")
	rest, rawQuery, _ := strings.Cut(rest, "?")
	hosts, path, _ := strings.Cut(rest, "/")
	if strings.Contains(path, "@") {
		return a, errors.New("the URL has an @ in its path; percent-encode the characters @ / and ? in the password")
	}
	if at := strings.LastIndex(hosts, "@"); at >= 0 && !isEncoded(hosts[:at]) {
		return a, errInvalidURL
	}

	if a.database, err = url.PathUnescape(path); err != nil || hosts == "" || a.database == "" {
		return a, errors.New("a database name must follow the hosts, as in mongodb://user:password@host:27017/queuebox?authSource=admin")
	}
	if strings.ContainsAny(a.database, `/\. "$`) || len(a.database) > 63 || slices.Contains([]string{"admin", "config", "local"}, a.database) {
		return a, errors.New(`the database name must have at most 63 bytes, contain none of / \ . " $ or space, and not be admin, config or local`)
	}

	query, err := url.ParseQuery(rawQuery)
	if err != nil {
		return a, errors.New("the parameters are not correctly percent-encoded")
	}
	for name, values := range query {
		if len(values) > 1 {
			return a, fmt.Errorf("parameter %q is set more than once", name)
		}

		lower := strings.ToLower(name)
		value := values[0]
		switch {
		case lower == "w" && value == "0":
			return a, errors.New("transactions need acknowledged writes; remove w=0")
		case lower == "w" && value != "majority", lower == "journal" && value != "true":
			a.unsafe.Add(doctor.Durability, fmt.Sprintf("the write concern is %s=%s", name, value), "remove that parameter from --storage", "")
		case lower == "readpreference" && value != "primary":
			return a, errors.New("QueueBox reads only from the primary; remove the parameter readPreference")
		case lower == "w", lower == "journal", lower == "readpreference", slices.Contains(driverParameters(), lower):
		default:
			return a, fmt.Errorf("unsupported parameter %q; see docs/reference/mongodb.md", name)
		}
	}

	return a, nil
}

// isEncoded reports whether the "user:password" of a URL is correctly percent-encoded.
func isEncoded(login string) bool {
	_, err := url.PathUnescape(login)
	return err == nil && !strings.Contains(login, "@") && strings.Count(login, ":") <= 1
}

func (a address) clientOptions(cfg Config) (*options.ClientOptions, error) {
	o, err := driverOptions(cfg.URL)
	if err != nil {
		return nil, err
	}
	name := appNamePrefix(a.database)
	if o.AppName != nil {
		name += *o.AppName
	}
	concern := writeconcern.WriteConcern{W: "majority", Journal: new(true)}
	if given := o.WriteConcern; given != nil && given.W != nil {
		concern.W = given.W
	}
	if given := o.WriteConcern; given != nil && given.Journal != nil {
		concern.Journal = given.Journal
	}
	if cfg.MaxConns > 0 {
		o.SetMaxPoolSize(uint64(cfg.MaxConns))
	}
	return o.SetWriteConcern(&concern).SetReadConcern(readconcern.Majority()).SetAppName(name), nil
}

// appNamePrefix returns the prefix of the application name (appName) that a store's connections
// report to MongoDB.
func appNamePrefix(database string) string { return "queuebox/" + database + "/" }

// describeURL returns an error that explains why the driver rejected a URL. It omits the driver's
// own message, which can quote the password.
func describeURL(err error) error {
	if file, ok := errors.AsType[*fs.PathError](err); ok {
		return fmt.Errorf("cannot read a file that the URL names: %w", file)
	}
	return cmp.Or(core.NetworkCause(err, ""), errInvalidURL)
}

// localReads returns database options with the "local" read concern. Administrative commands need
// it, because they do not support the "majority" read concern that the client uses by default.
func localReads() *options.DatabaseOptionsBuilder {
	return options.Database().SetReadConcern(readconcern.Local())
}
