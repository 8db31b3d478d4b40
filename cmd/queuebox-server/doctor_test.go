package main

import (
	"bytes"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestD21DoctorOmitsCredentials(t *testing.T) {
	for _, address := range []string{"postgres://u:hunter2@127.0.0.1:1/q", "mysql://u:hunter2@127.0.0.1:1/q", "sqlserver://u:hunter2@127.0.0.1:1?database=q"} {
		var out bytes.Buffer
		require.Equal(t, exitFailure, run([]string{"doctor", "--storage=" + address}, nil, &out, &out))
		require.Regexp(t, `(?s)^fault +connection .*remedy: .*skipped +schema .*found 1 fault`, out.String())
		require.NotContains(t, out.String(), "hunter2")
	}
}

func TestD21DoctorAcceptsUnsafeDurabilityOnRequest(t *testing.T) {
	environ := []string{"QUEUEBOX_STORAGE=sqlite://" + filepath.Join(t.TempDir(), "q.db") + "?synchronous=OFF"}
	var out bytes.Buffer
	require.Zero(t, run([]string{"migrate"}, environ, &out, &out))
	require.Equal(t, exitFailure, run([]string{"doctor"}, environ, &out, &out))
	require.Zero(t, run([]string{"doctor", "--allow-unsafe-durability"}, environ, &out, &out))
	require.Regexp(t, `warning +durability`, out.String())
}

func TestD21DoctorSuggestsMigrateForANewDatabase(t *testing.T) {
	var out bytes.Buffer
	require.Equal(t, exitFailure, run([]string{"doctor", "--storage=sqlite://" + filepath.Join(t.TempDir(), "q.db")}, nil, &out, &out))
	assert.Contains(t, out.String(), "queuebox-server migrate")
	assert.Equal(t, 1, strings.Count(out.String(), "run doctor again"), "the skipped checks share one remedy")
}
