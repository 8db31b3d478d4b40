// Package docs tests the documentation. It checks links and runs the code blocks that follow a
// <!-- doctest: KIND --> comment against a real server.
package docs
