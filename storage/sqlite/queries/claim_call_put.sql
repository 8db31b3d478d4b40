-- Records a call that has a claim id, for claim replay (C14).
INSERT INTO claim_call (queue_id, claim_id, worker_id, claim_time, held)
VALUES (?1, ?2, ?3, {{now}}, ?4)
