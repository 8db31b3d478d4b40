package mysql_test

import (
	"testing"

	"github.com/queuebox/queuebox/storage/storagetest"
)

func TestConformance(t *testing.T) {
	storagetest.Run(t, storagetest.Backend{New: func(t *testing.T, testClock bool) *storagetest.Instance {
		t.Helper()
		return newDatabase(t, testClock).instance(t)
	}})
}
