// This file keeps the examples, and so GORM and sqlx, out of the server's module.
// docs/frameworks/go.md shows how to build them.
module example.com/shop

go 1.24.0
