package queuebox

import (
	"cmp"
	"net"
	"net/url"
	"os"
	"reflect"
	"strconv"
	"strings"

	"google.golang.org/grpc/resolver"
	"google.golang.org/grpc/resolver/dns"
)

const defaultPort = "7420"

// resolveAddress applies the default address and port to the target passed to Dial. It rejects a
// malformed target. Without this check, gRPC would treat such a target as a host name and retry the
// lookup indefinitely.
func resolveAddress(target string) (string, error) {
	target = cmp.Or(target, os.Getenv("QUEUEBOX_SERVER"), "127.0.0.1")
	var prefix string
	if strings.HasPrefix(target, "dns://") {
		prefix = target[:strings.LastIndex(target, "/")+1]
	} else if namesResolver(target) {
		return target, nil
	}

	address := target[len(prefix):]
	if host := strings.Trim(address, "[]"); !strings.Contains(host, ":") || net.ParseIP(host) != nil {
		address = net.JoinHostPort(host, defaultPort)
	}

	host, port, splitErr := net.SplitHostPort(address)
	_, portErr := strconv.ParseUint(port, 10, 16)
	if splitErr != nil || portErr != nil || host == "" || strings.ContainsAny(host, " \t\r\n,/") {
		return "", invalid("address", `%q is malformed; use HOST:PORT, such as "127.0.0.1:7420"`, target).err("dial")
	}
	return prefix + address, nil
}

// namesResolver reports whether target begins with the scheme of a gRPC resolver. resolver.Get
// cannot find resolvers that are passed to grpc.WithResolvers, so namesResolver also accepts an
// unknown scheme if the URL has a path, as in "custom:///name".
func namesResolver(target string) bool {
	u, err := url.Parse(target)
	if err != nil || u.Scheme == "" || u.Scheme == "http" || u.Scheme == "https" {
		return false
	}
	return resolver.Get(u.Scheme) != nil || len(u.Path) > 1 || (u.Host == "" && u.Path == "/")
}

// dnsResolver returns the resolver for the scheme "dns". If the application has registered its own,
// that one stays as it is.
func dnsResolver() resolver.Builder {
	registered := resolver.Get("dns")
	if reflect.TypeOf(registered) != reflect.TypeOf(dns.NewBuilder()) { //nolint:staticcheck // the only way to name gRPC's own
		return registered
	}
	return addressesOnly{registered}
}

// addressesOnly keeps gRPC's DNS resolver from asking for a TXT record with a service config.
// QueueBox uses none, and a DNS server that does not answer would delay the connection for seconds.
// Unlike grpc.WithDisableServiceConfig, it leaves other resolvers their service configs.
type addressesOnly struct{ resolver.Builder }

// Build implements resolver.Builder.
func (b addressesOnly) Build(target resolver.Target, cc resolver.ClientConn, opts resolver.BuildOptions) (resolver.Resolver, error) {
	opts.DisableServiceConfig = true
	return b.Builder.Build(target, cc, opts)
}

// loopback reports whether target always refers to the local host. It does not resolve names,
// because DNS results can change after the check.
func loopback(target string) bool {
	address := target
	if u, err := url.Parse(target); err == nil && strings.Contains(target, ":") {
		switch u.Scheme {
		case "unix", "unix-abstract":
			return true
		case "dns", "passthrough":
			address = strings.TrimPrefix(u.Path, "/")
			if address == "" {
				address = u.Opaque
			}
		case "ipv4", "ipv6":
			for one := range strings.SplitSeq(u.Opaque, ",") {
				if !loopbackHost(one) {
					return false
				}
			}
			return u.Opaque != ""
		}
	}
	return loopbackHost(address)
}

// loopbackHost reports whether a host or host:port is "localhost" or a loopback IP address.
func loopbackHost(address string) bool {
	host, _, err := net.SplitHostPort(address)
	if err != nil {
		host = strings.Trim(address, "[]")
	}
	if strings.EqualFold(host, "localhost") {
		return true
	}
	ip := net.ParseIP(host)
	return ip != nil && ip.IsLoopback()
}
