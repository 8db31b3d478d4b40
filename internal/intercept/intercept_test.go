package intercept_test

import (
	"context"
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/internal/intercept"
	"github.com/queuebox/queuebox/storage"
)

// partialRetain is a Store whose Retain returns a non-zero result even if it also returns an error.
type partialRetain struct {
	storage.Store

	err error
}

func (s partialRetain) Retain(_ context.Context, p storage.RetainParams) (storage.RetainResult, error) {
	return storage.RetainResult{Deleted: p.Limit}, s.err
}

func TestResultIsDiscardedOnlyIfHookReplacesError(t *testing.T) {
	for _, storeErr := range []error{nil, storage.ErrUnavailable} {
		next, params := partialRetain{err: storeErr}, storage.RetainParams{Limit: 2}
		res, err := intercept.Wrap(next, func(_ context.Context, _ string, call func() error) error {
			return call()
		}).Retain(t.Context(), params)
		require.Equal(t, storeErr, err)
		require.Equal(t, 2, res.Deleted)

		injected := errors.New("injected")
		res, err = intercept.Wrap(next, func(_ context.Context, _ string, call func() error) error {
			require.Equal(t, storeErr, call())
			return injected
		}).Retain(t.Context(), params)
		require.ErrorIs(t, err, injected)
		require.Zero(t, res)
	}
}
