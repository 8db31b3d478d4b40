package main

import (
	"database/sql"

	"github.com/jmoiron/sqlx"
)

func useDatabase(pool *sql.DB) { db = sqlx.NewDb(pool, "pgx") }
