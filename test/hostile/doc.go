// Package hostile attacks a server process and checks that it stays correct, available and small.
// The race detector inflates memory use, so the tests are built only without it.
package hostile
