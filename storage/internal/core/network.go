package core

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"regexp"
	"slices"
	"strings"
	"syscall"

	"github.com/queuebox/queuebox/storage"
)

// AdvisedError is an error together with the remedy that an operator should try.
type AdvisedError struct {
	Err  error
	Text string
}

func (e *AdvisedError) Error() string { return e.Err.Error() + "; " + e.Text }
func (e *AdvisedError) Unwrap() error { return e.Err }

// Advice returns the remedy.
func (e *AdvisedError) Advice() string { return e.Text }

// tlsFailure matches the reason for a failed TLS handshake. These failures have no types or codes,
// and the SQL Server driver keeps only the text of the others.
var tlsFailure = regexp.MustCompile(`\btls: .*|server (refused TLS connection|does not support encryption|certificate doesn't match.*)`)

// passingError is a network failure that has no error value of its own and may end by itself.
type passingError string

func (e passingError) Error() string { return string(e) }

// Temporary reports whether err shows that the database is unavailable for a reason that may end
// without a change to the configuration or schema.
func Temporary(err error) bool {
	_, passing := errors.AsType[passingError](err)
	return passing || slices.ContainsFunc([]error{
		storage.ErrStarting, storage.ErrConnectionLimit, storage.ErrReadOnly, storage.ErrLocked, storage.ErrOutcomeUnknown,
		syscall.ECONNREFUSED, syscall.ECONNRESET, syscall.EPIPE, syscall.EHOSTUNREACH, syscall.ENETUNREACH,
		context.DeadlineExceeded, io.ErrUnexpectedEOF,
	}, func(cause error) bool { return errors.Is(err, cause) })
}

// NetworkCause returns an error that describes the network failure in err. It omits the driver's
// message, which can contain host and user names. It returns nil if err is not a network error.
// tlsAdvice is the remedy for a failed TLS handshake.
func NetworkCause(err error, tlsAdvice string) error {
	dns, isDNS := errors.AsType[*net.DNSError](err)
	netErr, isNet := errors.AsType[net.Error](err)
	op, isOp := errors.AsType[*net.OpError](err)
	_, isTLS := errors.AsType[*tls.CertificateVerificationError](err)
	handshake := tlsFailure.FindString(fmt.Sprint(err))

	switch {
	case isDNS && dns.IsNotFound:
		err = errors.New("no such host")
	case isDNS && dns.IsTimeout:
		err = passingError("DNS lookup timed out")
	case isDNS:
		err = passingError("DNS lookup failed")
	case errors.Is(err, syscall.ECONNREFUSED):
		err = syscall.ECONNREFUSED
	case isTLS, strings.HasPrefix(handshake, "tls: failed to verify certificate"):
		err = &AdvisedError{Err: errors.New("cannot verify the database's certificate"), Text: tlsAdvice}
	case strings.HasSuffix(handshake, "negative serial number"):
		err = &AdvisedError{
			Err:  errors.New("the database's certificate has a negative serial number"),
			Text: "install another certificate on the database, or set GODEBUG=x509negativeserial=1",
		}
	case handshake != "":
		err = &AdvisedError{Err: errors.New(handshake), Text: "check the database's TLS settings, and " + tlsAdvice}
	case errors.Is(err, context.DeadlineExceeded):
		err = fmt.Errorf("timeout: %w", context.DeadlineExceeded)
	case isNet && netErr.Timeout():
		err = passingError("timeout")
	case isOp:
		err = op.Err
	case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF):
		err = fmt.Errorf("closed by the database: %w", io.ErrUnexpectedEOF)
	default:
		return nil
	}

	return fmt.Errorf("connection failed: %w", err)
}
