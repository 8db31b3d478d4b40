package config

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"strconv"
	"strings"
	"time"
)

// Limits defined by the API contract.
const (
	maxPayload            = Bytes(32 << 20)
	maxLease              = 7 * 24 * time.Hour
	minCompletedRetention = 10 * time.Minute
)

// RangeError reports an option value that is out of range.
type RangeError struct {
	Name string
	// Want describes the valid range and may refer to other options by name.
	Want string
}

func (e *RangeError) Error() string { return e.Name + ": want " + e.Want }

// Check validates o. If an option is out of range, the error gives the value of each option
// involved and where it was set.
func (l *Loader) Check(o *Options) error {
	err := o.Check()
	rangeErr, ok := errors.AsType[*RangeError](err)
	if !ok {
		return err
	}
	values := o.values()
	describe := func(name string) string { return fmt.Sprintf("%s (%s)", values[name], l.sourceOf(name)) }
	var compared strings.Builder
	for word := range strings.FieldsSeq(rangeErr.Want) {
		if l.Known(word) {
			fmt.Fprintf(&compared, "; %s is %s", word, describe(word))
		}
	}
	return fmt.Errorf("%w, got %s%s", err, describe(rangeErr.Name), compared.String())
}

// sourceOf describes where an option was set.
func (l *Loader) sourceOf(name string) string {
	switch l.origin[name] {
	case FromFlag:
		return "flag --" + name
	case FromEnv:
		return EnvName(name)
	case FromFile:
		return "key in the configuration file"
	case FromDefault:
	}
	return "default"
}

// Check returns an error for the first invalid option.
func (o *Options) Check() error {
	if err := o.checkSecurity(); err != nil {
		return err
	}
	if err := o.ListenOptions.Check(); err != nil {
		return err
	}
	if o.Storage == "" {
		return errors.New("storage: value is empty; use a URL such as sqlite://queuebox.db")
	}

	for _, c := range []struct {
		name string
		ok   bool
		want string
	}{
		{"max-conns", o.MaxConns >= 0, "0 or more"},
		{"max-connection-age", o.MaxConnectionAge >= 0, "0 or more"},
		{"drain-timeout", o.DrainTimeout > 0, "more than 0"},
		{"max-wait", o.MaxWait > 0 && o.MaxWait <= 20*time.Second, "more than 0 and at most 20s"},
		{"poll-interval", o.PollInterval >= 10*time.Millisecond && o.PollInterval <= time.Second, "10ms to 1s"},
		{"max-waiters", o.MaxWaiters > 0, "1 or more"},
		{"principal-rate", o.PrincipalRate >= 0 && o.PrincipalRate <= 1e9, "0 to 1000000000"},
		{"principal-waiters", o.PrincipalWaiters >= 0, "0 or more"},
		{"principal-streams", o.PrincipalStreams >= 0, "0 or more"},
		{"principal-queues", o.PrincipalQueues >= 0, "0 or more"},
		{"principal-messages", o.PrincipalMessages >= 0, "0 or more"},
		{"max-client-connections", o.MaxClientConnections > 0, "more than 0"},
		{"max-buffer-bytes", o.MaxBufferBytes > 0, "more than 0"},
		{"max-stream-bytes", o.MaxStreamBytes > 0, "more than 0"},
		{"max-payload-bytes", o.MaxPayloadBytes > 0 && o.MaxPayloadBytes <= maxPayload, "1 byte to 32MiB"},
		{"max-queues", o.MaxQueues >= 0, "0 or more"},
		{"queue-labels", o.QueueLabels >= 0, "0 or more"},
		{"queue-min-lease", o.QueueMinLease >= time.Millisecond, "1ms or more"},
		{"queue-max-lease", o.QueueMaxLease >= o.QueueMinLease && o.QueueMaxLease <= maxLease, "queue-min-lease to 168h"},
		{"queue-lease", o.QueueLease >= o.QueueMinLease && o.QueueLease <= o.QueueMaxLease, "queue-min-lease to queue-max-lease"},
		{"queue-max-attempts", o.QueueMaxAttempts >= 0 && o.QueueMaxAttempts <= 1<<31-1, "0 to 2147483647"},
		{"queue-retry-min", o.QueueRetryMin >= 0, "0 or more"},
		{"queue-retry-max", o.QueueRetryMax >= o.QueueRetryMin, "queue-retry-min or more"},
		{"queue-retry-multiplier", o.QueueRetryMultiplier >= 1 && o.QueueRetryMultiplier <= 10, "1 to 10"},
		{"queue-retry-jitter", o.QueueRetryJitter >= 0 && o.QueueRetryJitter <= 1, "0 to 1"},
		{"queue-completed-retention", o.QueueCompletedRetention >= minCompletedRetention, "10m or more"},
		{"queue-dead-retention", o.QueueDeadRetention >= 0, "0 or more"},
	} {
		if !c.ok {
			return &RangeError{Name: c.name, Want: c.want}
		}
	}
	return nil
}

// CheckComplete rejects an incomplete combination of security options.
func (o *SecurityOptions) CheckComplete() error {
	set := map[string]bool{
		"tls-cert": o.TLSCert != "", "tls-key": o.TLSKey != "", "tls-client-ca": o.TLSClientCA != "",
		"auth-file": o.AuthFile != "", "behind-tls-proxy": o.BehindTLSProxy,
	}
	for _, rule := range []struct{ option, requires string }{
		{"tls-cert", "tls-key"},
		{"tls-key", "tls-cert"},
		{"tls-client-ca", "tls-cert"},
		{"tls-client-ca", "auth-file"},
		{"behind-tls-proxy", "auth-file"},
	} {
		if set[rule.option] && !set[rule.requires] {
			return fmt.Errorf("%s: requires --%s; see docs/guides/secure.md", rule.option, rule.requires)
		}
	}
	return nil
}

// checkSecurity also requires both encryption and authentication on a non-loopback API address,
// unless --insecure is set (A1).
func (o *Options) checkSecurity() error {
	if err := o.CheckComplete(); err != nil {
		return err
	}
	if err := cmp.Or(o.checkProtected("listen", o.Listen), o.checkProtected("inbox-listen", o.InboxListen)); err != nil || o.HTTPOff() {
		return err
	}
	return o.checkProtected("http-listen", o.HTTPListen)
}

func (o *Options) checkProtected(option, address string) error {
	loopback, err := isLoopback(address)
	if err != nil {
		return fmt.Errorf("%s: %w", option, err)
	}
	if missing, flags := o.Unprotected(); missing != "" && !loopback && !o.Insecure {
		return fmt.Errorf("%s: %s is not a loopback address and this server has %s; set %s as in docs/guides/secure.md,"+
			" or pass --insecure on a trusted network", option, address, missing, flags)
	}
	return nil
}

// Unprotected describes the protection that the API listeners lack, such as "no encryption", and
// names the flags that would provide it. Both results are empty if encryption and authentication
// are configured.
func (o *SecurityOptions) Unprotected() (missing, flags string) {
	encrypted := o.TLSCert != "" || o.BehindTLSProxy
	switch {
	case !encrypted && o.AuthFile == "":
		return "no encryption and no authentication", "--tls-cert, --tls-key and --auth-file"
	case !encrypted:
		return "no encryption", "--tls-cert and --tls-key (or --behind-tls-proxy)"
	case o.AuthFile == "":
		return "no authentication", "--auth-file"
	}
	return "", ""
}

// Check validates the debug and metrics addresses and the HTTP host names.
func (o *ListenOptions) Check() error {
	for _, name := range o.HTTPHostNames() {
		if strings.ContainsAny(name, ":/*") {
			return fmt.Errorf("http-hosts: want host names such as queuebox.example.com, without a scheme, port or wildcard, got %q", name)
		}
	}
	if o.DebugListen != "" {
		loopback, err := isLoopback(o.DebugListen)
		if err != nil {
			return fmt.Errorf("debug-listen: %w", err)
		}
		if !loopback {
			return fmt.Errorf("debug-listen: %s is not a loopback address, and remote profiling could overload the server;"+
				" listen on 127.0.0.1 and use a tunnel for remote access", o.DebugListen)
		}
	}
	if o.MetricsOff() {
		return nil
	}
	if _, err := isLoopback(o.MetricsListen); err != nil {
		return fmt.Errorf("metrics-listen: %w", err)
	}
	return nil
}

// Check validates the server address. A non-loopback address requires an explicit choice of TLS or
// plaintext.
func (o *ClientOptions) Check() error {
	loopback, err := isLoopback(o.Server)
	if err != nil {
		return fmt.Errorf("server: %w", err)
	}
	tls := o.TLS()
	switch {
	case (o.ClientCert == "") != (o.ClientKey == ""):
		return errors.New("client-cert and client-key must be set together")
	case tls && o.ServerPlaintext:
		return errors.New("server-plaintext: cannot be combined with server-tls, ca-cert or client-cert; use only one")
	case !tls && !loopback && !o.ServerPlaintext:
		return fmt.Errorf("server: %s is not a loopback address; pass --server-tls or --ca-cert, or --server-plaintext on a trusted network", o.Server)
	}
	return nil
}

// TLS reports whether any option selects TLS.
func (o *ClientOptions) TLS() bool { return o.ServerTLS || o.CACert != "" || o.ClientCert != "" }

// HTTPOff reports whether the HTTP API listener is disabled.
func (o *ListenOptions) HTTPOff() bool { return o.HTTPListen == "" || o.HTTPListen == "off" }

// HTTPHostNames returns the names in HTTPHosts.
func (o *ListenOptions) HTTPHostNames() []string {
	if o.HTTPHosts == "" {
		return nil
	}
	return strings.Fields(strings.ReplaceAll(o.HTTPHosts, ",", " "))
}

// MetricsOff reports whether the metrics listener is disabled.
func (o *ListenOptions) MetricsOff() bool {
	return o.MetricsListen == "" || o.MetricsListen == "off"
}

// MetricsExposed reports whether the metrics listener has a non-loopback address and --insecure is
// not set. In that case, the server logs a warning, because metrics reveal queue names.
func (o *ListenOptions) MetricsExposed() bool {
	if o.MetricsOff() || o.Insecure {
		return false
	}
	loopback, err := isLoopback(o.MetricsListen)
	return err == nil && !loopback
}

// SplitAddress is like net.SplitHostPort but requires a valid numeric port.
func SplitAddress(address string) (host, port string, err error) {
	host, port, err = net.SplitHostPort(address)
	if err != nil {
		return "", "", fmt.Errorf("want HOST:PORT such as 127.0.0.1:7420, got %q", address)
	}
	if _, err := strconv.ParseUint(port, 10, 16); err != nil {
		return "", "", fmt.Errorf("want a port from 0 to 65535, got %q", address)
	}
	return host, port, nil
}

// isLoopback reports whether the host is a loopback IP address or "localhost" (RFC 6761). It does
// not resolve names, because DNS results can change after startup.
func isLoopback(address string) (bool, error) {
	host, _, err := SplitAddress(address)
	if err != nil {
		return false, err
	}
	if strings.EqualFold(host, "localhost") {
		return true, nil
	}
	ip := net.ParseIP(host)
	return ip != nil && ip.IsLoopback(), nil
}
