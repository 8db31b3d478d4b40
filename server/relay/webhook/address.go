package webhook

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"syscall"
	"time"

	"code.dny.dev/ssrf"

	"github.com/queuebox/queuebox/server/relay"
	"github.com/queuebox/queuebox/server/relay/expr"
)

// parseURL parses an absolute HTTP URL. Its errors do not quote the URL, which may hold a secret.
func parseURL(text string) (*url.URL, error) {
	u, err := url.Parse(text)
	switch {
	case err != nil || (u.Scheme != "http" && u.Scheme != "https") || u.Hostname() == "" || strings.ContainsAny(text, " #"):
		return nil, errors.New("want a URL such as https://example.com/hooks, without spaces or a fragment")
	case u.User != nil:
		return nil, errors.New("the URL must not contain a user name or password; use the auth option")
	}
	// The decoded path is checked, because some servers decode %2F before they resolve dot segments.
	for segment := range strings.FieldsFuncSeq(u.Path, func(r rune) bool { return r == '/' || r == '\\' }) {
		if segment == "." || segment == ".." {
			return nil, errors.New(`the URL's path must not contain a "." or ".." segment`)
		}
	}
	return u, nil
}

// target is a URL whose path and query may depend on the message.
type target struct {
	template *expr.Template
	// constant is set if the template has no expression.
	constant *url.URL
	// secrets lists the parts of a URL that comes from a secret. Such a URL is not a template.
	secrets []string
}

func parseTarget(s *relay.Section, option relay.TextOrSecret) (t target, err error) {
	if text := option.Secret.Value(); text != "" {
		if t.constant, err = parseURL(text); err != nil || strings.Contains(text, "{{") {
			return t, s.Errorf("url", "the secret must be a URL such as https://example.com/hooks, without expressions, spaces, a user name or a fragment")
		}
		parts := strings.Split(t.constant.Path+t.constant.EscapedPath(), "/")
		t.secrets = append(slices.DeleteFunc(parts, func(p string) bool { return len(p) < minURLSecret }), t.constant.Hostname())
		return t, nil
	}

	if t.template, err = s.Template("url", option.Text); err != nil {
		return t, err
	}

	prefix, constant := t.template.Prefix()
	if !constant {
		_, rest, _ := strings.Cut(prefix, "://")
		end := strings.IndexAny(rest, "/?")
		if end < 0 {
			return t, s.Errorf("url", "an expression may appear only in the path or query, as in https://example.com/{{ topic }}")
		}
		prefix = prefix[:len(prefix)-len(rest)+end]
	}

	u, err := parseURL(prefix)
	if err != nil {
		return t, s.Errorf("url", "%w", err)
	}
	if constant {
		t.constant = u
	}
	return t, nil
}

// render returns the URL for a message. The caller must not modify the URL, which may be shared.
func (t target) render(in *expr.Input) (*url.URL, error) {
	if t.constant != nil {
		return t.constant, nil
	}
	const empty = "\x00" // placeholder for an empty value; a percent-encoded value cannot contain it
	text, err := t.template.Render(in, func(value string) (string, error) {
		if value == "" {
			return empty, nil
		}
		return strings.ReplaceAll(url.QueryEscape(value), "+", "%20"), nil // valid in both path and query
	})
	if err != nil {
		return nil, &relay.SendError{Err: fmt.Errorf("url: %w", err), DeadCode: relay.CodeExpressionFailed}
	}
	u, err := parseURL(strings.ReplaceAll(text, empty, ""))
	if path, _, _ := strings.Cut(text, "?"); strings.Contains(path, empty) {
		// An empty value in the path would address a different resource. For example, /orders/{{ key }}
		// would become /orders/.
		err = errors.New("an expression in the path has an empty result")
	}
	if err != nil {
		return nil, &relay.SendError{Err: fmt.Errorf("url: %w", err), DeadCode: relay.CodeInvalidAddress}
	}
	return u, nil
}

// guard prevents server-side request forgery: it permits connections only to public addresses and
// to the allowed networks.
type guard struct {
	public  *ssrf.Guardian
	allowed []netip.Prefix
}

func newGuard(allowed []netip.Prefix) guard { return guard{ssrf.New(), allowed} }

// control implements net.Dialer.Control. It prevents DNS rebinding by checking the IP address that
// is about to be dialed, after the host name has been resolved.
func (g guard) control(_, address string, _ syscall.RawConn) error {
	resolved, err := netip.ParseAddrPort(address)
	if err != nil {
		return err
	}
	ip := resolved.Addr().WithZone("").Unmap()
	if ssrf.IPv6NAT64Prefix.Contains(ip) {
		ip = netip.AddrFrom4([4]byte(ip.AsSlice()[12:])) // check the IPv4 address that a NAT64 gateway would reach
	}
	if slices.ContainsFunc(g.allowed, func(p netip.Prefix) bool { return p.Contains(ip) }) || g.public.SafeAddr(ip) == nil {
		return nil
	}
	return fmt.Errorf("%s is not a public address; to permit it, add %s to the destination's http.allow-networks", ip, netip.PrefixFrom(ip, ip.BitLen()))
}

// connectTimeout limits a dial and a TLS handshake. They need their own limit, because net/http
// continues them even after the request that started them has been canceled.
const connectTimeout = 30 * time.Second

func (g guard) dialer() *net.Dialer { return &net.Dialer{Timeout: connectTimeout, Control: g.control} }
