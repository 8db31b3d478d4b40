-- Makes the transaction's commit wait for the synchronous standby, if one is configured (E10). The
-- standby then has everything that the transaction read.
--
-- A retried request needs this when it finds its work already done. The first attempt's commit may
-- exist only on the primary, because a cancellation or restart ends the wait for the standby.
--
-- A commit waits only if the transaction has an id and has written WAL (RecordTransactionCommit in
-- xact.c). A logical message provides both without locking a row. The exception rolls the message
-- back, so logical decoding never delivers it.
DO LANGUAGE plpgsql $await$
BEGIN
    IF current_setting('synchronous_standby_names') <> '' THEN
        PERFORM pg_catalog.pg_logical_emit_message(true, '', ''::text);
        RAISE raise_exception;
    END IF;
EXCEPTION WHEN raise_exception THEN
    NULL;
END
$await$
