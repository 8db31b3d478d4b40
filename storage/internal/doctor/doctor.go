// Package doctor runs the checks that diagnose a database. Each backend lists its checks in
// its doctor.go. This package holds the rules that do not depend on the database.
package doctor

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/queuebox/queuebox/storage"
)

// checkTimeout limits the duration of one check.
const checkTimeout = time.Minute

// Check examines one aspect of a database.
type Check struct {
	// Name becomes the Check field of the findings.
	Name string
	// Run returns the problems that it found, and an error if it could not finish. It MUST NOT
	// change the database. The error is shown to the operator, so it MUST NOT contain credentials.
	Run func(ctx context.Context) ([]storage.Finding, error)
}

// Fault returns a finding with [storage.SeverityFault].
func Fault(problem, remedy string) storage.Finding {
	return storage.Finding{Severity: storage.SeverityFault, Problem: problem, Remedy: remedy}
}

// Warning returns a finding with [storage.SeverityWarning].
func Warning(problem, remedy string) storage.Finding {
	return storage.Finding{Severity: storage.SeverityWarning, Problem: problem, Remedy: remedy}
}

// Skipped returns a finding with [storage.SeveritySkipped].
func Skipped(problem, remedy string) storage.Finding {
	return storage.Finding{Severity: storage.SeveritySkipped, Problem: problem, Remedy: remedy}
}

// Run runs the checks in order and returns at least one finding for each. The first check MUST
// connect to the database. If it returns an error, Run reports a fault and skips the other checks.
func Run(ctx context.Context, checks []Check) []storage.Finding {
	var all []storage.Finding
	connected := true
	for i, check := range checks {
		found := []storage.Finding{Skipped("no connection to the database", "correct the connection and run doctor again")}
		var err error
		if connected {
			call, cancel := context.WithTimeout(ctx, checkTimeout)
			found, err = check.Run(call)
			cancel()
		}
		switch {
		case err != nil && i == 0:
			connected = false
			found = append(found, connectionFault(err))
		case err != nil:
			found = append(found, Skipped(explain(fmt.Errorf("the check could not run: %w", err), "correct that error and run doctor again")))
		case len(found) == 0:
			found = []storage.Finding{{Severity: storage.SeverityOK}}
		}
		for _, f := range found {
			f.Check = check.Name
			all = append(all, f)
		}
	}
	return all
}

// connectionFault describes a failure to open the database.
func connectionFault(err error) storage.Finding {
	if errors.Is(err, storage.ErrNoSchema) {
		// While connecting, ErrNoSchema means that the database itself is missing. On MySQL and
		// SQLite, the migrate command creates it.
		return Fault("the database does not exist", "check --storage, or create the database with queuebox-server migrate")
	}
	return Fault(explain(err, "check that the database is available and that --storage is correct"))
}

// explain splits err into a problem and a remedy. It uses fallback if err includes no remedy.
func explain(err error, fallback string) (problem, remedy string) {
	remedy = cmp.Or(storage.Advice(err), fallback)
	return strings.TrimSuffix(err.Error(), "; "+remedy), remedy
}
