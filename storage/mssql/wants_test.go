package mssql_test

// wants specifies the lock hints, parameters and result kind of every statement. It is written by
// hand from the contract.
//
// UPDLOCK locks a row for a later write; adding READPAST skips locked rows. READPAST
// READCOMMITTEDLOCK skips rows that are being written. NOLOCK is for immutable columns unless an
// exemption says otherwise.
var wants = map[string]want{
	"now": {kinds: "SELECT", result: rows},

	// Queue diagnosis.
	"record_put":      {kinds: "DELETE INSERT SELECT", locks: "shared_record UPDLOCK HOLDLOCK ROWLOCK, shared_record", params: "body kind name version", result: change},
	"record_insert":   {kinds: "INSERT SELECT", locks: "shared_record", params: "body kind name version", result: change},
	"record_update":   {kinds: "UPDATE SELECT", locks: "shared_record ROWLOCK", params: "body expected kind name version", result: change},
	"record_delete":   {kinds: "DELETE SELECT", locks: "shared_record ROWLOCK", params: "expected kind name", result: change},
	"record_get":      {kinds: "SELECT", locks: "shared_record", params: "kind list", result: rows},
	"record_list":     {kinds: "SELECT", locks: "shared_record", params: "after before kind limit", result: rows},
	"record_count":    {kinds: "SELECT", locks: "shared_record", params: "after before kind", result: rows},
	"record_versions": {kinds: "SELECT", locks: "shared_record", params: "kind since", result: rows},
	"sample_ready": {
		kinds: "SELECT", locks: "message NOLOCK INDEX(MESSAGE_READY)", params: "queue_id neg_priority limit", result: rows,
		exemptions: map[string]string{"hints": "diagnostic output may be approximate"},
	},
	"sample_delayed": {
		kinds: "SELECT", locks: "message NOLOCK INDEX(MESSAGE_DELAYED)", params: "queue_id limit", result: rows,
		exemptions: map[string]string{"hints": "diagnostic output may be approximate"},
	},
	"sample_callbacks": {
		kinds: "SELECT", locks: "message NOLOCK", params: "limit queue_id", result: rows,
		exemptions: map[string]string{"hints": "diagnostic output may be approximate"},
	},
	"sample_deferred": {
		kinds: "SELECT", locks: "message NOLOCK", params: "limit queue_id", result: rows,
		exemptions: map[string]string{"hints": "diagnostic output may be approximate"},
	},
	"sample_keys": {
		kinds: "SELECT", locks: "message NOLOCK, ordering_key NOLOCK INDEX(ORDERING_KEY_NAME), message NOLOCK, dead NOLOCK", params: "queue_id limit", result: rows,
		exemptions: map[string]string{"hints": "diagnostic output may be approximate"},
	},

	// Ordering keys. A transaction locks a key by locking its ordering_key row. It looks the
	// key up without a lock and rechecks it after locking.
	"key_ids":      {kinds: "SELECT", locks: "ordering_key NOLOCK", params: "list", result: rows},
	"key_names":    {kinds: "SELECT", locks: "ordering_key NOLOCK", params: "list", result: rows},
	"message_keys": {kinds: "SELECT", locks: "message NOLOCK, ordering_key NOLOCK", params: "list", result: rows},
	"key_lock":     {kinds: "SELECT", locks: "ordering_key UPDLOCK ROWLOCK", params: "list", result: rows},
	"key_try_lock": {kinds: "SELECT", locks: "ordering_key UPDLOCK READPAST ROWLOCK", params: "list", result: rows},
	"key_add":      {kinds: "INSERT SELECT", locks: "ordering_key", params: "list", result: change},
	"key_status": {
		kinds: "SELECT", params: "list", result: rows,
		locks:      "queue NOLOCK, dead NOLOCK, message READPAST READCOMMITTEDLOCK, ordering_key NOLOCK, message NOLOCK, message NOLOCK",
		exemptions: map[string]string{"hints": "only the holder of the key lock adds, removes or parks the key's messages; later statements detect a missed head"},
	},
	"key_heads":    {kinds: "SELECT", locks: "message UPDLOCK READPAST ROWLOCK", params: "list", result: rows},
	"key_park":     {kinds: "UPDATE SELECT", locks: "message ROWLOCK", params: "list", result: change},
	"key_promote":  {kinds: "UPDATE SELECT", locks: "message ROWLOCK", params: "list now", result: change},
	"key_unblock":  {kinds: "UPDATE SELECT", locks: "ordering_key ROWLOCK", params: "list", result: change},
	"key_blocking": {kinds: "SELECT", locks: "ordering_key NOLOCK, queue NOLOCK", params: "list", result: rows},
	"key_block":    {kinds: "UPDATE SELECT", locks: "ordering_key ROWLOCK", params: "list", result: change},
	"key_page": {
		kinds: "SELECT", locks: "ordering_key NOLOCK", params: "after limit", result: rows,
		exemptions: map[string]string{"hints": "results are rechecked under the key lock"},
	},
	"key_delete": {
		kinds: "DELETE SELECT", locks: "ordering_key ROWLOCK, message NOLOCK, message NOWAIT, message NOWAIT", params: "list", result: change,
		exemptions: map[string]string{"characters": bytesOfName},
	},
	"key_pending": {
		kinds: "SELECT", locks: "ordering_key NOLOCK, message NOLOCK", params: "name queue_id", result: rows,
		exemptions: map[string]string{"hints": "the limit on a queue's size is approximate"},
	},

	// Groups and callbacks. Members are counted through indexes that only the holder of the group's
	// lock changes.
	"batch_add":              {kinds: "INSERT SELECT", locks: "batch", params: "list", result: change},
	"batch_delete":           {kinds: "DELETE SELECT", locks: "batch ROWLOCK", params: "name queue_id", result: change},
	"batch_incoming":         {kinds: "SELECT", locks: "queue NOLOCK, incoming READPAST READCOMMITTEDLOCK", params: "limit name queue_id", result: rows},
	"batch_incoming_by_name": {kinds: "SELECT", locks: "incoming READPAST READCOMMITTEDLOCK", params: "limit name queue", result: rows},
	"batch_lock":             {kinds: "SELECT", locks: "batch UPDLOCK ROWLOCK", params: "list", result: rows},
	"batch_read":             {kinds: "SELECT", locks: "batch READCOMMITTEDLOCK", params: "list", result: rows},
	"batch_save":             {kinds: "UPDATE SELECT", locks: "batch ROWLOCK", params: "list", result: change},
	"batch_incoming_inherited": {
		kinds: "SELECT", locks: "queue NOLOCK, incoming READPAST READCOMMITTEDLOCK, incoming NOLOCK", params: "limit name queue_id", result: rows,
		exemptions: map[string]string{"hints": "the read shows only whether a committed row has inherited its batch, which never changes"},
	},
	"batches_next_wake": {
		kinds: "SELECT", locks: "batch NOLOCK INDEX(BATCH_WAKE)", result: rows,
		exemptions: map[string]string{"hints": sweptAgain},
	},
	"batches_woken": {
		kinds: "SELECT", locks: "batch NOLOCK INDEX(BATCH_WAKE)", params: "limit now", result: rows,
		exemptions: map[string]string{"hints": sweptAgain},
	},
	"callback_find": {
		kinds: "SELECT", locks: "message NOLOCK", params: "limit name queue_id strict", result: rows,
		exemptions: map[string]string{"hints": "callback_lock rechecks the rows, and a batch stays woken while it has callbacks to release"},
	},
	"callback_lock":    {kinds: "SELECT", locks: "message UPDLOCK READPAST ROWLOCK", params: "list", result: rows},
	"callback_release": {kinds: "UPDATE SELECT", locks: "message ROWLOCK", params: "list", result: change},
	"callback_wait":    {kinds: "UPDATE SELECT", locks: "message ROWLOCK", params: "list", result: change},
	"group_due": {
		kinds: "SELECT", locks: "message NOLOCK", params: "limit name now queue_id", result: rows,
		exemptions: map[string]string{"hints": underGroupLock},
	},
	"group_move": {kinds: "UPDATE SELECT", locks: "message ROWLOCK", params: "list", result: change},
	"group_next": {
		kinds: "SELECT", locks: "message NOLOCK", params: "name now queue_id", result: rows,
		exemptions: map[string]string{"hints": underGroupLock},
	},
	"group_ready": {
		kinds: "SELECT", locks: "message NOLOCK", params: "limit name queue_id", result: rows,
		exemptions: map[string]string{"hints": underGroupLock},
	},
	"group_recount": {
		kinds: "SELECT", locks: "message NOLOCK, message, ordering_key NOLOCK", params: "list", result: rows,
		exemptions: map[string]string{"hints": sweptAgain, "characters": bytesOfName},
	},
	"group_verify": {
		kinds: "SELECT", locks: "message NOLOCK, message NOWAIT, ordering_key NOLOCK", params: "list", result: rows,
		exemptions: map[string]string{"hints": underGroupLock, "characters": bytesOfName},
	},
	"group_status": {
		kinds: "SELECT", locks: "message NOLOCK, message NOLOCK, ordering_key NOLOCK, queue NOLOCK", params: "list", result: rows,
		exemptions: map[string]string{"hints": underGroupLock, "characters": bytesOfName},
	},
	"group_unclaimed": {
		kinds: "SELECT", locks: "message NOLOCK", params: "name queue_id", result: rows,
		exemptions: map[string]string{"hints": underGroupLock},
	},
	"group_wait": {kinds: "UPDATE SELECT", locks: "message ROWLOCK", params: "list", result: change},
	"group_waiting": {
		kinds: "SELECT", locks: "message NOLOCK", params: "limit name queue_id", result: rows,
		exemptions: map[string]string{"hints": underGroupLock},
	},
	"groups_largest": {
		kinds: "SELECT", locks: "message NOLOCK, ordering_key NOLOCK INDEX(ORDERING_KEY_NAME)", params: "queue_id limit", result: rows,
		exemptions: map[string]string{"hints": "diagnostic output may be approximate", "characters": bytesOfName},
	},
	"group_save": {kinds: "UPDATE SELECT", locks: "ordering_key ROWLOCK", params: "list", result: change},

	// The work that is due for the key sweep.
	"keys_first_wake": {
		kinds: "SELECT", locks: "ordering_key NOLOCK INDEX(ORDERING_KEY_WAKE), batch NOLOCK INDEX(BATCH_WAKE), queue NOLOCK INDEX(QUEUE_CHANGED)", result: rows,
		exemptions: map[string]string{"hints": sweptAgain},
	},
	"keys_next_wake": {
		kinds: "SELECT", locks: "ordering_key NOLOCK INDEX(ORDERING_KEY_WAKE)", params: "now", result: rows,
		exemptions: map[string]string{"hints": sweptAgain},
	},
	"keys_woken": {
		kinds: "SELECT", locks: "ordering_key NOLOCK INDEX(ORDERING_KEY_WAKE)", params: "limit now", result: rows,
		exemptions: map[string]string{"hints": sweptAgain},
	},
	"queues_woken": {
		kinds: "SELECT", locks: "queue NOLOCK, ordering_key NOLOCK", params: "now", result: rows,
		exemptions: map[string]string{"hints": sweptAgain, "seek": firstEntry},
	},
	"queue_keys_woken": {
		kinds: "SELECT", locks: "ordering_key NOLOCK", params: "limit now queue_id", result: rows,
		exemptions: map[string]string{"hints": sweptAgain},
	},
	"queue_keys": {
		kinds: "SELECT", locks: "ordering_key NOLOCK INDEX(ORDERING_KEY_NAME)", params: "after limit queue_id", result: rows,
		exemptions: map[string]string{"hints": "results are rechecked under the key lock"},
	},
	"key_wake":          {kinds: "UPDATE SELECT", locks: "ordering_key ROWLOCK", params: "list", result: change},
	"groups_claimed":    {kinds: "SELECT", locks: "queue NOLOCK, ordering_key NOLOCK", params: "list", result: rows},
	"queue_change_keys": {kinds: "UPDATE SELECT", locks: "queue ROWLOCK", params: "queue_id", result: change},
	// An uncommitted version would let the sweep advance with the earlier settings (G5).
	"queues_changed":     {kinds: "SELECT", locks: "queue READPAST READCOMMITTEDLOCK INDEX(QUEUE_CHANGED)", result: rows},
	"queue_keys_advance": {kinds: "UPDATE SELECT", locks: "queue ROWLOCK", params: "after done queue_id version", result: change},

	// Replacing pending messages (DB1).
	"replace_find": {
		kinds: "SELECT", locks: "message NOLOCK", params: "key_id id limit", result: rows,
		exemptions: map[string]string{"hints": lockedNext},
	},
	"replace_admit": {kinds: "UPDATE SELECT", locks: "message ROWLOCK", params: "id", result: change},
	"replace_dead":  {kinds: "UPDATE SELECT", locks: "dead ROWLOCK", params: "list now", result: change},
	"replace_find_dead": {
		kinds: "SELECT", locks: "dead NOLOCK", params: "id limit name queue_id", result: rows,
		exemptions: map[string]string{"hints": lockedNext},
	},
	"replace_find_refused": {
		kinds: "DECLARETABLEVARIABLE INSERT INSERT INSERT SELECT", params: "name queue_id seq", result: rows,
		locks: "queue NOLOCK, incoming READCOMMITTEDLOCK, queue NOLOCK, incoming READPAST READCOMMITTEDLOCK, " +
			"queue NOLOCK, incoming READCOMMITTEDLOCK",
	},
	"replace_later":      {kinds: "UPDATE SELECT", locks: "ordering_key ROWLOCK", params: "list", result: change},
	"replace_lock_dead":  {kinds: "SELECT", locks: "dead UPDLOCK READPAST ROWLOCK", params: "list", result: rows},
	"replace_refused":    {kinds: "UPDATE SELECT", locks: "incoming ROWLOCK", params: "list", result: change},
	"replace_running":    {kinds: "UPDATE SELECT", locks: "message ROWLOCK", params: "list", result: change},
	"replace_unfinished": {kinds: "SELECT", locks: "ordering_key ROWLOCK", params: "list", result: rows},
	"replace_lock":       {kinds: "SELECT", locks: "message UPDLOCK READPAST ROWLOCK", params: "list", result: rows},
	"replace_set":        {kinds: "UPDATE SELECT", locks: "message ROWLOCK", params: "list", result: change},
	"replace_place":      {kinds: "UPDATE SELECT", locks: "message ROWLOCK", params: "list", result: change},

	// Import. The transaction has inserted the rows.
	"import_past":      {kinds: "UPDATE SELECT", locks: "message ROWLOCK", params: "list", result: change},
	"import_completed": {kinds: "INSERT SELECT", locks: "ordering_key NOLOCK, message ROWLOCK, completed", params: "list now", result: change},

	// Statements that explain why an operation on a claim was rejected (S5, S6, S8). They skip a
	// live message that is being written, but wait for writes to the settlement history and to
	// finished messages.
	"diagnose_live": {
		kinds: "SELECT", locks: "message NOLOCK, message READPAST READCOMMITTEDLOCK", params: "list", result: rows,
		exemptions: map[string]string{"hints": keyedForGood},
	},
	"diagnose_history":  {kinds: "SELECT", locks: "settlement READCOMMITTEDLOCK, queue NOLOCK", params: "list", result: rows},
	"diagnose_finished": {kinds: "SELECT", locks: "completed READCOMMITTEDLOCK, queue NOLOCK, dead READCOMMITTEDLOCK, queue NOLOCK", params: "list", result: rows},
	"diagnose_others":   {kinds: "SELECT", locks: "queue NOLOCK, settlement READCOMMITTEDLOCK", params: "list", result: rows},

	// Messages that finish without a settlement (C18, E7, S14) are locked without waiting, copied
	// to the dead table and deleted.
	"terminate_lock":   {kinds: "SELECT", locks: "message UPDLOCK READPAST ROWLOCK", params: "list cancel", result: rows},
	"sweep_requeue":    {kinds: "UPDATE SELECT", locks: "queue NOLOCK, message ROWLOCK", params: "list now", result: change},
	"dead_copy":        {kinds: "INSERT SELECT", locks: "queue NOLOCK, ordering_key NOLOCK, message ROWLOCK, dead", params: "list now", result: change},
	"message_delete":   {kinds: "DELETE SELECT", locks: "message ROWLOCK", params: "list", result: change},
	"message_lock":     {kinds: "SELECT", locks: "message UPDLOCK ROWLOCK", params: "queue_id id", result: rows},
	"message_try_lock": {kinds: "SELECT", locks: "message UPDLOCK READPAST ROWLOCK", params: "queue_id id", result: rows},
	"message_exists": {
		kinds: "SELECT", locks: "message NOLOCK", params: "queue_id id", result: rows,
		exemptions: map[string]string{"hints": keyedForGood},
	},

	// Settle locks message rows without waiting. Each write of a message then checks again that the
	// claim is still held (S1, S2, S13).
	"settle_lock":         {kinds: "SELECT", locks: "message UPDLOCK READPAST ROWLOCK", params: "list", result: rows},
	"settle_policy":       {kinds: "SELECT", locks: "queue NOLOCK", params: "list", result: rows},
	"settle_error":        {kinds: "UPDATE SELECT", locks: "message ROWLOCK", params: "list", result: change, fenced: true},
	"complete_copy":       {kinds: "INSERT SELECT", locks: "ordering_key NOLOCK, message ROWLOCK, completed", params: "list now", result: change, fenced: true},
	"settle_dead":         {kinds: "INSERT SELECT", locks: "ordering_key NOLOCK, message ROWLOCK, dead", params: "list now", result: change, fenced: true},
	"settle_requeue":      {kinds: "UPDATE SELECT", locks: "message ROWLOCK", params: "list now", result: change, fenced: true},
	"settle_history":      {kinds: "INSERT SELECT", locks: "settlement", params: "list now", result: change},
	"complete_follow_ups": {kinds: "UPDATE SELECT", locks: "completed ROWLOCK", params: "follow_ups id queue_id", result: change},

	// Cancel (S14) and Revoke (S8). An earlier statement has locked the row.
	"cancel_request": {kinds: "UPDATE SELECT", locks: "message ROWLOCK", params: "id queue_id", result: change},
	"key_position":   {kinds: "SELECT", locks: "idempotency_key READCOMMITTEDLOCK", params: "name queue_id", result: rows},
	"revoke_read":    {kinds: "SELECT", locks: "message UPDLOCK ROWLOCK", params: "id queue_id", result: rows},
	"revoke_requeue": {kinds: "UPDATE SELECT", locks: "message ROWLOCK", params: "id queue_id refund token now", result: change, fenced: true},

	// Enqueue locks existing idempotency keys and relies on the primary key to reject concurrent
	// inserts of a new one (E6). After locking an ordering key, it reads that key's messages with
	// NOLOCK.
	"enqueue_queues": {kinds: "SELECT", locks: "queue NOLOCK", params: "list", result: rows},
	"enqueue_keys": {
		kinds: "SELECT", locks: "message NOLOCK, queue NOLOCK, dead NOLOCK, ordering_key ROWLOCK", params: "list", result: rows,
		exemptions: map[string]string{"hints": "only the holder of the key lock adds or removes the key's messages"},
	},
	"idempotency_lock":     {kinds: "SELECT", locks: "idempotency_key UPDLOCK ROWLOCK", params: "list", result: rows},
	"idempotency_add":      {kinds: "INSERT SELECT", locks: "idempotency_key", params: "list", result: change},
	"idempotency_add_last": {kinds: "INSERT SELECT", locks: "idempotency_key", params: "content_hash name queue_id", result: change},
	"idempotency_reassign": {kinds: "UPDATE SELECT", locks: "idempotency_key ROWLOCK", params: "list", result: change},
	"idempotency_try_lock": {kinds: "SELECT", locks: "idempotency_key NOWAIT ROWLOCK UPDLOCK", params: "list", result: rows},
	"unfinished": {
		kinds: "SELECT", locks: "message NOLOCK, queue NOLOCK", params: "list", result: rows,
		exemptions: map[string]string{"hints": "the caller confirms a finished message with a committed read"},
	},
	"quiet_queues": {
		kinds: "SELECT", params: "list", result: rows,
		locks:      "message NOLOCK, queue NOLOCK, message NOLOCK, message NOLOCK",
		exemptions: map[string]string{"hints": "a wrong result only moves a claim to another poll"},
	},
	"message_states": {
		kinds: "DECLARETABLEVARIABLE DECLARETABLEVARIABLE INSERT DELETE DELETE DELETE DELETE DELETE DELETE SELECT", params: "list", result: rows,
		locks: "message READPAST READCOMMITTEDLOCK, message NOLOCK, message READCOMMITTEDLOCK, " +
			"completed READCOMMITTEDLOCK, queue NOLOCK, dead READCOMMITTEDLOCK, queue NOLOCK, message READCOMMITTEDLOCK",
		exemptions: map[string]string{"hints": "an uncommitted settlement is reported as processing (E1)"},
	},

	// Claim. The statements that find and lock messages skip locked rows (C3). Later statements use
	// rows that the transaction has already locked.
	"claim_poll": {
		kinds: "SELECT", params: "queue_id neg_priority ready_time first_neg_priority last_neg_priority claim_ids", result: rows,
		locks: "claim_call READCOMMITTEDLOCK, queue NOLOCK, message READPAST READCOMMITTEDLOCK INDEX(MESSAGE_DELAYED), " + readRange + readRange + readRange,
	},
	// The periodic search for messages that claims have missed (W7) skips rows that are being
	// written.
	"probe_leases":        {kinds: "SELECT", locks: "message READPAST READCOMMITTEDLOCK INDEX(MESSAGE_READY)", params: "queue_id neg_priority ready_time now", result: rows},
	"probe_ready":         {kinds: "SELECT", locks: "message READPAST READCOMMITTEDLOCK INDEX(MESSAGE_READY)", params: "queue_id neg_priority ready_time", result: rows},
	"probe_priority":      {kinds: "SELECT", locks: "message READPAST READCOMMITTEDLOCK INDEX(MESSAGE_READY)", params: "queue_id neg_priority", result: rows},
	"claim_lock":          {kinds: "SELECT", locks: lockRange + lockRange, params: "queue_id neg_priority ready_time last_neg_priority limit", result: rows},
	"claim_unleased":      {kinds: "SELECT", locks: readRange + readRange, params: "queue_id neg_priority ready_time last_neg_priority limit", result: rows},
	"claim_due":           {kinds: "SELECT", locks: "message UPDLOCK READPAST ROWLOCK INDEX(MESSAGE_DELAYED)", params: "queue_id now limit", result: rows},
	"claim_due_priority":  {kinds: "SELECT", locks: "message READPAST READCOMMITTEDLOCK INDEX(MESSAGE_READY)", params: "queue_id neg_priority last_neg_priority", result: rows},
	"claim_due_level":     {kinds: "SELECT", locks: "message UPDLOCK READPAST ROWLOCK INDEX(MESSAGE_READY)", params: "queue_id now limit neg_priority", result: rows},
	"claim_due_range":     {kinds: "SELECT", locks: "message UPDLOCK READPAST ROWLOCK INDEX(MESSAGE_READY)", params: "queue_id now limit neg_priority last_neg_priority", result: rows},
	"claim_next":          {kinds: "SELECT", locks: "message READPAST READCOMMITTEDLOCK INDEX(MESSAGE_DELAYED)", params: "queue_id now", result: rows},
	"claim_expired":       {kinds: "UPDATE SELECT", locks: "message ROWLOCK", params: "list max_attempt_us", result: change},
	"claim_move":          {kinds: "UPDATE SELECT", locks: "message ROWLOCK", params: "list", result: change},
	"claim_lease":         {kinds: "DECLAREVARIABLE UPDATE SELECT", locks: "message ROWLOCK", params: "list", result: change},
	"claim_read":          {kinds: "SELECT", locks: "ordering_key NOLOCK, message ROWLOCK", params: "list", result: rows},
	"claim_replay":        {kinds: "SELECT", locks: "ordering_key NOLOCK, message READCOMMITTEDLOCK", params: "queue_id list", result: rows},
	"claim_call_lock":     {kinds: "SELECT", locks: "claim_call UPDLOCK ROWLOCK", params: "queue_id list", result: rows},
	"claim_call_add":      {kinds: "INSERT SELECT", locks: "claim_call", params: "queue_id list", result: change},
	"claim_call_replayed": {kinds: "UPDATE SELECT", locks: "claim_call ROWLOCK", params: "queue_id list", result: change},
	"claim_call_record":   {kinds: "UPDATE SELECT", locks: "claim_call ROWLOCK", params: "queue_id list", result: change},
	"claim_call_drop":     {kinds: "DELETE SELECT", locks: "claim_call ROWLOCK", params: "queue_id list", result: change},

	// Unclaim and Renew first lock the message rows. A later statement checks that the claims are
	// still held (S13).
	"unclaim_lock":   {kinds: "SELECT", locks: "message UPDLOCK ROWLOCK NOWAIT", params: "list", result: rows},
	"lease_try_lock": {kinds: "SELECT", locks: "message UPDLOCK READPAST ROWLOCK", params: "list", result: rows},
	"lease_lock":     {kinds: "SELECT", locks: "message UPDLOCK ROWLOCK", params: "list", result: rows},
	"unclaim": {
		kinds: "UPDATE SELECT", locks: "message ROWLOCK", params: "list", result: change, fenced: true,
		exemptions: map[string]string{"fence": "a claim that no worker received is undone even after its lease has expired (C20)"},
	},
	"history_live":     {kinds: "SELECT", locks: "message UPDLOCK ROWLOCK NOWAIT", params: "list", result: rows},
	"history_dead":     {kinds: "SELECT", locks: "dead UPDLOCK ROWLOCK NOWAIT", params: "list", result: rows},
	"refund_live":      {kinds: "UPDATE SELECT", locks: "message ROWLOCK", params: "history id", result: change},
	"refund_dead":      {kinds: "UPDATE SELECT", locks: "dead ROWLOCK", params: "history id", result: change},
	"renew":            {kinds: "UPDATE SELECT", locks: "message ROWLOCK", params: "list", result: change, fenced: true},
	"renew_checkpoint": {kinds: "UPDATE SELECT", locks: "message ROWLOCK", params: "list", result: change, fenced: true},
	"renewed":          {kinds: "SELECT", locks: "message ROWLOCK", params: "list", result: rows},
	"check_claims":     {kinds: "SELECT", locks: "message READPAST READCOMMITTEDLOCK", params: "list", result: rows},

	// Queues. A row lock serializes queue creation.
	"queue_create_lock": {kinds: "SELECT", locks: "job_lock UPDLOCK ROWLOCK", result: rows},
	"queue_count":       {kinds: "SELECT", locks: "queue", result: rows},
	"queue_insert":      {kinds: "INSERT SELECT", locks: "queue", params: "queue_id name paused default_lease_us min_lease_us max_lease_us max_attempts retry_min_us retry_max_us retry_multiplier retry_jitter max_in_flight max_claims_per_second ordering_mode completed_retention_us dead_retention_us max_messages max_attempt_us group_max_in_flight group_max_claims_per_second group_overrides default_group owners", result: change},
	"queue_get":         {kinds: "SELECT", locks: "queue", params: "name", result: rows},
	"queue_get_by_id":   {kinds: "SELECT", locks: "queue", params: "queue_id", result: rows},
	"queue_list":        {kinds: "SELECT", locks: "queue", params: "after limit", result: rows},
	"queue_lock":        {kinds: "SELECT", locks: "queue UPDLOCK ROWLOCK", params: "name", result: rows},
	"queue_update":      {kinds: "UPDATE SELECT", locks: "queue ROWLOCK", params: "queue_id paused default_lease_us min_lease_us max_lease_us max_attempts retry_min_us retry_max_us retry_multiplier retry_jitter max_in_flight max_claims_per_second ordering_mode completed_retention_us dead_retention_us max_messages max_attempt_us group_max_in_flight group_max_claims_per_second group_overrides default_group owners", result: change},
	"queue_pause":       {kinds: "UPDATE SELECT", locks: "queue ROWLOCK", params: "queue_id paused", result: change},

	// DeleteQueue (I3) and the removal of a deleted queue's rows.
	"tombstone_add":    {kinds: "INSERT SELECT", locks: "deleted_queue", params: "queue_id", result: change},
	"tombstone_delete": {kinds: "DELETE SELECT", locks: "deleted_queue ROWLOCK", params: "queue_id", result: change},
	"queue_delete":     {kinds: "DELETE SELECT", locks: "queue ROWLOCK", params: "queue_id", result: change},
	"guard_add":        {kinds: "INSERT SELECT", locks: "queue_guard", params: "name queue_id", result: change},
	"guard_delete":     {kinds: "DELETE SELECT", locks: "queue_guard ROWLOCK", params: "name", result: change},
	"tombstone_list":   {kinds: "SELECT", locks: "deleted_queue", params: "limit", result: rows},
	"queue_in_use":     {kinds: "SELECT", locks: "message HOLDLOCK, dead HOLDLOCK", params: "queue_id", result: rows},
	"clear_batches":    {kinds: "DELETE SELECT", locks: "batch ROWLOCK", params: "limit queue_id", result: change},
	"clear_find_dead": {
		kinds: "SELECT", locks: "dead NOLOCK INDEX(DEAD_QUEUE)", params: "limit queue_id", result: rows,
		exemptions: map[string]string{"hints": lockedNext},
	},
	"clear_lock_dead": {kinds: "SELECT", locks: "dead UPDLOCK ROWLOCK", params: "list", result: rows},
	"clear_lock_live": {kinds: "SELECT", locks: "message UPDLOCK ROWLOCK", params: "list", result: rows},
	"clear_completed": {kinds: "DELETE SELECT", locks: "completed ROWLOCK", params: "limit queue_id", result: change},
	"clear_history":   {kinds: "DELETE SELECT", locks: "settlement ROWLOCK", params: "limit queue_id", result: change},
	"clear_keys":      {kinds: "DELETE SELECT", locks: "idempotency_key ROWLOCK", params: "limit queue_id", result: change},
	"clear_slots":     {kinds: "DELETE SELECT", locks: "claim_slot ROWLOCK", params: "limit queue_id", result: change},
	"clear_limit":     {kinds: "DELETE SELECT", locks: "claim_limit ROWLOCK", params: "queue_id", result: change},

	// GetMessage and ListMessages return committed data. The statements that only bound a page use
	// NOLOCK.
	"message_live":         {kinds: snapshotRead, locks: "databases, ordering_key NOLOCK, queue NOLOCK, queue NOLOCK, message", params: "id queue_id payload", result: rows},
	"message_completed":    {kinds: snapshotRead, locks: "databases, completed, queue", params: "id queue_id payload", result: rows},
	"message_dead":         {kinds: snapshotRead, locks: "databases, dead, queue", params: "id queue_id payload", result: rows},
	"list_live_by_id":      {kinds: snapshotRead, locks: "databases, ordering_key NOLOCK, queue NOLOCK, queue NOLOCK, message", params: "queue_id list payload", result: rows},
	"list_completed_by_id": {kinds: snapshotRead, locks: "databases, completed, queue", params: "queue_id list payload", result: rows},
	"list_dead_by_id":      {kinds: snapshotRead, locks: "databases, dead, queue", params: "queue_id list payload", result: rows},

	"find_live":            {kinds: snapshotRead, locks: "databases, message INDEX(MESSAGE_ID), ordering_key NOLOCK", params: "first last statuses " + filterParams, result: rows, exemptions: map[string]string{"alike": searchedInGo}},
	"find_live_by_id":      {kinds: snapshotRead, locks: "databases, message, ordering_key NOLOCK", params: "list statuses " + filterParams, result: rows, exemptions: map[string]string{"alike": searchedInGo}},
	"find_completed":       {kinds: "SELECT", locks: "completed READCOMMITTEDLOCK INDEX(COMPLETED_ID)", params: "first last " + finishedParams, result: rows, exemptions: map[string]string{"alike": searchedInGo}},
	"find_completed_by_id": {kinds: snapshotRead, locks: "databases, completed", params: "list " + finishedParams, result: rows, exemptions: map[string]string{"alike": searchedInGo}},
	"find_dead":            {kinds: "SELECT", locks: "dead READCOMMITTEDLOCK INDEX(DEAD_QUEUE)", params: "first last statuses dead_reasons " + finishedParams, result: rows, exemptions: map[string]string{"alike": searchedInGo}},
	"find_dead_by_id":      {kinds: snapshotRead, locks: "databases, dead", params: "list statuses dead_reasons " + finishedParams, result: rows, exemptions: map[string]string{"alike": searchedInGo}},

	"page_live":             {kinds: "SELECT", locks: "message NOLOCK INDEX(MESSAGE_ID)", params: "first last rows", result: rows, exemptions: map[string]string{"hints": pageBounds}},
	"page_live_oldest":      {kinds: "SELECT", locks: "message NOLOCK INDEX(MESSAGE_ID)", params: "first last rows", result: rows, exemptions: map[string]string{"hints": pageBounds}},
	"page_completed":        {kinds: "SELECT", locks: "completed NOLOCK INDEX(COMPLETED_ID)", params: "first last rows", result: rows, exemptions: map[string]string{"hints": pageBounds}},
	"page_completed_oldest": {kinds: "SELECT", locks: "completed NOLOCK INDEX(COMPLETED_ID)", params: "first last rows", result: rows, exemptions: map[string]string{"hints": pageBounds}},
	"page_dead":             {kinds: "SELECT", locks: "dead NOLOCK INDEX(DEAD_QUEUE)", params: "first last rows queue_id", result: rows, exemptions: map[string]string{"hints": pageBounds}},
	"page_dead_oldest":      {kinds: "SELECT", locks: "dead NOLOCK INDEX(DEAD_QUEUE)", params: "first last rows queue_id", result: rows, exemptions: map[string]string{"hints": pageBounds}},

	"ids_live": {
		kinds: snapshotRead, locks: "databases, message INDEX(MESSAGE_QUEUE)", params: "queue_id limit", result: rows,
		exemptions: map[string]string{"order": "the result is discarded if it reaches the limit"},
	},
	"ids_completed": {kinds: "SELECT", locks: "completed READCOMMITTEDLOCK INDEX(COMPLETED_FINISH)", params: "queue_id limit", result: rows},
	"ids_cancelled": {kinds: "SELECT", locks: "dead READCOMMITTEDLOCK INDEX(DEAD_FINISH)", params: "queue_id limit", result: rows},
	"ids_marked":    {kinds: "SELECT", locks: "marked READPAST READCOMMITTEDLOCK", params: "queue_id limit", result: rows},

	// Counts use NOLOCK, because a locking scan of 20,000 rows would constantly conflict with
	// writers.
	"count_live": {
		kinds: "SELECT", locks: "message NOLOCK INDEX(MESSAGE_QUEUE)", params: "queue_id now limit", result: rows,
		exemptions: map[string]string{"hints": counts, "order": "any rows give a lower bound"},
	},
	"count_ready":   {kinds: "SELECT", locks: "message NOLOCK INDEX(MESSAGE_READY)", params: "queue_id now limit neg_priority", result: rows, exemptions: map[string]string{"hints": counts}},
	"count_delayed": {kinds: "SELECT", locks: "message NOLOCK INDEX(MESSAGE_DELAYED)", params: "queue_id now limit", result: rows, exemptions: map[string]string{"hints": counts}},
	"count_parked":  {kinds: "SELECT", locks: "message NOLOCK INDEX(MESSAGE_READY)", params: "queue_id now limit neg_priority", result: rows, exemptions: map[string]string{"hints": counts}},
	"count_incoming": {
		kinds: "SELECT", locks: "queue NOLOCK, incoming READPAST READCOMMITTEDLOCK",
		params: "queue_id limit", result: rows,
	},
	"count_extent": {
		kinds: "SELECT",
		locks: "message NOLOCK INDEX(MESSAGE_ID), message NOLOCK INDEX(MESSAGE_ID), " +
			"completed NOLOCK INDEX(COMPLETED_ID), completed NOLOCK INDEX(COMPLETED_ID), " +
			"dead NOLOCK INDEX(DEAD_ID), dead NOLOCK INDEX(DEAD_ID), queue NOLOCK",
		params: "queue_id", result: rows, exemptions: map[string]string{"hints": counts},
	},
	"count_sample_live":      {kinds: "SELECT", locks: "message NOLOCK", params: "queue_id now list", result: rows, exemptions: map[string]string{"hints": counts}},
	"count_sample_completed": {kinds: "SELECT", locks: "completed NOLOCK", params: "queue_id after list", result: rows, exemptions: map[string]string{"hints": counts}},
	"count_sample_dead":      {kinds: "SELECT", locks: "dead NOLOCK", params: "queue_id after list", result: rows, exemptions: map[string]string{"hints": counts}},
	"count_completed":        {kinds: "SELECT", locks: "completed NOLOCK INDEX(COMPLETED_FINISH)", params: "queue_id after limit", result: rows, exemptions: map[string]string{"hints": counts}},
	"count_dead":             {kinds: "SELECT", locks: "dead NOLOCK INDEX(DEAD_FINISH)", params: "queue_id after limit", result: rows, exemptions: map[string]string{"hints": counts}},
	"queue_retention":        {kinds: "SELECT", locks: "queue", params: "queue_id", result: rows},

	// Retention locks messages and their idempotency keys without waiting, then deletes them (D6).
	"retain_lock":      {kinds: "SELECT", locks: "job_lock UPDLOCK READPAST ROWLOCK", result: rows},
	"retain_completed": {kinds: "SELECT", locks: "completed UPDLOCK READPAST ROWLOCK INDEX(COMPLETED_FINISH)", params: "queue_id from until limit", result: rows},
	"retain_dead":      {kinds: "SELECT", locks: "dead UPDLOCK READPAST ROWLOCK INDEX(DEAD_FINISH)", params: "queue_id from until limit", result: rows},
	"retain_cancelled": {kinds: "SELECT", locks: "dead UPDLOCK READPAST ROWLOCK INDEX(DEAD_FINISH)", params: "queue_id from until limit", result: rows},
	"retain_history":   {kinds: "SELECT", locks: "settlement UPDLOCK READPAST ROWLOCK INDEX(SETTLEMENT_TIME)", params: "queue_id from until limit", result: rows},

	"retain_completed_keys":   {kinds: "SELECT", locks: "completed NOLOCK, idempotency_key NOLOCK", params: "list", result: rows, exemptions: map[string]string{"hints": lockedNext}},
	"retain_dead_keys":        {kinds: "SELECT", locks: "dead NOLOCK, idempotency_key NOLOCK", params: "list", result: rows, exemptions: map[string]string{"hints": lockedNext}},
	"retain_completed_lock":   {kinds: "SELECT", locks: "completed ROWLOCK, idempotency_key UPDLOCK READPAST ROWLOCK", params: "list", result: rows},
	"retain_dead_lock":        {kinds: "SELECT", locks: "dead ROWLOCK, idempotency_key UPDLOCK READPAST ROWLOCK", params: "list", result: rows},
	"retain_completed_free":   {kinds: "DELETE SELECT", locks: "completed ROWLOCK, idempotency_key ROWLOCK", params: "list", result: change},
	"retain_dead_free":        {kinds: "DELETE SELECT", locks: "dead ROWLOCK, idempotency_key ROWLOCK", params: "list", result: change},
	"retain_completed_delete": {kinds: "DELETE SELECT", locks: "completed ROWLOCK", params: "list", result: change},
	"retain_dead_delete":      {kinds: "DELETE SELECT", locks: "dead ROWLOCK", params: "list", result: change},
	"retain_history_delete":   {kinds: "DELETE SELECT", locks: "settlement ROWLOCK", params: "list", result: change},
	"retain_completed_oldest": {kinds: "SELECT", locks: "queue, completed NOLOCK", result: rows, exemptions: map[string]string{"hints": cursorOnly, "seek": firstEntry}},
	"retain_dead_oldest":      {kinds: "SELECT", locks: "queue, dead NOLOCK", result: rows, exemptions: map[string]string{"hints": cursorOnly}},
	"retain_cancelled_oldest": {kinds: "SELECT", locks: "queue, dead NOLOCK", result: rows, exemptions: map[string]string{"hints": cursorOnly}},
	"retain_history_oldest":   {kinds: "SELECT", locks: "queue, settlement NOLOCK", result: rows, exemptions: map[string]string{"hints": cursorOnly, "seek": firstEntry}},

	// Old claim_call rows are deleted once none of their messages is still claimed.
	"maintain_calls": {
		kinds: "SELECT", locks: "claim_call READPAST READCOMMITTEDLOCK INDEX(CLAIM_CALL_TIME)", params: "after_time after_queue_id after_claim_id until limit", result: rows,
		exemptions: map[string]string{"ranges": breaksTies},
	},
	"maintain_held": {
		kinds: "SELECT", locks: "message NOLOCK", params: "list", result: rows,
		exemptions: map[string]string{"hints": "an old call gains no new leases, so a stale read only delays deletion"},
	},
	"maintain_delete": {kinds: "DELETE SELECT", locks: "claim_call ROWLOCK", params: "list", result: change},

	// The sweep searches for undeliverable messages without waiting for locks. It checks each
	// message again after locking its row (C18, E7, S14).
	"sweep_queues": {
		kinds: "SELECT", locks: "queue NOLOCK, message NOLOCK INDEX(MESSAGE_SWEEP)", params: "now", result: rows,
		exemptions: map[string]string{"hints": rechecked, "seek": "FORCESEEK would fail if the optimizer did not match the computed column"},
	},
	"sweep_page": {
		kinds: "SELECT", locks: "message NOLOCK INDEX(MESSAGE_SWEEP)", params: "queue_id after_time after now limit", result: rows,
		exemptions: map[string]string{"hints": rechecked, "ranges": breaksTies},
	},
	"sweep_by_id": {kinds: "SELECT", locks: "message READPAST READCOMMITTEDLOCK", params: "list now", result: rows},

	// Times are corrected under the row lock (D20).
	"clock_last":    {kinds: "SELECT", locks: "message NOLOCK INDEX(MESSAGE_ID)", params: "after rows", result: rows, exemptions: map[string]string{"hints": pageBounds}},
	"clock_page":    {kinds: "SELECT", locks: "message NOLOCK INDEX(MESSAGE_ID)", params: "after last", result: rows, exemptions: map[string]string{"hints": rechecked}},
	"clock_correct": {kinds: "UPDATE SELECT", locks: "message ROWLOCK", params: "list now", result: change},

	"message_insert": {
		kinds: "INSERT", locks: "queue_guard REPEATABLEREAD ROWLOCK, message", params: "list payloads", result: rows,
		exemptions: map[string]string{
			"go":    "this package's insert function runs it",
			"alike": "MySQL binds each row's values as separate parameters",
		},
	},

	// Queue limits. The claim_limit row lock protects all of a queue's limit state.
	"limit_lock":   {kinds: "SELECT", locks: "claim_limit UPDLOCK ROWLOCK", params: "queue_id", result: rows},
	"limit_add":    {kinds: "INSERT SELECT", locks: "claim_limit UPDLOCK HOLDLOCK ROWLOCK, claim_limit", params: "queue_id in_flight", result: change},
	"limit_set":    {kinds: "UPDATE SELECT", locks: "claim_limit ROWLOCK", params: "queue_id in_flight", result: change},
	"limit_bucket": {kinds: "UPDATE SELECT", locks: "claim_limit ROWLOCK", params: "queue_id rate full_ns", result: change},
	"limit_filled": {kinds: "UPDATE SELECT", locks: "claim_limit ROWLOCK", params: "queue_id", result: change},
	"limit_leased": {
		kinds: "SELECT", locks: "message NOLOCK INDEX(MESSAGE_READY)", params: "queue_id", result: rows,
		exemptions: map[string]string{"hints": "uncommitted leases must be counted; extra slots are removed later"},
	},
	"limit_slots": {
		kinds: "DECLARETABLEVARIABLE DECLARETABLEVARIABLE INSERT INSERT DELETE SELECT", params: "queue_id", result: rows,
		locks: "claim_slot ROWLOCK, message READPAST READCOMMITTEDLOCK, message NOLOCK, message READCOMMITTEDLOCK",
	},
	"limit_expired":  {kinds: "SELECT", locks: "message UPDLOCK READPAST ROWLOCK", params: "list", result: rows},
	"limit_slot_add": {kinds: "INSERT SELECT", locks: "claim_slot", params: "queue_id list", result: change},
	"limit_slot_set": {kinds: "UPDATE SELECT", locks: "claim_slot ROWLOCK", params: "queue_id list", result: change},
	"limit_clear": {
		kinds: "DELETE SELECT", locks: "claim_slot ROWLOCK", params: "queue_id", result: change,
		exemptions: map[string]string{"bounded": "at most max_in_flight rows, protected by the claim_limit lock; lock escalation is disabled"},
	},

	// Bulk operations check each message after locking its row. Purge skips a message whose
	// idempotency key is locked.
	"dead_keys": {
		kinds: "SELECT", locks: "ordering_key NOLOCK, dead READCOMMITTEDLOCK", params: "queue_id list", result: rows,
		exemptions: map[string]string{"hints": "the read only selects keys to lock; a message is skipped if its key was not locked"},
	},
	"bulk_lock_live":      {kinds: "SELECT", locks: "message UPDLOCK READPAST ROWLOCK", params: "queue_id list", result: rows},
	"bulk_lock_completed": {kinds: "SELECT", locks: "completed UPDLOCK READPAST ROWLOCK", params: "queue_id list", result: rows},
	"bulk_lock_dead":      {kinds: "SELECT", locks: "dead UPDLOCK READPAST ROWLOCK", params: "queue_id list", result: rows},
	"cancel_requests":     {kinds: "UPDATE SELECT", locks: "message ROWLOCK", params: "list", result: change},
	"redrive_copy": {
		kinds: "SETIDENTITYINSERT INSERT SELECT SETIDENTITYINSERT", locks: "dead ROWLOCK, queue NOLOCK, message", params: "list max_attempts now", result: change,
		exemptions: map[string]string{"constructs": "IDENTITY_INSERT restores the original id", "count": "IDENTITY_INSERT is turned off after the count"},
	},
	"reschedule":             {kinds: "UPDATE SELECT", locks: "message ROWLOCK", params: "list ready_time delayed", result: change},
	"dead_delete":            {kinds: "DELETE SELECT", locks: "dead ROWLOCK", params: "queue_id list", result: change},
	"purge_completed_delete": {kinds: "DELETE SELECT", locks: "completed ROWLOCK", params: "queue_id list", result: change},
	"purge_pending_delete":   {kinds: "DELETE SELECT", locks: "message ROWLOCK", params: "queue_id list", result: change},
	"purge_history":          {kinds: "DELETE SELECT", locks: "settlement ROWLOCK", params: "queue_id list", result: change},
	"purge_keys_lock":        {kinds: "SELECT", locks: "idempotency_key UPDLOCK READPAST ROWLOCK", params: "list", result: rows},
	"purge_keys_existing": {
		kinds: "SELECT", locks: "idempotency_key NOLOCK", params: "list", result: rows,
		exemptions: map[string]string{"hints": "a key that is being written may still refer to the message, which is therefore kept"},
	},
	"purge_keys_delete": {kinds: "DELETE SELECT", locks: "idempotency_key ROWLOCK", params: "list", result: change},
	"explain_message": {
		kinds: "SELECT", locks: "ordering_key NOLOCK, dead NOLOCK, message NOLOCK, queue NOLOCK, message NOLOCK", params: "id now queue_id", result: rows,
		exemptions: map[string]string{"hints": diagnosticOnly},
	},
	"explain_ahead": {
		kinds: "SELECT", params: "id now queue_id ready_time neg_priority", result: rows,
		locks:      "message NOLOCK INDEX(MESSAGE_READY), message NOLOCK INDEX(MESSAGE_READY), message NOLOCK INDEX(MESSAGE_DELAYED)",
		exemptions: map[string]string{"hints": diagnosticOnly, "order": "TOP only caps a count", "ranges": breaksTies},
	},
	"explain_limit": {
		kinds: "SELECT", locks: "claim_slot NOLOCK, message NOLOCK, claim_limit NOLOCK", params: "now queue_id", result: rows,
		exemptions: map[string]string{"hints": diagnosticOnly},
	},

	// Client transactions (E12). Uncommitted rows and rows locked by another replica are skipped.
	"ingest_scan":              {kinds: "SELECT", locks: "queue, queue, incoming READPAST READCOMMITTEDLOCK INDEX(INCOMING_ID)", params: "from limit", result: rows},
	"ingest_scan_queues":       {kinds: "SELECT", locks: "queue, queue, incoming READPAST READCOMMITTEDLOCK", params: "after limit", result: rows},
	"ingest_scan_keys":         {kinds: "SELECT", locks: "queue, queue, incoming READPAST READCOMMITTEDLOCK", params: "after limit queue", result: rows},
	"ingest_scan_without_key":  {kinds: "SELECT", locks: "queue, queue, incoming READPAST READCOMMITTEDLOCK", params: "limit queue", result: rows},
	"incoming_by_key":          {kinds: "SELECT", locks: "queue, queue, incoming READPAST READCOMMITTEDLOCK", params: "limit list", result: rows},
	"incoming_by_queue":        {kinds: "SELECT", locks: "queue, queue, incoming READPAST READCOMMITTEDLOCK", params: "after limit name queue refused", result: rows},
	"incoming_count_refused":   {kinds: "SELECT", locks: "incoming READPAST READCOMMITTEDLOCK", params: "limit", result: rows},
	"ingest_key_rows":          {kinds: "SELECT", locks: "incoming READPAST READCOMMITTEDLOCK", params: "last list", result: rows},
	"incoming_refuse":          {kinds: "UPDATE SELECT", locks: "incoming ROWLOCK", params: "list reason", result: change},
	"incoming_retry":           {kinds: "UPDATE SELECT", locks: "incoming ROWLOCK", params: "list", result: change},
	"incoming_lock":            {kinds: "SELECT", locks: "incoming UPDLOCK ROWLOCK", params: "list refused", result: rows},
	"incoming_refused_members": {kinds: "SELECT", locks: "incoming READPAST READCOMMITTEDLOCK", params: "limit queue", result: rows},
	"incoming_delete":          {kinds: "DELETE SELECT", locks: "incoming ROWLOCK", params: "list refused", result: change},
	"ingest_first":             {kinds: "SELECT", locks: "incoming UPDLOCK ROWLOCK NOWAIT INDEX(INCOMING_ID)", params: "from", result: rows},
	"mark_first":               {kinds: "SELECT", locks: "marked UPDLOCK ROWLOCK NOWAIT INDEX(MARKED_SEQ)", params: "from", result: rows},
	"ingest_lock":              {kinds: "SELECT", locks: "incoming UPDLOCK READPAST ROWLOCK", params: "list", result: rows},
	"ingest_reused":            {kinds: "UPDATE SELECT", locks: "message ROWLOCK", params: "list", result: change},
	"mark_scan":                {kinds: "SELECT", locks: "marked READPAST READCOMMITTEDLOCK INDEX(MARKED_SEQ)", params: "from limit", result: rows},
	"mark_scan_queues":         {kinds: "SELECT", locks: "marked READPAST READCOMMITTEDLOCK", params: "limit queue_id", result: rows},
	"mark_lock":                {kinds: "SELECT", locks: "marked UPDLOCK READPAST ROWLOCK", params: "list", result: rows},
	"mark_delete":              {kinds: "DELETE SELECT", locks: "marked ROWLOCK", params: "list", result: change},
	"finish_lock":              {kinds: "SELECT", locks: "message UPDLOCK READPAST ROWLOCK", params: "list", result: rows},
	"finish_exists":            {kinds: "SELECT", locks: "message NOLOCK", params: "list", result: rows},
	"finish_history":           {kinds: "INSERT SELECT", locks: "message ROWLOCK, settlement", params: "list", result: change},
	"finish_complete":          {kinds: "INSERT SELECT", locks: "ordering_key NOLOCK, message ROWLOCK, completed", params: "list", result: change},
	"finish_dead":              {kinds: "INSERT SELECT", locks: "ordering_key NOLOCK, message ROWLOCK, dead", params: "list", result: change},
	"finish_retry":             {kinds: "UPDATE SELECT", locks: "message ROWLOCK", params: "list now", result: change},
	"incoming_key_probe": {
		kinds: "SELECT", locks: "incoming UPDLOCK ROWLOCK NOWAIT", params: "list", result: rows,
		exemptions: map[string]string{"order": "only the existence of a row matters"},
	},
}

const (
	// filterParams lists the parameters that every find statement takes, and finishedParams those of
	// the statements for finished messages.
	filterParams   = "queue_id payload ordering_key group_key in_flow reason_codes error_contains worker_id min_create_time max_create_time attribute1 attribute2 attribute3"
	finishedParams = filterParams + " min_finish_time max_finish_time"

	// snapshotRead lists the statement types in a query that includes snapshot_read. Such a
	// query uses SNAPSHOT isolation if available, so that it does not wait for long transactions.
	snapshotRead = "IF SETTRANSACTIONISOLATIONLEVEL SELECT SETTRANSACTIONISOLATIONLEVEL"

	// readRange and lockRange are scans of one range of the ready set.
	readRange = "message READPAST READCOMMITTEDLOCK INDEX(MESSAGE_READY), "
	lockRange = "message UPDLOCK READPAST ROWLOCK INDEX(MESSAGE_READY), "

	diagnosticOnly = "diagnostic output may be approximate"
	lockedNext     = "results are locked and rechecked before deletion"
	cursorOnly     = "only selects where to delete; the rows are checked again under locks"
	breaksTies     = "other conditions bound the range, and the OR only breaks ties"
	firstEntry     = "reads only the first index entry of each queue"
	counts         = "counts are approximate and may include uncommitted rows"
	searchedInGo   = "SQL Server leaves payloads and words to Go"
	rechecked      = "results are rechecked under the row lock, and a later search finds a row that was missed"
	pageBounds     = "ids are immutable, and a dirty read only changes the page size"
)

const underGroupLock = "members are locked and rechecked before they move, and their writer examines the group next"

const bytesOfName = "the name is varbinary, and only its one-byte prefix is removed"

const sweptAgain = "results are rechecked under the key lock, and the next call finds a missed key"

const keyedForGood = "the read shows only whether the message is keyed, which never changes"
