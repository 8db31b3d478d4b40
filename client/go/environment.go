package queuebox

import (
	"cmp"
	"os"
	"strconv"
	"strings"
)

// readEnvironment fills in the transport and token settings that no option has set.
func (s *settings) readEnvironment() *violation {
	plaintext, v1 := boolVariable("QUEUEBOX_SERVER_PLAINTEXT")
	useTLS, v2 := boolVariable("QUEUEBOX_SERVER_TLS")
	if v := cmp.Or(v1, v2, s.readToken()); v != nil || s.insecure {
		return v
	}

	explicit := s.tls != tlsSettings{}
	var env tlsSettings
	if s.tls.caFile == "" && s.tls.base == nil {
		env.caFile = os.Getenv("QUEUEBOX_CA_CERT")
		if _, err := env.load(); env.caFile != "" && err != nil {
			return invalid("QUEUEBOX_CA_CERT", "is unusable: %v", err)
		}
		s.tls.caFile = env.caFile
	}

	if s.tls.certFile == "" && s.tls.base == nil {
		env.certFile = os.Getenv("QUEUEBOX_CLIENT_CERT")
		env.keyFile = os.Getenv("QUEUEBOX_CLIENT_KEY")
		if _, err := env.load(); err != nil {
			return invalid("QUEUEBOX_CLIENT_CERT", "or QUEUEBOX_CLIENT_KEY is unusable: %v", err)
		}
		s.tls.certFile = env.certFile
		s.tls.keyFile = cmp.Or(s.tls.keyFile, env.keyFile)
	}

	switch {
	case explicit:
	case plaintext && (useTLS || env != tlsSettings{}):
		return invalid("QUEUEBOX_SERVER_PLAINTEXT", "cannot be combined with QUEUEBOX_SERVER_TLS, QUEUEBOX_CA_CERT or QUEUEBOX_CLIENT_CERT")
	case useTLS:
		WithTLS(nil)(s)
	default:
		s.insecure = plaintext
	}
	return nil
}

func (s *settings) readToken() *violation {
	token := strings.TrimSpace(os.Getenv("QUEUEBOX_TOKEN"))
	file := os.Getenv("QUEUEBOX_TOKEN_FILE")
	switch {
	case s.token != nil:
	case file != "":
		if _, err := os.ReadFile(file); err != nil { //nolint:gosec // the operator chooses the path
			return invalid("QUEUEBOX_TOKEN_FILE", "is unusable: %v", err)
		}
		s.token = TokenFile(file)
	case token != "":
		if v := checkToken(token); v != nil {
			v.description += "; check QUEUEBOX_TOKEN"
			return v
		}
		s.token = StaticToken(token)
	}
	return nil
}

func boolVariable(name string) (bool, *violation) {
	value, err := strconv.ParseBool(cmp.Or(os.Getenv(name), "false"))
	if err != nil {
		return false, invalid(name, "is %q; use true or false", os.Getenv(name))
	}
	return value, nil
}
