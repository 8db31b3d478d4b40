package main

import (
	"database/sql"

	"gorm.io/driver/postgres"
	"gorm.io/gorm"
)

func useDatabase(pool *sql.DB) {
	var err error
	db, err = gorm.Open(postgres.New(postgres.Config{Conn: pool}))
	check(err)
}
