package mssql

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage/internal/sqlengine/enginetest"
	"github.com/queuebox/queuebox/storage/storagetest"
)

func TestOfflineConformance(t *testing.T) {
	store, s := open(t, nil)
	storagetest.RunOffline(t, store)
	require.Empty(t, s.Requests(), "a test that is marked offline sent a statement")
}

func TestEngine_EverySettingAlsoRunsOnMariaDB(t *testing.T) {
	require.ElementsMatch(t, enginetest.SQLServerSettings(), enginetest.Settings(engine(Config{}, "queuebox")),
		"change enginetest.SQLServerSettings and the variant in storage/mysql/variant.go too")
}
