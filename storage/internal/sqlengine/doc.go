// Package sqlengine implements storage.Store for MySQL, MariaDB and SQL Server. These databases
// have row locks but no data-modifying CTEs, so each operation is a short transaction that locks,
// reads and then writes. This package defines those steps. An [Engine] supplies the SQL, parameter
// types and error codes. Tests on MariaDB therefore cover the same Go code that runs on SQL Server.
//
// SQLite uses this package for queue management, inspection, operator calls, sweeps and client
// transactions. It supplies a [Runner] instead of an Engine; see [NewWithRunner].
//
// # Statements
//
// Each statement is a file in the engine's queries directory, rendered by package sqlfile. It has
// the same name, named parameters and result columns on every engine. A write reports the number of
// rows it matched, whether or not their values changed.
//
// A list is passed as one JSON parameter, an array of arrays, and read with JSON_TABLE or OPENJSON.
// The SQL text is therefore independent of the batch size.
//
// Statements that do not depend on each other's results are pipelined into one round trip; see
// [Engine.Join]. COMMIT is sent alone, so that an error in the commit cannot be confused with an
// error in an earlier statement (D8). The exception is [Engine.InsertAndCommit], whose errors are
// treated like those of an autocommit INSERT.
//
// # Clock
//
// In a statement, {{now}} expands to the database clock. The clock can advance during a statement,
// so the database does not use it to limit an index scan: WHERE ready_time <= {{now}} would scan
// and lock the entire index. Range scans take a time read by an earlier statement instead.
// Conditions that must hold at the moment of the write also test {{now}} (S13).
//
// # Positions
//
// Messages have auto-increment ids. A message's position is twice its id, plus one if it has an
// ordering key, so a [storage.Ref] alone shows whether an operation must lock an ordering key.
//
// # Locks
//
// Transactions lock ordering keys, then idempotency keys, then messages, using a separate statement
// for each kind (D12). Keys are locked in order of queue and name, and messages in order of id. A
// transaction that has locked a message never waits for a key, and [Store.Claim] locks no keys.
// Batch operations skip locked message rows. A claim's token and lease are checked by a statement
// that runs after the message is locked (S13).
//
// # Reads
//
// Reads need not share a snapshot, so each statement may see newly committed rows. Unfinished
// (live) messages are in the message table, and finished ones are in the completed and dead tables.
// A message can move between two reads, so a lookup that finds nothing checks the message table
// again.
package sqlengine
