-- The name of the advisory lock for an application's lock key. The name contains the first 8 bytes
-- of the key's SHA-256 (CF5). Applications depend on this name, so it must never change.
CONCAT('queuebox-', LEFT(SHA2(?, 256), 16))
