package mssql_test

// wants specifies the lock hints, parameters and result kind of every statement. It is written by
// hand from the contract.
//
// UPDLOCK locks a row for a later write; adding READPAST skips locked rows. READPAST
// READCOMMITTEDLOCK skips rows that are being written. NOLOCK is for immutable columns unless an
// exemption says otherwise.
var wants = map[string]want{
	"now": {does: "SELECT", gives: rows},

	// Ordering keys. A key's lock is its row lock (D12). Keys are looked up without a lock and
	// rechecked under it.
	"key_ids":      {does: "SELECT", locks: "ordering_key NOLOCK FORCESEEK", params: "list", gives: rows},
	"key_names":    {does: "SELECT", locks: "ordering_key NOLOCK", params: "list", gives: rows},
	"message_keys": {does: "SELECT", locks: "message NOLOCK, ordering_key NOLOCK", params: "list", gives: rows},
	"key_lock":     {does: "SELECT", locks: "ordering_key UPDLOCK ROWLOCK FORCESEEK", params: "list", gives: rows},
	"key_try_lock": {does: "SELECT", locks: "ordering_key UPDLOCK READPAST ROWLOCK FORCESEEK", params: "list", gives: rows},
	"key_add":      {does: "INSERT SELECT", locks: "ordering_key", params: "list", gives: change},
	"key_status": {
		does: "SELECT", params: "list", gives: rows,
		locks:   "queue NOLOCK, dead NOLOCK, message READPAST READCOMMITTEDLOCK ROWLOCK, ordering_key NOLOCK, message NOLOCK, message NOLOCK",
		because: map[string]string{"hints": "only the holder of the key lock adds, removes or moves the key's messages; unlocked reads are rechecked"},
	},
	"key_heads":    {does: "SELECT", locks: "message UPDLOCK READPAST ROWLOCK", params: "list", gives: rows},
	"key_park":     {does: "UPDATE SELECT", locks: "message ROWLOCK", params: "list", gives: change},
	"key_promote":  {does: "UPDATE SELECT", locks: "message ROWLOCK", params: "list now", gives: change},
	"key_unblock":  {does: "UPDATE SELECT", locks: "ordering_key ROWLOCK", params: "list", gives: change},
	"key_blocking": {does: "SELECT", locks: "ordering_key NOLOCK, queue NOLOCK", params: "list", gives: rows},
	"key_block":    {does: "UPDATE SELECT", locks: "ordering_key ROWLOCK", params: "list", gives: change},
	"key_page": {
		does: "SELECT", locks: "ordering_key NOLOCK", params: "after limit", gives: rows,
		because: map[string]string{"hints": "results are rechecked under the key lock"},
	},
	"key_delete": {does: "DELETE SELECT", locks: "ordering_key ROWLOCK", params: "list", gives: change},
	"blocked": {
		does: "SELECT", locks: "ordering_key NOLOCK, message NOLOCK", params: "queue_id", gives: rows,
		because: map[string]string{"hints": "diagnostic output may be approximate"},
	},

	// Diagnosis of a failed fence (S5, S6, S8). A live row that is being written is skipped. Reads
	// of the history and of finished messages wait for writers.
	"diagnose_live":     {does: "SELECT", locks: "message NOLOCK, message READPAST READCOMMITTEDLOCK ROWLOCK", params: "list", gives: rows},
	"diagnose_history":  {does: "SELECT", locks: "settlement READCOMMITTEDLOCK, queue NOLOCK", params: "list", gives: rows},
	"diagnose_finished": {does: "SELECT", locks: "completed READCOMMITTEDLOCK, queue NOLOCK, dead READCOMMITTEDLOCK, queue NOLOCK", params: "list", gives: rows},
	"diagnose_others":   {does: "SELECT", locks: "queue NOLOCK, settlement READCOMMITTEDLOCK", params: "list", gives: rows},

	// Termination without a settlement (C18, E7, S14): lock without waiting, copy, delete.
	"terminate_lock":   {does: "SELECT", locks: "message UPDLOCK READPAST ROWLOCK", params: "list cancel", gives: rows},
	"dead_copy":        {does: "INSERT SELECT", locks: "ordering_key, message ROWLOCK, dead", params: "list now", gives: change},
	"message_delete":   {does: "DELETE SELECT", locks: "message ROWLOCK", params: "list", gives: change},
	"message_lock":     {does: "SELECT", locks: "message UPDLOCK ROWLOCK", params: "queue_id id", gives: rows},
	"message_try_lock": {does: "SELECT", locks: "message UPDLOCK READPAST ROWLOCK", params: "queue_id id", gives: rows},
	"message_exists":   {does: "SELECT", locks: "message NOLOCK", params: "queue_id id", gives: rows},

	// Settlement. Rows are locked without waiting, and each write rechecks the fence (S1, S2, S13).
	"settle_lock":         {does: "SELECT", locks: "message UPDLOCK READPAST ROWLOCK", params: "list", gives: rows},
	"settle_policy":       {does: "SELECT", locks: "queue NOLOCK", params: "list", gives: rows},
	"complete_copy":       {does: "INSERT SELECT", locks: "ordering_key, message ROWLOCK, completed", params: "list now", gives: change, fenced: true},
	"settle_dead":         {does: "INSERT SELECT", locks: "ordering_key, message ROWLOCK, dead", params: "list now", gives: change, fenced: true},
	"settle_requeue":      {does: "UPDATE SELECT", locks: "message ROWLOCK", params: "list now", gives: change, fenced: true},
	"settle_history":      {does: "INSERT SELECT", locks: "settlement", params: "list now", gives: change},
	"complete_follow_ups": {does: "UPDATE SELECT", locks: "completed ROWLOCK", params: "follow_ups id queue_id", gives: change},

	// Cancel (S14) and Revoke (S8). An earlier statement has locked the row.
	"cancel_request": {does: "UPDATE SELECT", locks: "message ROWLOCK", params: "id queue_id", gives: change},
	"key_position":   {does: "SELECT", locks: "idempotency_key", params: "name queue_id", gives: rows},
	"revoke_read":    {does: "SELECT", locks: "message UPDLOCK ROWLOCK", params: "id queue_id", gives: rows},
	"revoke_requeue": {does: "UPDATE SELECT", locks: "message ROWLOCK", params: "id queue_id refund token now", gives: change, fenced: true},

	// Enqueue. Existing idempotency keys are locked, and the primary key resolves races on new ones
	// (E6). The holder of an ordering key's lock reads its messages with NOLOCK.
	"enqueue_queues": {does: "SELECT", locks: "queue NOLOCK", params: "list", gives: rows},
	"enqueue_keys": {
		does: "SELECT", locks: "message NOLOCK, queue NOLOCK, dead NOLOCK, ordering_key", params: "list", gives: rows,
		because: map[string]string{"hints": "only the holder of the key lock adds or removes the key's messages"},
	},
	"idempotency_lock":     {does: "SELECT", locks: "idempotency_key UPDLOCK ROWLOCK FORCESEEK", params: "list", gives: rows},
	"idempotency_add":      {does: "INSERT SELECT", locks: "idempotency_key", params: "list", gives: change},
	"idempotency_reassign": {does: "UPDATE SELECT", locks: "idempotency_key ROWLOCK", params: "list", gives: change},
	"idempotency_try_lock": {does: "SELECT", locks: "idempotency_key FORCESEEK NOWAIT ROWLOCK UPDLOCK", params: "list", gives: rows},
	"message_states": {
		does: "SELECT", params: "list", gives: rows,
		locks:   "message NOLOCK, completed READCOMMITTEDLOCK, queue NOLOCK, dead READCOMMITTEDLOCK, queue NOLOCK, message NOLOCK",
		because: map[string]string{"hints": "the idempotency key lock prevents deletion; only the state may be uncommitted (E1)"},
	},

	// Claim. Polling and locking skip locked rows (C3). Later statements use rows that the
	// transaction has already locked.
	"claim_poll": {
		does: "SELECT", params: "queue_id neg_priority ready_time last_neg_priority claim_ids", gives: rows,
		locks: "claim_call, queue NOLOCK, message READPAST READCOMMITTEDLOCK ROWLOCK INDEX(MESSAGE_DELAYED), message READPAST READCOMMITTEDLOCK ROWLOCK INDEX(MESSAGE_READY)",
	},
	// The ready probe (W7) skips rows that are being written.
	"probe_ready":         {does: "SELECT", locks: "message READPAST READCOMMITTEDLOCK ROWLOCK INDEX(MESSAGE_READY)", params: "queue_id neg_priority ready_time", gives: rows},
	"probe_priority":      {does: "SELECT", locks: "message READPAST READCOMMITTEDLOCK ROWLOCK INDEX(MESSAGE_READY)", params: "queue_id neg_priority", gives: rows},
	"claim_lock":          {does: "SELECT", locks: "message UPDLOCK READPAST ROWLOCK INDEX(MESSAGE_READY)", params: "queue_id neg_priority ready_time last_neg_priority limit", gives: rows},
	"claim_due":           {does: "SELECT", locks: "message UPDLOCK READPAST ROWLOCK INDEX(MESSAGE_DELAYED)", params: "queue_id now limit", gives: rows},
	"claim_next":          {does: "SELECT", locks: "message READPAST READCOMMITTEDLOCK ROWLOCK INDEX(MESSAGE_DELAYED)", params: "queue_id now", gives: rows},
	"claim_move":          {does: "UPDATE SELECT", locks: "message ROWLOCK", params: "list", gives: change},
	"claim_lease":         {does: "UPDATE SELECT", locks: "message ROWLOCK", params: "queue_id list", gives: change},
	"claim_read":          {does: "SELECT", locks: "ordering_key NOLOCK, message", params: "list", gives: rows},
	"claim_replay":        {does: "SELECT", locks: "ordering_key NOLOCK, message READCOMMITTEDLOCK", params: "queue_id list", gives: rows},
	"claim_call_lock":     {does: "SELECT", locks: "claim_call UPDLOCK ROWLOCK FORCESEEK", params: "queue_id list", gives: rows},
	"claim_call_add":      {does: "INSERT SELECT", locks: "claim_call", params: "queue_id list", gives: change},
	"claim_call_replayed": {does: "UPDATE SELECT", locks: "claim_call ROWLOCK", params: "queue_id list", gives: change},
	"claim_call_record":   {does: "UPDATE SELECT", locks: "claim_call ROWLOCK", params: "queue_id list", gives: change},
	"claim_call_drop":     {does: "DELETE SELECT", locks: "claim_call ROWLOCK", params: "queue_id list", gives: change},

	// Unclaim and Renew lock first and check the fence in a later statement (S13).
	"lease_try_lock": {does: "SELECT", locks: "message UPDLOCK READPAST ROWLOCK", params: "list", gives: rows},
	"lease_lock":     {does: "SELECT", locks: "message UPDLOCK ROWLOCK", params: "list", gives: rows},
	"unclaim":        {does: "UPDATE SELECT", locks: "message ROWLOCK", params: "list", gives: change, fenced: true},
	"renew":          {does: "UPDATE SELECT", locks: "message ROWLOCK", params: "list", gives: change, fenced: true},
	"renewed":        {does: "SELECT", locks: "message", params: "list", gives: rows},
	"check_claims":   {does: "SELECT", locks: "message READPAST READCOMMITTEDLOCK ROWLOCK", params: "list", gives: rows},

	// Queues. A row lock serializes queue creation.
	"queue_create_lock": {does: "SELECT", locks: "job_lock UPDLOCK ROWLOCK", gives: rows},
	"queue_count":       {does: "SELECT", locks: "queue", gives: rows},
	"queue_insert":      {does: "INSERT SELECT", locks: "queue", params: "name paused default_lease_us min_lease_us max_lease_us max_attempts retry_min_us retry_max_us retry_multiplier retry_jitter max_in_flight max_claims_per_second ordering_mode completed_retention_us dead_retention_us max_messages", gives: change},
	"queue_get":         {does: "SELECT", locks: "queue", params: "name", gives: rows},
	"queue_get_by_id":   {does: "SELECT", locks: "queue", params: "queue_id", gives: rows},
	"queue_list":        {does: "SELECT", locks: "queue", params: "after limit", gives: rows},
	"queue_lock":        {does: "SELECT", locks: "queue UPDLOCK ROWLOCK", params: "name", gives: rows},
	"queue_update":      {does: "UPDATE SELECT", locks: "queue", params: "queue_id paused default_lease_us min_lease_us max_lease_us max_attempts retry_min_us retry_max_us retry_multiplier retry_jitter max_in_flight max_claims_per_second ordering_mode completed_retention_us dead_retention_us max_messages", gives: change},
	"queue_pause":       {does: "UPDATE SELECT", locks: "queue", params: "queue_id paused", gives: change},

	// GetMessage and ListMessages read committed data. Only page boundaries use NOLOCK.
	"message_live":         {does: snapshotRead, locks: "databases, ordering_key NOLOCK, message", params: "id queue_id payload", gives: rows},
	"message_completed":    {does: snapshotRead, locks: "databases, completed, queue", params: "id queue_id payload", gives: rows},
	"message_dead":         {does: snapshotRead, locks: "databases, dead, queue", params: "id queue_id payload", gives: rows},
	"list_live":            {does: snapshotRead, locks: "databases, ordering_key NOLOCK, message INDEX(MESSAGE_ID), ordering_key", params: "queue_id first last limit payload " + filterParams, gives: rows},
	"list_completed":       {does: snapshotRead, locks: "databases, completed INDEX(COMPLETED_ID), queue", params: "queue_id first last limit payload " + filterParams, gives: rows},
	"list_dead":            {does: snapshotRead, locks: "databases, dead INDEX(DEAD_QUEUE), queue", params: "queue_id first last limit payload " + filterParams, gives: rows},
	"list_live_by_id":      {does: snapshotRead, locks: "databases, ordering_key NOLOCK, message, ordering_key", params: "queue_id list payload " + filterParams, gives: rows},
	"list_completed_by_id": {does: snapshotRead, locks: "databases, completed, queue", params: "queue_id list payload " + filterParams, gives: rows},
	"list_dead_by_id":      {does: snapshotRead, locks: "databases, dead, queue", params: "queue_id list payload " + filterParams, gives: rows},
	"page_live":            {does: "SELECT", locks: "message NOLOCK INDEX(MESSAGE_ID)", params: "last rows", gives: rows, because: map[string]string{"hints": pageBounds}},
	"page_completed":       {does: "SELECT", locks: "completed NOLOCK INDEX(COMPLETED_ID)", params: "last rows", gives: rows, because: map[string]string{"hints": pageBounds}},
	"page_dead":            {does: "SELECT", locks: "dead NOLOCK INDEX(DEAD_QUEUE)", params: "last rows queue_id", gives: rows, because: map[string]string{"hints": pageBounds}},

	"ids_live": {
		does: "SELECT", params: "queue_id limit", gives: rows,
		locks:   "message NOLOCK INDEX(MESSAGE_READY), message NOLOCK INDEX(MESSAGE_DELAYED), message NOLOCK INDEX(MESSAGE_PARKED)",
		because: map[string]string{"hints": pageBounds, "order": "the result is discarded if it reaches the limit"},
	},
	"ids_completed": {does: "SELECT", locks: "completed NOLOCK INDEX(COMPLETED_FINISH)", params: "queue_id limit", gives: rows, because: map[string]string{"hints": pageBounds}},
	"ids_marked":    {does: "SELECT", locks: "marked READPAST READCOMMITTEDLOCK ROWLOCK", params: "queue_id limit", gives: rows},

	// Counts use NOLOCK, because a locking scan of 20,000 rows would constantly conflict with
	// writers.
	"count_live":            {does: "SELECT", locks: "message NOLOCK INDEX(MESSAGE_ID)", params: "after limit now", gives: rows, because: map[string]string{"hints": counts}},
	"count_live_queue":      {does: "SELECT", locks: "message NOLOCK INDEX(MESSAGE_READY), message NOLOCK INDEX(MESSAGE_DELAYED), message NOLOCK INDEX(MESSAGE_PARKED)", params: "queue_id now", gives: rows, because: map[string]string{"hints": counts}},
	"count_completed":       {does: "SELECT", locks: "completed NOLOCK INDEX(COMPLETED_FINISH), queue NOLOCK", params: "after limit", gives: rows, because: map[string]string{"hints": counts}},
	"count_completed_queue": {does: "SELECT", locks: "completed NOLOCK INDEX(COMPLETED_FINISH)", params: "queue_id after_time after_id limit", gives: rows, because: map[string]string{"hints": counts}},
	"count_dead":            {does: "SELECT", locks: "dead NOLOCK INDEX(DEAD_FINISH), queue NOLOCK", params: "after limit", gives: rows, because: map[string]string{"hints": counts}},
	"count_dead_queue":      {does: "SELECT", locks: "dead NOLOCK INDEX(DEAD_FINISH)", params: "queue_id after_time after_id limit", gives: rows, because: map[string]string{"hints": counts}},
	"queue_retention":       {does: "SELECT", locks: "queue", params: "after limit", gives: rows},
	"stats_get":             {does: "SELECT", locks: "queue, queue_stats", params: "queue_id", gives: rows},
	"stats_insert":          {does: "INSERT SELECT", locks: "queue_stats, queue_stats", params: "list as_of", gives: change},
	"stats_update":          {does: "UPDATE SELECT", locks: "queue_stats ROWLOCK", params: "list as_of idle_time", gives: change},
	// One row elects the replica that counts. It is acquired and released with one UPDATE each.
	"count_acquire": {does: "UPDATE SELECT", locks: "job_lock", params: "holder", gives: change},
	"count_release": {does: "UPDATE SELECT", locks: "job_lock", params: "holder pause_us", gives: change},

	// Retention locks messages and their idempotency keys without waiting, then deletes them (D6).
	"retain_lock":      {does: "SELECT", locks: "job_lock UPDLOCK READPAST ROWLOCK", gives: rows},
	"retain_completed": {does: "SELECT", locks: "completed UPDLOCK READPAST ROWLOCK INDEX(COMPLETED_FINISH)", params: "queue_id from until limit", gives: rows},
	"retain_dead":      {does: "SELECT", locks: "dead UPDLOCK READPAST ROWLOCK INDEX(DEAD_FINISH)", params: "queue_id from until limit", gives: rows},
	"retain_cancelled": {does: "SELECT", locks: "dead UPDLOCK READPAST ROWLOCK INDEX(DEAD_FINISH)", params: "queue_id from until limit", gives: rows},
	"retain_history":   {does: "SELECT", locks: "settlement UPDLOCK READPAST ROWLOCK INDEX(SETTLEMENT_TIME)", params: "queue_id from until limit", gives: rows},

	"retain_completed_keys":   {does: "SELECT", locks: "completed NOLOCK, idempotency_key NOLOCK", params: "list", gives: rows, because: map[string]string{"hints": lockedNext}},
	"retain_dead_keys":        {does: "SELECT", locks: "dead NOLOCK, idempotency_key NOLOCK", params: "list", gives: rows, because: map[string]string{"hints": lockedNext}},
	"retain_completed_lock":   {does: "SELECT", locks: "completed ROWLOCK, idempotency_key UPDLOCK READPAST ROWLOCK", params: "list", gives: rows},
	"retain_dead_lock":        {does: "SELECT", locks: "dead ROWLOCK, idempotency_key UPDLOCK READPAST ROWLOCK", params: "list", gives: rows},
	"retain_completed_free":   {does: "DELETE SELECT", locks: "completed ROWLOCK, idempotency_key ROWLOCK", params: "list", gives: change},
	"retain_dead_free":        {does: "DELETE SELECT", locks: "dead ROWLOCK, idempotency_key ROWLOCK", params: "list", gives: change},
	"retain_completed_delete": {does: "DELETE SELECT", locks: "completed ROWLOCK", params: "list", gives: change},
	"retain_dead_delete":      {does: "DELETE SELECT", locks: "dead ROWLOCK", params: "list", gives: change},
	"retain_history_delete":   {does: "DELETE SELECT", locks: "settlement ROWLOCK", params: "list", gives: change},
	"retain_completed_oldest": {does: "SELECT", locks: "completed NOLOCK INDEX(COMPLETED_FINISH)", params: "queue_id from", gives: rows, because: map[string]string{"hints": cursorOnly}},
	"retain_dead_oldest":      {does: "SELECT", locks: "dead NOLOCK INDEX(DEAD_FINISH)", params: "queue_id from", gives: rows, because: map[string]string{"hints": cursorOnly}},
	"retain_cancelled_oldest": {does: "SELECT", locks: "dead NOLOCK INDEX(DEAD_FINISH)", params: "queue_id from", gives: rows, because: map[string]string{"hints": cursorOnly}},
	"retain_history_oldest":   {does: "SELECT", locks: "settlement NOLOCK INDEX(SETTLEMENT_TIME)", params: "queue_id from", gives: rows, because: map[string]string{"hints": cursorOnly}},

	// Old claim_call rows are deleted once they have no live lease.
	"maintain_calls": {does: "SELECT", locks: "claim_call READPAST READCOMMITTEDLOCK ROWLOCK INDEX(CLAIM_CALL_TIME)", params: "after_time after_queue_id until limit", gives: rows},
	"maintain_held": {
		does: "SELECT", locks: "message NOLOCK", params: "list", gives: rows,
		because: map[string]string{"hints": "an old call gains no new leases, so a stale read only delays deletion"},
	},
	"maintain_delete": {does: "DELETE SELECT", locks: "claim_call ROWLOCK", params: "list", gives: change},

	// The sweep finds candidates without waiting and rechecks them under the row lock (C18, E7,
	// S14).
	"sweep_last":  {does: "SELECT", locks: "message NOLOCK INDEX(MESSAGE_ID)", params: "after rows", gives: rows, because: map[string]string{"hints": pageBounds}},
	"sweep_page":  {does: "SELECT", locks: "message READPAST READCOMMITTEDLOCK ROWLOCK", params: "after last now", gives: rows},
	"sweep_by_id": {does: "SELECT", locks: "message READPAST READCOMMITTEDLOCK ROWLOCK", params: "list now", gives: rows},

	"message_insert": {
		does: "INSERT", locks: "message", params: "list payloads", gives: rows,
		because: map[string]string{
			"go":    "this package's insert function runs it",
			"alike": "MySQL binds each row's values as separate parameters",
		},
	},

	// Queue limits. The claim_limit row lock protects all of a queue's limit state.
	"limit_lock":   {does: "SELECT", locks: "claim_limit UPDLOCK ROWLOCK", params: "queue_id", gives: rows},
	"limit_add":    {does: "INSERT SELECT", locks: "claim_limit UPDLOCK HOLDLOCK ROWLOCK, claim_limit", params: "queue_id in_flight", gives: change},
	"limit_set":    {does: "UPDATE SELECT", locks: "claim_limit", params: "queue_id in_flight", gives: change},
	"limit_bucket": {does: "UPDATE SELECT", locks: "claim_limit", params: "queue_id rate full_ns", gives: change},
	"limit_filled": {does: "UPDATE SELECT", locks: "claim_limit", params: "queue_id", gives: change},
	"limit_leased": {
		does: "SELECT", locks: "message NOLOCK INDEX(MESSAGE_READY)", params: "queue_id", gives: rows,
		because: map[string]string{"hints": "uncommitted leases must be counted; extra slots are removed later"},
	},
	"limit_slots": {
		does: "SELECT", params: "queue_id", gives: rows,
		locks:   "claim_slot, message READPAST READCOMMITTEDLOCK ROWLOCK, message NOLOCK, message READCOMMITTEDLOCK ROWLOCK",
		because: map[string]string{"order": "a primary key lookup returns at most one row"},
	},
	"limit_expired":  {does: "SELECT", locks: "message UPDLOCK READPAST ROWLOCK", params: "list", gives: rows},
	"limit_slot_add": {does: "INSERT SELECT", locks: "claim_slot", params: "queue_id list", gives: change},
	"limit_slot_set": {does: "UPDATE SELECT", locks: "claim_slot ROWLOCK", params: "queue_id list", gives: change},
	"limit_clear": {
		does: "DELETE SELECT", locks: "claim_slot", params: "queue_id", gives: change,
		because: map[string]string{"bounded": "at most max_in_flight rows, protected by the claim_limit lock; lock escalation is disabled"},
	},

	// Redrive and Purge find candidates without waiting and recheck them under the lock. Purge
	// skips a message whose idempotency key is locked.
	"pick_page_completed": {does: "SELECT", locks: "completed NOLOCK", params: "after limit", gives: rows, because: map[string]string{"hints": rechecked}},
	"pick_page_dead":      {does: "SELECT", locks: "dead NOLOCK INDEX(DEAD_QUEUE)", params: "queue_id after limit", gives: rows, because: map[string]string{"hints": rechecked}},
	"pick_page_pending":   {does: "SELECT", locks: "message NOLOCK", params: "after limit", gives: rows, because: map[string]string{"hints": rechecked}},
	"pick_completed":      {does: "SELECT", locks: "completed READPAST READCOMMITTEDLOCK ROWLOCK, queue NOLOCK", params: "queue_id list " + filterParams, gives: rows},
	"pick_dead": {
		does: "SELECT", locks: "ordering_key NOLOCK, dead READPAST READCOMMITTEDLOCK ROWLOCK, queue NOLOCK", params: "queue_id list " + filterParams, gives: rows,
		because: map[string]string{"hints": "the read only selects keys to lock; a message is skipped if its key was not locked"},
	},
	"pick_pending": {does: "SELECT", locks: "ordering_key NOLOCK, message READPAST READCOMMITTEDLOCK ROWLOCK, ordering_key", params: "queue_id list " + filterParams, gives: rows},
	"redrive_lock": {does: "SELECT", locks: "dead UPDLOCK READPAST ROWLOCK", params: "queue_id list", gives: rows},
	"redrive_copy": {
		does: "SETIDENTITYINSERT INSERT SELECT SETIDENTITYINSERT", locks: "dead, queue NOLOCK, message", params: "list max_attempts now", gives: change,
		because: map[string]string{"constructs": "IDENTITY_INSERT restores the original id", "count": "IDENTITY_INSERT is turned off after the count"},
	},
	"dead_delete":            {does: "DELETE SELECT", locks: "dead ROWLOCK", params: "queue_id list", gives: change},
	"purge_completed_lock":   {does: "SELECT", locks: "completed UPDLOCK READPAST ROWLOCK", params: "queue_id list", gives: rows},
	"purge_dead_lock":        {does: "SELECT", locks: "dead UPDLOCK READPAST ROWLOCK", params: "queue_id list", gives: rows},
	"purge_pending_lock":     {does: "SELECT", locks: "ordering_key NOLOCK, message UPDLOCK READPAST ROWLOCK, ordering_key", params: "queue_id list " + filterParams, gives: rows},
	"purge_completed_delete": {does: "DELETE SELECT", locks: "completed ROWLOCK", params: "queue_id list", gives: change},
	"purge_pending_delete":   {does: "DELETE SELECT", locks: "message ROWLOCK", params: "queue_id list", gives: change},
	"purge_history":          {does: "DELETE SELECT", locks: "settlement ROWLOCK", params: "queue_id list", gives: change},
	"purge_keys_lock":        {does: "SELECT", locks: "idempotency_key UPDLOCK READPAST ROWLOCK", params: "list", gives: rows},
	"purge_keys_existing": {
		does: "SELECT", locks: "idempotency_key NOLOCK", params: "list", gives: rows,
		because: map[string]string{"hints": "a key that is being written may still refer to the message, which is therefore kept"},
	},
	"purge_keys_delete": {does: "DELETE SELECT", locks: "idempotency_key ROWLOCK", params: "list", gives: change},
	"explain_message": {
		does: "SELECT", locks: "ordering_key NOLOCK, dead NOLOCK, message NOLOCK, queue NOLOCK, message NOLOCK", params: "id now queue_id", gives: rows,
		because: map[string]string{"hints": diagnosticOnly},
	},
	"explain_ahead": {
		does: "SELECT", params: "id now queue_id ready_time neg_priority", gives: rows,
		locks:   "message NOLOCK INDEX(MESSAGE_READY), message NOLOCK INDEX(MESSAGE_READY), message NOLOCK INDEX(MESSAGE_DELAYED)",
		because: map[string]string{"hints": diagnosticOnly, "order": "TOP only caps a count"},
	},
	"explain_limit": {
		does: "SELECT", locks: "claim_slot NOLOCK, message NOLOCK, claim_limit NOLOCK", params: "now queue_id", gives: rows,
		because: map[string]string{"hints": diagnosticOnly},
	},

	// Client transactions (E12). Uncommitted rows and rows locked by another replica are skipped.
	"ingest_scan":         {does: "SELECT", locks: "incoming READPAST READCOMMITTEDLOCK ROWLOCK INDEX(INCOMING_ID)", params: "from limit", gives: rows},
	"ingest_scan_keyed":   {does: "SELECT", locks: "incoming READPAST READCOMMITTEDLOCK ROWLOCK INDEX(INCOMING_ID)", params: "from last", gives: rows},
	"ingest_first":        {does: "SELECT", locks: "incoming UPDLOCK ROWLOCK NOWAIT INDEX(INCOMING_ID)", params: "from", gives: rows},
	"mark_first":          {does: "SELECT", locks: "marked UPDLOCK ROWLOCK NOWAIT INDEX(MARKED_SEQ)", params: "from", gives: rows},
	"ingest_lock":         {does: "SELECT", locks: "incoming UPDLOCK READPAST ROWLOCK", params: "list", gives: rows},
	"ingest_delete":       {does: "DELETE SELECT", locks: "incoming ROWLOCK", params: "list", gives: change},
	"ingest_reject":       {does: "UPDATE SELECT", locks: "incoming", params: "id reason", gives: change},
	"ingest_reused":       {does: "UPDATE SELECT", locks: "message ROWLOCK", params: "list", gives: change},
	"ingest_reused_heads": {does: "SELECT", locks: "message", params: "list", gives: rows},
	"mark_scan":           {does: "SELECT", locks: "marked READPAST READCOMMITTEDLOCK ROWLOCK INDEX(MARKED_SEQ)", params: "from limit", gives: rows},
	"mark_lock":           {does: "SELECT", locks: "marked UPDLOCK READPAST ROWLOCK", params: "list", gives: rows},
	"mark_delete":         {does: "DELETE SELECT", locks: "marked ROWLOCK", params: "list", gives: change},
	"finish_lock":         {does: "SELECT", locks: "message UPDLOCK READPAST ROWLOCK", params: "list", gives: rows},
	"finish_exists":       {does: "SELECT", locks: "message NOLOCK", params: "list", gives: rows},
	"finish_history":      {does: "INSERT SELECT", locks: "message, settlement", params: "list", gives: change},
	"finish_complete":     {does: "INSERT SELECT", locks: "ordering_key NOLOCK, message, completed", params: "list", gives: change},
	"finish_dead":         {does: "INSERT SELECT", locks: "ordering_key NOLOCK, message, dead", params: "list", gives: change},
	"finish_retry":        {does: "UPDATE SELECT", locks: "message ROWLOCK", params: "list now", gives: change},
}

const (
	// filterParams lists the filter parameters of ListMessages, Redrive and Purge.
	filterParams = "states dead_reasons ordering_key reason_codes error_contains worker_id min_create_time max_create_time"

	// snapshotRead is a read that uses SNAPSHOT isolation if available, so that it does not wait
	// for long transactions.
	snapshotRead = "IF SETTRANSACTIONISOLATIONLEVEL SELECT SETTRANSACTIONISOLATIONLEVEL"

	rechecked      = "candidates are rechecked and locked before they are modified"
	diagnosticOnly = "diagnostic output may be approximate"
	lockedNext     = "results are locked and rechecked before deletion"
	cursorOnly     = "only a cursor for the next call; a full scan runs hourly"
	counts         = "counts are approximate and may include uncommitted rows"
	pageBounds     = "ids are immutable, and a dirty read only changes the page size"
)
