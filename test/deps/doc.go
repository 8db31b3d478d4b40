// Package deps tests transitive dependencies and portability. The depguard rules in .golangci.yaml
// enforce the same layering, but only for direct imports.
package deps
