-- Switches to SNAPSHOT isolation if the database allows it and no transaction is open, so that the
-- following read never waits for locks. A statement that includes this fragment must restore READ
-- COMMITTED.
IF @@TRANCOUNT = 0 AND EXISTS (SELECT 1 FROM sys.databases AS b WHERE b.name = DB_NAME() AND b.snapshot_isolation_state = 1)
    SET TRANSACTION ISOLATION LEVEL SNAPSHOT;
