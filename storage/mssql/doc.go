// Package mssql is the storage backend for SQL Server 2019 and later and Azure SQL. It supplies the
// schema, statements, connections and error classification for package sqlengine, which implements
// the operations. It has not been run on a real SQL Server; see docs/reference/sqlserver.md.
//
// # Claiming, renewing and settling
//
// The statements are in this package's queries directory and in storage/internal/sqlengine/queries,
// which is called sqlengine/queries below. They run in this order:
//
//	Claim
//	  claim_poll      queries/native.sql             looks for claimable messages
//	  claim_lock      sqlengine/queries/claim.sql    locks them (claim_due locks delayed ones)
//	  claim_lease     queries/native.sql             gives each a token and a lease
//	  claim_read      sqlengine/queries/claim.sql    returns them
//	Renew
//	  lease_try_lock  sqlengine/queries/lease.sql    locks the messages (lease_lock waits for one)
//	  renew           queries/native.sql             extends the leases
//	  renewed         sqlengine/queries/lease.sql    returns the new ends of the leases
//	Settle
//	  settle_lock     sqlengine/queries/settle.sql   locks the messages
//	  complete_copy   sqlengine/queries/settle.sql   copies the completed ones to their table
//	  settle_dead     sqlengine/queries/settle.sql   copies the dead and cancelled ones to theirs
//	  settle_requeue  sqlengine/queries/settle.sql   makes the retried and released ones pending
//	  message_delete  sqlengine/queries/message.sql  deletes the ones that were copied
//
// An application that settles a claim in its own transaction reaches the procedure
// queuebox.mark_settlement in migrations/00001_schema.sql instead.
//
// A renewal or settlement takes effect only if the message's id, state, token and lease show that
// the claim is still held. That check is the fence. In the SQL files, a comment that starts with
// "Fence:" marks each place that makes it.
//
// # Names and keys
//
// Queue names, ordering keys and idempotency keys are stored as UTF-8 in varbinary columns, because
// every SQL Server collation ignores trailing spaces. Binary comparison ignores trailing 0x00 bytes
// instead, which is harmless because names cannot contain them.
//
//   - Bind a name with values.Name and compare it directly. An absent key is stored as the empty
//     binary string.
//   - To pass a name in a JSON list, encode it with values.NameText and declare its OPENJSON column as
//     varbinary(max). Cast the column to varbinary(256) in comparisons to allow an index seek.
//     Send an empty value as null, because the manual does not say how OPENJSON decodes "".
//   - Convert text to a key by casting it to varchar(255) with the collation
//     Latin1_General_100_BIN2_UTF8, then to varbinary(255).
//
// Other strings are nvarchar and are compared in Go or after a cast to varbinary.
//
// # Statements
//
// Statements run through sp_executesql with XACT_ABORT on, so any run-time error rolls back the
// transaction. The row counts in the wire protocol are not used. A write that must report how many
// rows it changed ends with "SELECT @@ROWCOUNT AS changed". Always read results to the end: closing
// them early cancels the statement and aborts the transaction.
//
// To save round trips, several statements can be combined in one sp_executesql call. For example,
// the application lock that serializes a queue's claims is taken in the same call as the claim's
// first statement.
//
// Every table in a join or correlated subquery has the hints FORCESEEK and INDEX. Without them, SQL
// Server may scan a nearly empty table and wait for locks on unrelated rows. The exceptions are
// NOLOCK reads of a filtered index, for which the hints can fail with error 8622.
//
// SQL Server promises no order for the reads within a statement. Reads whose order matters are
// separate statements of a batch, which pass their results on in table variables.
//
// Statements read the time from SYSUTCDATETIME(), cast to datetime2(6) so that it rounds like
// stored times. SQL Server evaluates that function once per statement, so a statement that waits
// for a lock could accept a lease that expired during the wait. Therefore acquire the lock in one
// statement and check the lease in a later one.
package mssql
