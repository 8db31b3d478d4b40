// Package enginetest serves the tests of SQL Server and of the MariaDB variant that runs in its place.
// Both compare their engine description with [SQLServerSettings], and both run [Exercise].
package enginetest

import (
	"fmt"
	"reflect"

	"github.com/queuebox/queuebox/storage/internal/sqlengine"
)

// SQLServerSettings returns the [Settings] of SQL Server.
func SQLServerSettings() []string {
	return []string{
		"ReadsSkipLocked=true", "Statements", "Now", "Compile", "Begin", "CheckWritable", "CountByRow=true",
		"Join", "ClaimLock", "Insert", "InsertAndCommit", "Values", "Errors",
	}
}

// Settings lists the fields of e that are set, except for its name and schema. A flag or a number is
// listed with its value.
func Settings(e *sqlengine.Engine) []string {
	var settings []string
	v := reflect.ValueOf(*e)
	for i := range v.NumField() {
		name := v.Type().Field(i).Name
		value := v.Field(i)
		if name == "Name" || name == "Schema" || value.IsZero() {
			continue
		}
		switch value.Kind() {
		case reflect.Func, reflect.Interface, reflect.Slice, reflect.String:
			settings = append(settings, name)
		default:
			settings = append(settings, fmt.Sprintf("%s=%v", name, value))
		}
	}
	return settings
}
