package mssql

import "database/sql"

// OpenPool returns a connection pool whose connections support CloseSocket.
func OpenPool(url string) (*sql.DB, error) {
	t, err := parseURL(url)
	if err != nil {
		return nil, err
	}
	return t.pool(""), nil
}

// CloseSocket breaks a connection without calling the driver's Close, which must run only once.
func CloseSocket(conn *sql.Conn) error {
	return conn.Raw(func(c any) error {
		c.(*watchedConn).abort()
		return nil
	})
}
