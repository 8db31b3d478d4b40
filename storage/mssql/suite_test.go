package mssql_test

import (
	"testing"

	"github.com/queuebox/queuebox/storage/storagetest"
)

// TestConformance runs the conformance suite on the server in QUEUEBOX_TEST_MSSQL.
func TestConformance(t *testing.T) {
	storagetest.Run(t, storagetest.Backend{New: func(t *testing.T, testClock bool) *storagetest.Instance {
		t.Helper()
		return newDatabase(t, testClock).instance()
	}})
}
