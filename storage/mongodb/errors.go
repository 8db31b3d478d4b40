package mongodb

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/x/mongo/driver/auth"
	"go.mongodb.org/mongo-driver/v2/x/mongo/driver/description"
	"go.mongodb.org/mongo-driver/v2/x/mongo/driver/topology"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// Server error codes, from https://www.mongodb.com/docs/manual/reference/error-codes/.
const (
	codeUnauthorized          = 13
	codeAuthentication        = 18
	codeNamespaceNotFound     = 26
	codeNamespaceExists       = 48
	codeMaxTimeExpired        = 50
	codeImmutableField        = 66
	codeShuttingDown          = 91
	codeWriteConflict         = 112
	codeNoPrimary             = 133 // FailedToSatisfyReadPreference
	codeTransactionTooLarge   = 388
	codeNotWritablePrimary    = 10107
	codeDocumentTooLarge      = 10334
	codeDuplicateKey          = 11000
	codeNotPrimaryOrSecondary = 13436
	codeOutOfDiskSpace        = 14031
)

// Error labels, from https://www.mongodb.com/docs/manual/core/transactions-in-applications/.
const (
	labelTransient     = "TransientTransactionError" // the transaction was rolled back
	labelUnknownCommit = "UnknownTransactionCommitResult"
)

func hasCode(err error, codes ...int) bool {
	server, ok := errors.AsType[mongo.ServerError](err)
	return ok && slices.ContainsFunc(codes, server.HasErrorCode)
}

func hasLabel(err error, label string) bool {
	labeled, ok := errors.AsType[mongo.LabeledError](err)
	return ok && labeled.HasErrorLabel(label)
}

// classify converts err to an error that wraps a sentinel of package storage, such as
// storage.ErrUnavailable. It does not detect that a commit's outcome is unknown; the function
// [commit] does that.
func classify(op string, err error) error {
	if err == nil || core.IsClassified(err) {
		return err
	}
	cause := describe(err)
	switch {
	case hasCode(err, codeTransactionTooLarge, codeDocumentTooLarge):
		cause = fmt.Errorf("%w: %w", storage.ErrRefused, cause)
	case hasCode(err, codeNotWritablePrimary):
		cause = core.ReadOnly(cause)
	case hasCode(err, codeOutOfDiskSpace):
		cause = fmt.Errorf("%w: %w", storage.ErrUnavailable, core.DiskFull(cause))
	case errors.Is(err, errLeaseEnded):
		// A write conflict is no such race: those with other transactions have become ErrLocked by
		// now, and MongoDB reports a full cache with the same code.
		cause = fmt.Errorf("%w: %w", storage.ErrLostRace, cause)
	default:
		cause = fmt.Errorf("%w: %w", storage.ErrUnavailable, cause)
	}
	return fmt.Errorf("mongodb: %s: %w", op, cause)
}

// describe replaces a driver error with one that is safe to log. The server's messages can quote
// documents, which contain payloads and claim tokens.
func describe(err error) error {
	command, isCommand := errors.AsType[mongo.CommandError](err)
	server, isServer := errors.AsType[mongo.ServerError](err)
	switch {
	case hasCode(err, codeUnauthorized):
		return &core.AdvisedError{Err: errors.New("not authorized"), Text: `check the user in --storage, and grant what "Privileges" lists in docs/reference/mongodb.md`}
	case isAuthentication(err):
		return &core.AdvisedError{Err: errors.New("authentication failed"), Text: "check the user name, password and authSource in --storage"}
	case hasCode(err, codeDuplicateKey):
		return &core.AdvisedError{Err: errors.New("duplicate key"), Text: "if the database was restored from a backup, run queuebox-server migrate to repair the queue counters"}
	case hasCode(err, codeShuttingDown, codeNoPrimary, codeNotPrimaryOrSecondary), noPrimary(err):
		return storage.ErrStarting
	case isCommand && command.Code != 0:
		return fmt.Errorf("server error %d (%s)", command.Code, command.Name)
	case isServer && !isCommand:
		return fmt.Errorf("server error %v", server.ErrorCodes())
	case errors.Is(err, context.Canceled):
		return context.Canceled
	}
	if cause := core.NetworkCause(connectionError(err), "set tlsCAFile in --storage to the issuer's certificate"); cause != nil {
		return cause
	}
	return err
}

// connectionError returns the underlying connection failure if err is a server selection error that
// records one. Otherwise it returns err.
func connectionError(err error) error {
	if selection, ok := errors.AsType[topology.ServerSelectionError](err); ok {
		for _, server := range selection.Desc.Servers {
			if server.LastError != nil {
				return server.LastError
			}
		}
	}
	return err
}

// noPrimary reports whether a member of the replica set responded, but no primary did.
func noPrimary(err error) bool {
	selection, _ := errors.AsType[topology.ServerSelectionError](err)
	return slices.ContainsFunc(selection.Desc.Servers, func(s description.Server) bool { return s.Kind != description.Unknown })
}

func isAuthentication(err error) bool {
	_, ok := errors.AsType[*auth.Error](err)
	return ok || hasCode(err, codeAuthentication)
}
