// Package proxy is a TCP proxy that injects faults. It can reset, refuse, delay or stall
// connections. For PostgreSQL and MySQL, it can also drop the response to a chosen statement, so
// that the client cannot know whether its transaction committed.
//
// Create a proxy with [New] or [ForURL] and point the program under test at it. All methods are
// safe for concurrent use.
package proxy
