package mssql

import (
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strings"

	"github.com/microsoft/go-mssqldb/msdsn"

	"github.com/queuebox/queuebox/storage/internal/sqlfile"
)

// target holds the connection settings parsed from a database URL.
type target struct {
	config msdsn.Config
	schema sqlfile.Schema
}

// errURL reports a malformed URL. It omits the URL and the parser's error, which could contain a
// password.
var errURL = errors.New("mssql: invalid URL: want sqlserver://user:password@host:port?database=name; " +
	"special characters in the user name and password must be percent-encoded (%25 is %, %40 is @, %2F is /, %23 is #, %20 is a space)")

// parameters lists the driver parameters allowed in a URL. Others could change value encoding (guid
// conversion, timezone) or timeouts.
var parameters = []string{
	msdsn.Database, msdsn.Encrypt, msdsn.TrustServerCertificate, msdsn.Certificate, msdsn.ServerCertificate,
	msdsn.HostNameInCertificate, msdsn.TLSMin, msdsn.AppName, msdsn.KeepAlive, msdsn.PacketSize, msdsn.WorkstationID,
	msdsn.MultiSubnetFailover, msdsn.FailoverPartner, msdsn.FailOverPort, "schema",
}

// CheckURL validates a URL without connecting. The error never contains credentials.
func CheckURL(raw string) error {
	_, err := parseURL(raw)
	return err
}

func parseURL(raw string) (target, error) {
	u, err := url.Parse(raw)
	if err != nil || u.Scheme != "sqlserver" || u.Opaque != "" || u.Fragment != "" {
		return target{}, errURL
	}
	q, err := url.ParseQuery(u.RawQuery)
	if err != nil {
		return target{}, errURL
	}
	var database string
	for name, given := range q {
		if !slices.Contains(parameters, strings.ToLower(name)) {
			return target{}, fmt.Errorf("mssql: unknown URL parameter %q; supported parameters are %s", name, strings.Join(parameters, ", "))
		}
		if len(given) > 1 {
			return target{}, fmt.Errorf("mssql: URL parameter %q is set more than once", name)
		}
		if strings.EqualFold(name, msdsn.Database) {
			database = given[0]
		}
	}
	switch {
	case u.Hostname() == "":
		return target{}, errors.New("mssql: the URL has no host; want sqlserver://user:password@host:port?database=name")
	case u.User.Username() == "":
		return target{}, errors.New("mssql: the URL has no user; want sqlserver://user:password@host:port?database=name")
	case database == "":
		return target{}, errors.New("mssql: the URL has no database; add ?database=name " +
			"(the URL path names an instance, not a database)")
	}
	if _, set := q[msdsn.AppName]; !set {
		add := url.QueryEscape(msdsn.AppName) + "=queuebox"
		if u.RawQuery != "" {
			add = "&" + add
		}
		u.RawQuery += add
	}
	config, err := msdsn.Parse(u.String())
	if err != nil {
		// Omit the driver's error, which could contain the password.
		return target{}, fmt.Errorf("mssql: the driver rejected the URL; check the port and %s", strings.Join(parameters[1:], ", "))
	}
	unchecked := config.TLSConfig == nil || config.TLSConfig.InsecureSkipVerify
	if unchecked && (config.Parameters[msdsn.Certificate] != "" || config.Parameters[msdsn.HostNameInCertificate] != "") ||
		config.TLSConfig == nil && config.Parameters[msdsn.ServerCertificate] != "" {
		return target{}, errors.New("mssql: the URL sets a certificate option, but verification is off; add encrypt=true " +
			"and remove trustservercertificate")
	}
	if config.FailOverPort != 0 && config.FailOverPartner == "" {
		return target{}, errors.New("mssql: URL parameter failoverport requires failoverpartner")
	}
	schema := sqlfile.DefaultSchema
	if name, ok := config.Parameters["schema"]; ok {
		if schema, err = sqlfile.ParseSchema(name); err != nil {
			return target{}, fmt.Errorf("mssql: %w", err)
		}
	}
	return target{config: config, schema: schema}, nil
}
