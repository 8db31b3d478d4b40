package main

import (
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestMain(m *testing.M) {
	if os.Getenv(workerVariable) != "" {
		main()
		return
	}
	m.Run()
}

func TestDemoShowsFairnessFanInAndResumption(t *testing.T) {
	var out strings.Builder
	require.NoError(t, run(t.Context(), &out), &out)
	for _, want := range []string{
		"Without a group limit, globex gets delivery 501.",
		"With max_in_flight_per_group = 8, globex gets delivery 9.",
		"The callback ran after 3 completed and 1 dead.",
		`It died with the progress "5 of 10 pages".`,
		"Another worker resumed at page 6 and finished the import.",
	} {
		require.Contains(t, out.String(), want)
	}
}
