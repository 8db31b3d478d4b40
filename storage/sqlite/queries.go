package sqlite

import (
	"embed"

	"github.com/queuebox/queuebox/storage/internal/sqlfile"
)

//go:embed queries
var queryFiles embed.FS

// clockExpr is the database clock in Unix milliseconds. SQLite reads the clock once per statement,
// so all rows see the same time. The value is rounded before the cast because fractional seconds
// are inexact in floating point.
const clockExpr = "CAST(round(unixepoch('subsec') * 1000) AS INTEGER)"

// query names a file in queries/.
type query string

const (
	qNow           query = "now"
	qSchemaVersion query = "schema_version"

	qQueueGet     query = "queue_get"
	qQueueGetByID query = "queue_get_by_id"
	qQueueList    query = "queue_list"
	qQueueCount   query = "queue_count"
	qQueueInsert  query = "queue_insert"
	qQueueUpdate  query = "queue_update"
	qQueuePause   query = "queue_pause"
	qBlocked      query = "blocked"

	qEnqueuePositions query = "enqueue_positions"
	qEnqueueInsert    query = "enqueue_insert"
	qIdempotencyGet   query = "idempotency_get"
	qIdempotencyPut   query = "idempotency_put"
	qMessageState     query = "message_state"
	qOrderingKeyGet   query = "ordering_key_get"
	qOrderingKeyPut   query = "ordering_key_put"

	qKeyRows    query = "key_rows"
	qKeyBlock   query = "key_block"
	qKeyUnblock query = "key_unblock"
	qKeyStatus  query = "key_status"
	qKeyPage    query = "key_page"
	qKeyPark    query = "key_park"
	qKeyPromote query = "key_promote"
	qKeyDelete  query = "key_delete"

	qProbeReady        query = "probe_ready"
	qClaimDue          query = "claim_due"
	qClaimPriority     query = "claim_priority"
	qClaimScan         query = "claim_scan"
	qClaimNextReady    query = "claim_next_ready"
	qClaimLease        query = "claim_lease"
	qClaimReplay       query = "claim_replay"
	qClaimCallGet      query = "claim_call_get"
	qClaimCallPut      query = "claim_call_put"
	qClaimCallReplayed query = "claim_call_replayed"
	qUnclaim           query = "unclaim"

	qLimitLeased    query = "limit_leased"
	qLimitPrune     query = "limit_prune"
	qLimitSlot      query = "limit_slot"
	qLimitFill      query = "limit_fill"
	qLimitClear     query = "limit_clear"
	qLimitBucket    query = "limit_bucket"
	qLimitBucketPut query = "limit_bucket_put"

	qRenew       query = "renew"
	qCheckClaims query = "check_claims"

	qSettleBegin       query = "settle_begin"
	qCompleteCopy      query = "complete_copy"
	qCompleteCopied    query = "complete_copied"
	qCompleteDelete    query = "complete_delete"
	qCompleteCopyRun   query = "complete_copy_run"
	qCompleteDeleteRun query = "complete_delete_run"
	qSettleRead        query = "settle_read"
	qSettleRetry       query = "settle_retry"
	qSettleRelease     query = "settle_release"
	qSettleDead        query = "settle_dead"
	qSettleHistory     query = "settle_history"
	qDiagnoseLive      query = "diagnose_live"
	qDiagnoseFinished  query = "diagnose_finished"
	qDiagnoseHistory   query = "diagnose_history"
	qDiagnoseOthers    query = "diagnose_others"
	qExplainMessage    query = "explain_message"
	qExplainAhead      query = "explain_ahead"

	qCompleteFollowUps query = "complete_follow_ups"

	qSweepPage     query = "sweep_page"
	qSweepFind     query = "sweep_find"
	qSweepFindRefs query = "sweep_find_refs"
	qTerminateCopy query = "terminate_copy"
	qCancelRequest query = "cancel_request"
	qRevokeRead    query = "revoke_read"
	qRevokeRequeue query = "revoke_requeue"
	qRevokeDead    query = "revoke_dead"

	qRetainCompletedFind   query = "retain_completed_find"
	qRetainCompletedDelete query = "retain_completed_delete"
	qRetainDeadFind        query = "retain_dead_find"
	qRetainDeadDelete      query = "retain_dead_delete"
	qRetainKeyDelete       query = "retain_key_delete"
	qRetainHistoryDelete   query = "retain_history_delete"
	qRetainHistoryFind     query = "retain_history_find"

	qPageDead             query = "page_dead"
	qPageCompleted        query = "page_completed"
	qPagePending          query = "page_pending"
	qPickDead             query = "pick_dead"
	qPickCompleted        query = "pick_completed"
	qPickPending          query = "pick_pending"
	qRedriveCopy          query = "redrive_copy"
	qRedriveDelete        query = "redrive_delete"
	qPurgePendingDelete   query = "purge_pending_delete"
	qPurgeCompletedDelete query = "purge_completed_delete"
	qPurgeDeadDelete      query = "purge_dead_delete"
	qPurgeHistoryDelete   query = "purge_history_delete"

	qGetLive       query = "get_live"
	qGetCompleted  query = "get_completed"
	qGetDead       query = "get_dead"
	qListLive      query = "list_live"
	qListCompleted query = "list_completed"
	qListDead      query = "list_dead"
	qStatsLive     query = "stats_live"
	qStatsDelayed  query = "stats_delayed"
	qStatsParked   query = "stats_parked"
	qStatsFinished query = "stats_finished"
	qStatsMarked   query = "stats_marked"
	qStatsStored   query = "stats_stored"
	qCountDue      query = "count_due"
	qCountDone     query = "count_done"
	qCountPut      query = "count_put"
	qCountQueues   query = "count_queues"

	qMaintainCalls      query = "maintain_calls"
	qMaintainCallDelete query = "maintain_call_delete"
	qMaintainLiveToken  query = "maintain_live_token"
)

// Client transaction statements (E12), both server-side and client-side.
const (
	qIngestScan     query = "ingest_scan"
	qIngestExists   query = "ingest_exists"
	qIngestDelete   query = "ingest_delete"
	qIngestReject   query = "ingest_reject"
	qIngestReused   query = "ingest_reused"
	qMarkScan       query = "mark_scan"
	qMarkExists     query = "mark_exists"
	qMarkDelete     query = "mark_delete"
	qFinishComplete query = "finish_complete"
	qFinishDead     query = "finish_dead"
	qFinishRetry    query = "finish_retry"

	qClientComplete   query = "client/complete"
	qClientRetry      query = "client/retry"
	qClientDeadLetter query = "client/dead_letter"
	qClientOutcome    query = "client/outcome"
)

// clientClockExpr is clockExpr for applications, whose SQLite may predate the subsec modifier.
const clientClockExpr = "CAST(round((julianday('now') - 2440587.5) * 86400000) AS INTEGER)"

// loadQueries renders the embedded statements with the given clock expression.
func loadQueries(clock string) (map[query]string, error) {
	vars := map[string]string{"now": clock, "client_now": clock}
	if clock == clockExpr {
		vars["client_now"] = clientClockExpr
	}
	rendered, err := sqlfile.Load(queryFiles, vars)
	queries := make(map[query]string, len(rendered))
	for name, text := range rendered {
		queries[query(name)] = text
	}
	return queries, err
}
