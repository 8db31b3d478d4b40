// Package docs tests the documentation. It checks links and runs marked code blocks against a real
// server. To mark a block, put a <!-- doctest: KIND --> comment before it.
package docs
