-- Records a Claim request and the claims it received, so that a retry can be replayed (C14).
INSERT INTO claim_call (queue_id, claim_id, worker_id, claim_time, held)
VALUES (?1, ?2, ?3, {{now}}, ?4)
