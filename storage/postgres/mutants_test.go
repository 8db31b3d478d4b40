package postgres_test

import (
	"testing"

	"github.com/queuebox/queuebox/storage/postgres"
	"github.com/queuebox/queuebox/storage/storagetest"
	"github.com/queuebox/queuebox/test/testutil/fencetest"
)

func TestFenceMutants_Torture(t *testing.T) {
	fencetest.SQL(t, func(t *testing.T, rewrite fencetest.Rewrite) {
		t.Helper()
		storagetest.RunFences(t, storagetest.Backend{New: func(t *testing.T, clock bool) *storagetest.Instance {
			t.Helper()
			d := newDatabase(t, clock)
			d.store.(*postgres.Store).RewriteStatements(rewrite)
			d.rewriteFunctions(t, rewrite)
			return d.instance(clock)
		}})
	})
}
