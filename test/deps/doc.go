// Package deps tests which packages may depend on which, including through indirect imports. It also
// tests that the code type-checks on other platforms, and that production code has one action per
// line.
package deps
