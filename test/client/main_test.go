// Package client_test runs the Go client against a real server. These tests live outside the
// client module so that it does not depend on the server or on database drivers.
package client_test

import (
	"testing"

	"github.com/queuebox/queuebox/test/testutil/leaktest"
)

// TestMain fails if any test leaks a goroutine.
func TestMain(m *testing.M) {
	leaktest.Main(m)
}
