package intercept_test

import (
	"context"
	"errors"
	"reflect"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/internal/intercept"
	"github.com/queuebox/queuebox/internal/storeop"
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

func TestIntercept_EveryStoreMethodHasAnOperation(t *testing.T) {
	var seen []storeop.Op
	store := intercept.Wrap(nil, func(_ context.Context, op storeop.Op, _ func() error) error {
		seen = append(seen, op)
		return nil
	})
	for method := range reflect.TypeFor[storage.Store]().Methods() {
		if method.Type.NumIn() == 0 || method.Type.In(0) != reflect.TypeFor[context.Context]() {
			continue
		}
		var args []reflect.Value
		for param := range method.Type.Ins() {
			args = append(args, reflect.Zero(param))
		}
		if method.Name == "QueueStats" {
			args[2] = reflect.ValueOf(storage.CountOptions{Completed: true})
		}
		reflect.ValueOf(store).MethodByName(method.Name).Call(args)
		require.Equal(t, method.Name, seen[len(seen)-1].String())
	}
	_, err := store.QueueStats(t.Context(), 1, storage.CountOptions{})
	require.NoError(t, err)
	require.Equal(t, storeop.LiveStats, seen[len(seen)-1])

	want := slices.DeleteFunc(storeop.All(), func(op storeop.Op) bool { return op.Has(storeop.Step) })
	require.ElementsMatch(t, want, seen)
}

func TestIntercept_ResultIsDiscardedOnlyIfHookReplacesError(t *testing.T) {
	for _, storeErr := range []error{nil, storage.ErrUnavailable} {
		next, params := partialRetain{err: storeErr}, storage.RetainParams{Limit: 2}
		res, err := intercept.Wrap(next, func(_ context.Context, _ storeop.Op, call func() error) error {
			return call()
		}).Retain(t.Context(), params)
		require.Equal(t, storeErr, err)
		require.Equal(t, 2, res.Deleted)

		injected := errors.New("injected")
		res, err = intercept.Wrap(next, func(_ context.Context, _ storeop.Op, call func() error) error {
			require.Equal(t, storeErr, call())
			return injected
		}).Retain(t.Context(), params)
		require.ErrorIs(t, err, injected)
		require.Zero(t, res)
	}
}
