package intercept_test

import (
	"context"
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/intercept"
)

// partialCount is a Store whose Count returns a non-zero result even if it also returns an error.
type partialCount struct {
	storage.Store

	err error
}

func (s partialCount) Count(_ context.Context, p storage.CountParams) (storage.CountResult, error) {
	return storage.CountResult{Counted: len(p.Queues)}, s.err
}

func TestResultIsDiscardedOnlyIfHookReplacesError(t *testing.T) {
	for _, storeErr := range []error{nil, storage.ErrUnavailable} {
		next, params := partialCount{err: storeErr}, storage.CountParams{Queues: []int64{1, 2}}
		res, err := intercept.Wrap(next, func(_ context.Context, _ string, call func() error) error {
			return call()
		}).Count(t.Context(), params)
		require.Equal(t, storeErr, err)
		require.Equal(t, 2, res.Counted)

		injected := errors.New("injected")
		res, err = intercept.Wrap(next, func(_ context.Context, _ string, call func() error) error {
			require.Equal(t, storeErr, call())
			return injected
		}).Count(t.Context(), params)
		require.ErrorIs(t, err, injected)
		require.Zero(t, res)
	}
}
