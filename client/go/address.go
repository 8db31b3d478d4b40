package queuebox

import (
	"cmp"
	"fmt"
	"net"
	"net/url"
	"os"
	"strings"
)

const defaultPort = "7420"

// resolveAddress applies the default address and port to the target passed to Dial.
func resolveAddress(target string) (string, error) {
	target = cmp.Or(target, os.Getenv("QUEUEBOX_SERVER"), "127.0.0.1")
	scheme, _, found := strings.Cut(target, "://")
	if found && (strings.EqualFold(scheme, "http") || strings.EqualFold(scheme, "https")) {
		// gRPC would treat the URL as a host name and keep trying to resolve it.
		return "", fmt.Errorf(`queuebox: dial %q: unsupported URL scheme; use HOST:PORT, such as "127.0.0.1:7420"`, target)
	}
	var prefix string
	if found && scheme == "dns" {
		prefix = target[:strings.LastIndex(target, "/")+1]
	}
	if host := strings.Trim(target[len(prefix):], "[]"); !strings.Contains(host, ":") || net.ParseIP(host) != nil {
		return prefix + net.JoinHostPort(host, defaultPort), nil
	}
	return target, nil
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
