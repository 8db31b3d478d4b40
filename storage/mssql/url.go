package mssql

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/microsoft/go-mssqldb/azuread"
	"github.com/microsoft/go-mssqldb/msdsn"

	"github.com/queuebox/queuebox/storage/internal/core"
	"github.com/queuebox/queuebox/storage/internal/sqlfile"
)

// target holds the connection settings parsed from a database URL.
type target struct {
	config msdsn.Config
	schema sqlfile.Schema
	hosts  *hosts
	// current, if not nil, provides the credentials for each new connection.
	current *core.Reloader[target]
}

// errURL reports a malformed URL. It omits the URL and the parser's error, which could contain a
// password.
var errURL = errors.New("mssql: invalid URL: want sqlserver://user:password@host:port?database=name; " +
	"special characters in the user name and password must be percent-encoded (%25 is %, %40 is @, %2F is /, %23 is #, %20 is a space)")

// parameters lists the parameters allowed in a URL. Other driver parameters are rejected, because
// some of them change statement timeouts or the encoding of values. For example, "guid conversion"
// and "timezone" change the encoding.
var parameters = []string{
	msdsn.Database, msdsn.Encrypt, msdsn.TrustServerCertificate, msdsn.Certificate, msdsn.ServerCertificate,
	msdsn.HostNameInCertificate, msdsn.TLSMin, msdsn.AppName, msdsn.KeepAlive, msdsn.PacketSize, msdsn.WorkstationID,
	msdsn.MultiSubnetFailover, msdsn.FailoverPartner, msdsn.FailOverPort, msdsn.DialTimeout, "schema",
	paramFedAuth, paramResourceID, paramClientCert,
}

// URL parameters for Microsoft Entra ID logins. The driver's azuread package reads them.
const (
	paramFedAuth    = "fedauth"
	paramResourceID = "resource id"
	paramClientCert = "clientcertpath"
)

// entraMethods lists the accepted values of the URL parameter fedauth, which selects an Entra ID
// login method. These methods need no interactive login and no secret in a URL parameter. The
// values are case-sensitive, because the driver treats other spellings as ActiveDirectoryDefault.
var entraMethods = []string{
	azuread.ActiveDirectoryManagedIdentity, azuread.ActiveDirectoryWorkloadIdentity, azuread.ActiveDirectoryServicePrincipal,
	azuread.ActiveDirectoryAzCli, azuread.ActiveDirectoryDefault,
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

	params := url.Values{} // with lowercase names
	for name, given := range q {
		if !slices.Contains(parameters, strings.ToLower(name)) {
			return target{}, fmt.Errorf("mssql: unknown URL parameter %q; supported parameters are %s", name, strings.Join(parameters, ", "))
		}
		if len(given) > 1 || params.Has(strings.ToLower(name)) {
			return target{}, fmt.Errorf("mssql: URL parameter %q is set more than once", name)
		}
		params[strings.ToLower(name)] = given
	}

	entra := params.Has(paramFedAuth)
	switch {
	case u.Hostname() == "":
		return target{}, errors.New("mssql: the URL has no host; want sqlserver://user:password@host:port?database=name")
	case entra && !slices.Contains(entraMethods, params.Get(paramFedAuth)):
		return target{}, fmt.Errorf("mssql: unsupported fedauth %q; supported values are %s", params.Get(paramFedAuth), strings.Join(entraMethods, ", "))
	case !entra && (params.Has(paramResourceID) || params.Has(paramClientCert)):
		return target{}, errors.New(`mssql: URL parameters "resource id" and "clientcertpath" require "fedauth"; add it or remove them`)
	case !entra && u.User.Username() == "":
		return target{}, errors.New("mssql: the URL has no user; want sqlserver://user:password@host:port?database=name, " +
			"or the fedauth parameter for Microsoft Entra ID")
	case params.Get(msdsn.Database) == "":
		return target{}, errors.New("mssql: the URL has no database; add ?database=name " +
			"(the URL path names an instance, not a database)")
	}

	if !params.Has(msdsn.AppName) {
		params.Set(msdsn.AppName, "queuebox")
	}
	if entra && !params.Has(msdsn.Encrypt) {
		params.Set(msdsn.Encrypt, "true") // default to TLS, because an intercepted access token can be reused
	}

	if _, err := msdsn.SetupTLS(params.Get(msdsn.Certificate), params.Get(msdsn.ServerCertificate), false, "", ""); err != nil {
		return target{}, fmt.Errorf("mssql: %w; name a readable file that ends in .pem or .der", err)
	}

	u.RawQuery = params.Encode()
	config, err := msdsn.Parse(u.String())
	if err != nil {
		// Omit the driver's error, which could contain the password.
		return target{}, fmt.Errorf("mssql: the driver rejected the URL; check the port and these parameters: %s", strings.Join(parameters[1:], ", "))
	}

	unchecked := config.TLSConfig == nil || config.TLSConfig.InsecureSkipVerify
	needsVerification := config.Parameters[msdsn.Certificate] != "" || config.Parameters[msdsn.HostNameInCertificate] != ""
	needsTLS := config.Parameters[msdsn.ServerCertificate] != ""
	if (unchecked && needsVerification) || (config.TLSConfig == nil && needsTLS) {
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

	h, err := newHosts(*u, config)
	return target{config: config, schema: schema, hosts: h}, err
}

// newHosts creates a driver connector for the host in u, and another for the failover partner if
// there is one. config is the result of parsing u.
func newHosts(u url.URL, config msdsn.Config) (*hosts, error) {
	h := &hosts{timeout: connectTimeout}
	params := u.Query()
	switch {
	case params.Has(msdsn.DialTimeout):
		h.timeout = config.DialTimeout
		if h.timeout <= 0 {
			return nil, errors.New(`mssql: URL parameter "dial timeout" must be a positive number of seconds`)
		}
	case params.Has(paramFedAuth):
		h.timeout = entraTimeout
	}

	addresses := []string{u.Host}
	if partner := config.FailOverPartner; partner != "" {
		if port := cmp.Or(config.FailOverPort, config.Port); port != 0 {
			partner = net.JoinHostPort(partner, strconv.FormatUint(port, 10))
		}
		addresses = append(addresses, partner)
	}

	params.Del(msdsn.FailoverPartner)
	u.RawQuery = params.Encode()
	for i, address := range addresses {
		u.Host = address
		// Without fedauth, NewConnector returns an ordinary connector. Do not pass on its error,
		// which could contain the password.
		c, err := azuread.NewConnector(u.String())
		switch {
		case err != nil && i > 0:
			return nil, errors.New("mssql: invalid failoverpartner; give only a host name, and put its port in failoverport")
		case err != nil:
			return nil, errors.New("mssql: a service principal needs a client id as the URL's user, and a password or clientcertpath")
		}
		h.connectors = append(h.connectors, c)
	}
	return h, nil
}
