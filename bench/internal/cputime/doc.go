// Package cputime measures the CPU time of the current process.
package cputime
