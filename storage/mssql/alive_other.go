//go:build !unix

package mssql

import "net"

// alive always reports true on this platform. A closed connection is detected on first use.
func alive(net.Conn) bool { return true }
