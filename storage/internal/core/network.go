package core

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"syscall"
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

// NetworkCause returns an error that describes the network failure in err. It omits the driver's
// message, which can contain host and user names. It returns nil if err is not a network error.
// tlsAdvice is the remedy for a certificate that fails verification.
func NetworkCause(err error, tlsAdvice string) error {
	dns, isDNS := errors.AsType[*net.DNSError](err)
	netErr, isNet := errors.AsType[net.Error](err)
	op, isOp := errors.AsType[*net.OpError](err)
	_, isTLS := errors.AsType[*tls.CertificateVerificationError](err)
	switch {
	case isDNS && dns.IsNotFound:
		err = errors.New("no such host")
	case isDNS && dns.IsTimeout:
		err = errors.New("DNS lookup timed out")
	case isDNS:
		err = errors.New("DNS lookup failed")
	case errors.Is(err, syscall.ECONNREFUSED):
		err = syscall.ECONNREFUSED
	case isTLS:
		err = &AdvisedError{Err: errors.New("cannot verify the database's certificate"), Text: tlsAdvice}
	case errors.Is(err, context.DeadlineExceeded):
		err = fmt.Errorf("timeout: %w", context.DeadlineExceeded)
	case isNet && netErr.Timeout():
		err = errors.New("timeout")
	case isOp:
		err = op.Err
	case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF):
		err = fmt.Errorf("closed by the database: %w", io.ErrUnexpectedEOF)
	default:
		return nil
	}
	return fmt.Errorf("connection failed: %w", err)
}
