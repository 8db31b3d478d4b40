package httpapi

import (
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"time"

	"golang.org/x/time/rate"

	"github.com/queuebox/queuebox/server/internal/api"
)

// checkHost rejects a request whose Host header could be the domain of a DNS rebinding attack.
func (c *Config) checkHost(r *http.Request) *api.Error {
	host := strings.TrimSuffix((&url.URL{Host: r.Host}).Hostname(), ".")
	_, err := netip.ParseAddr(host)
	matches := func(name string) bool { return strings.EqualFold(host, strings.TrimSuffix(name, ".")) }
	if err == nil || matches("localhost") || slices.ContainsFunc(c.Hosts, matches) || c.Authenticator.HasHostname(host) {
		return nil
	}
	return &api.Error{Reason: api.ReasonPermissionDenied, Message: fmt.Sprintf(
		"host name %.255q is not allowed; use the server's IP address, or add the name to --http-hosts", host)}
}

// GuardHost applies the API's check of the Host header to h, if h is served on a loopback address.
// On any other address, scrapers and webhook senders use names that the server cannot know.
func (s *Listener) GuardHost(addr net.Addr, h http.Handler) http.Handler {
	if tcp, ok := addr.(*net.TCPAddr); !ok || !tcp.IP.IsLoopback() {
		return h
	}
	// Log refusals too, because the operator does not see what a webhook's sender receives.
	warn := rate.Sometimes{Interval: time.Minute}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		err := s.cfg.checkHost(r)
		if err == nil || r.Host == "" { // HTTP/1.0 health checks send no Host, but browsers always do
			h.ServeHTTP(w, r)
			return
		}
		warn.Do(func() { //nolint:contextcheck // runs at once, with the request's context
			s.cfg.Logger.WarnContext(r.Context(), "refused a request", "listen", addr.String(), "error", err.Message)
		})
		http.Error(w, err.Message, http.StatusForbidden)
	})
}
