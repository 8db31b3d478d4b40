// Package deps tests which packages may depend on which, including through indirect imports. The
// depguard rules in .golangci.yaml check only direct imports. The package also tests that the code
// type-checks on other platforms, and that production code has one action per line.
package deps
