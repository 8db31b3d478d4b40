-- Stops SweepKeys from deleting ordering keys until the transaction ends. The transaction can then
-- create all missing keys before it locks any; interleaving the two could deadlock (D12).
SELECT pg_advisory_xact_lock_shared(7420742074207424)
