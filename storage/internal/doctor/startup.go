package doctor

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/queuebox/queuebox/storage"
)

// Names of the checks that also run when a store opens.
const (
	Version     = "version"
	Settings    = "settings"
	Durability  = "durability"
	Writability = "writability"
)

// Startup holds the faults that prevent a store from opening. A backend's Open function turns them
// into an error with [Startup.Err]. The doctor command reports all of them.
type Startup []storage.Finding

// Add appends a fault. sql may be empty.
func (s *Startup) Add(check, problem, remedy, sql string) {
	*s = append(*s, storage.Finding{Check: check, Severity: storage.SeverityFault, Problem: problem, Remedy: remedy, SQL: sql})
}

// Check returns a check that reports the faults in s that were added under the given check name.
// The returned check reads s only when it runs, so an earlier check can fill s.
func (s *Startup) Check(name string) Check {
	return Check{Name: name, Run: func(context.Context) ([]storage.Finding, error) {
		return slices.DeleteFunc(slices.Clone(*s), func(f storage.Finding) bool { return f.Check != name }), nil
	}}
}

// Unsafe returns a description of the database settings that can lose acknowledged writes (D9), or
// "" if there are none.
func (s *Startup) Unsafe() string {
	var problems []string
	for _, f := range *s {
		if f.Check == Durability {
			problems = append(problems, f.Problem)
		}
	}
	return strings.Join(problems, ", ")
}

// Durability describes the database's durability for storage.Capabilities. The safe argument names
// the settings that make writes durable.
func (s *Startup) Durability(safe string) string {
	if unsafe := s.Unsafe(); unsafe != "" {
		return "UNSAFE: an acknowledged write may be lost (" + unsafe + ")"
	}
	return "durable: acknowledged writes survive a database crash or power loss (" + safe + ")"
}

// Err returns the error with which Open refuses the database, or nil. A read-only database yields
// storage.ErrReadOnly, because a failover may make it writable. If allowUnsafe is set, Err
// ignores durability faults.
func (s *Startup) Err(allowUnsafe bool) error {
	for _, f := range *s {
		switch f.Check {
		case Durability:
		case Writability:
			return &storage.CauseError{Err: storage.ErrReadOnly, Cause: f.Problem + "; " + f.Remedy}
		default:
			text := f.Problem + "; " + f.Remedy
			if f.SQL != "" {
				text += ": " + f.SQL
			}
			return errors.New(text)
		}
	}
	if unsafe := s.Unsafe(); unsafe != "" && !allowUnsafe {
		return fmt.Errorf("%w: %s", storage.ErrUnsafeDurability, unsafe)
	}
	return nil
}
