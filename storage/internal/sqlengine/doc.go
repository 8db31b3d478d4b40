// Package sqlengine implements storage.Store for SQLite, MySQL, MariaDB and SQL Server. These
// databases have no data-modifying CTEs, so each operation is a short transaction that locks, reads
// and then writes. This package defines those steps. An [Engine] supplies the SQL, parameter types
// and error codes of a database server. Tests on SQLite and MariaDB therefore cover the same Go code
// that runs on SQL Server. A variant of MariaDB, in storage/mysql/variant.go, takes the branches that
// only SQL Server's Engine selects.
//
// SQLite has a single writer instead of a connection pool and row locks. It supplies a [Runner]
// instead of an Engine; see [NewWithRunner].
//
// # Statements
//
// The queries directory holds the statements, grouped by feature and rendered by package sqlfile.
// An engine adds its own queries directory: dialect.sql defines the fragments below, native.sql
// has the statements that engines do not share, and a statement with the name of a shared one
// replaces it. A statement has the same named parameters and result columns on every engine. A
// write reports the number of rows it matched, whether or not their values changed.
//
// A list is passed as one parameter and read with the list fragment, so the SQL text is independent
// of the batch size. A database server receives a JSON array of arrays, and SQLite a [List].
//
// Statements that do not depend on each other's results are pipelined into one round trip; see
// [Engine.Join]. COMMIT is sent alone, so that an error in the commit cannot be confused with an
// error in an earlier statement (D8). The exception is [Engine.InsertAndCommit], whose errors are
// treated like those of an autocommit INSERT.
//
// # Dialects
//
// Shared statements qualify tables with "queuebox.", name parameters :name, and write an update
// through a join as UPDATE m SET m.column = ... FROM ... WHERE. The fragment named statement
// converts these forms. A dialect also defines:
//
//	list "id bigint, ..."    the rows of :list, as table j
//	as_token, as_name, as_text, as_hash, from_base64, from_hex
//	                         a column of j, converted to the type in which it is stored
//	join, left_join          a nested loop join that keeps the tables in the order written
//	seek INDEX ACCESS        the hints of a lookup; TABLE_pk names a table's primary key
//	scan INDEX ACCESS        the hints of a range scan
//	hint ACCESS              the hints of a table whose index the database chooses
//	for_update ACCESS TABLE  the clause that ends a locking read
//	snapshot_read            a prefix that lets a read avoid waiting for writers
//	top N, limit N           a row limit; a statement uses both, and the engine prints one
//	row_after N              only the row that follows the first N
//	delete_batch             deletes up to :limit rows of a queue
//	from_cursor              true if message m is at or after the scan cursor; an engine that
//	                         cannot seek with it replaces claimable_from_cursor instead
//	plus, minus, plus_seconds, elapsed
//	                         arithmetic on times; durations are in microseconds
//	if_null                  the function that replaces a subquery's NULL; it takes two arguments
//	append_attempt           the attempt history of message m with one more entry
//	id_of, bigint, byte_length, has_bit, no_name, one_byte_name, null_bytes, random_token
//
// # Access modes
//
// Every table that a statement reads, updates or deletes from has an ACCESS, also in a join or a
// subquery. The lint in storage/mssql refuses one that does not. The mode says what happens to a
// row that another transaction is inserting, changing or deleting:
//
//	snapshot     reads its last committed version; may wait in a transaction, or without snapshot_read
//	no_wait      like snapshot, but fails instead of waiting
//	dirty        reads the change; use only for immutable columns, hints and rechecked results
//	skip         omits it
//	wait         waits for it
//	lock         waits for it, and locks every row that it reads
//	try_lock     omits it, and locks the others
//	lock_nowait  fails, or else locks every row
//	held         there is no such row, because this transaction holds a lock that covers it
//	write        the target of an UPDATE or DELETE; waits for it if its committed version matches
//
// Only SQL Server distinguishes the first five modes. Elsewhere they all act as snapshot. Two rules
// follow from the differences:
//
//   - A row that is moving between tables is already missing for a skip or dirty read of the old
//     table, and still missing in a snapshot of the new one. After such a read, use wait.
//   - With SQL Server's optimized locking, a write does not wait for a row that will match only
//     once another transaction commits. If that matters, lock the row in an earlier statement.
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
// Messages have increasing ids. A message's position is twice its id, plus one if it is keyed: if it
// has an ordering key, a group or a flow. A [storage.Ref] alone thus shows that a message needs none
// of their locks.
//
// # Groups and batches
//
// A transaction that changes messages runs in Store.change. It notes each change in its session, and
// session.conclude then updates the groups and batches, in that one place. Callbacks are released by
// a second transaction, Store.examineBatch. A group's state is in a row of ordering_key (see
// [storage.GroupPrefix]), so that the key sweep serves both. queries/groups.sql describes the
// members.
//
// # Locks
//
// Transactions lock ordering keys, idempotency keys, messages, groups and batches, in that order and
// with a separate statement for each kind. Messages are locked in order of id, and the others
// in order of queue and name. A transaction that has locked a message never waits for a key, and
// one that has locked a group or a batch only try-locks messages. [Store.Claim] locks only
// messages. Bulk operations skip locked message rows. A claim's token and lease are checked by a
// statement that runs after the message is locked (S13).
//
// # Reads
//
// Reads need not share a snapshot, so each statement may see newly committed rows. Unfinished
// (live) messages are in the message table, and finished ones are in the completed and dead tables.
// A message can move between two reads, so a lookup that finds nothing checks the message table
// again.
package sqlengine
