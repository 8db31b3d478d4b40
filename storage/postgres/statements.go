package postgres

import (
	"embed"
	"fmt"
	"regexp"

	"github.com/queuebox/queuebox/storage/internal/sqlfile"
)

//go:embed queries
var queryFiles embed.FS

// statements holds the text of every statement, one field a file of queries/.
type statements struct {
	own ownStatements
	// What has become of claims, and the operator's calls on one message.
	look, explain, revoke string
	// Ordering keys: their locks, and the head of each.
	enqueueOrdered, takeNames, completeOrdered, addNames, lockNames, lockNamesFree, lockKeys, lockKeysFree, promote, waitRow string
	keysLook, lockKeyIDs, removeKeys                                                                                         string
	// The operator's calls on many messages.
	pickPending, pickCompleted, pickDead, redrive string
	purgePending, purgeCompleted, purgeDead       string

	claim, claimReady, claimCalls, claimReplay, claimReplayed, giveBack, giveBackCall   string
	firstReady                                                                          string
	renew, renewWait, settle, settleWait, complete, completeOne, diagnose               string
	enqueue, enqueueOne, enqueueKeys, enqueueKeysLock, enqueueKeysRead, enqueueKeysTake string
	enqueueKeyed, findHeld                                                              string
	queueLock, queueCreate, queueGet, queueGetByID, queueList, queueUpdate              string
	queuePause, blocked, messageGet, messageList, notify, now, ready, durability        string
	// Limits of a queue (L1, L2).
	countPage, countTurn, countDone, countQueues, countPut, statsGet          string
	claimLimited, limitLock, limitFill, limitState, limitSet                  string
	maintainPaces, maintainSlots                                              string
	maintainCalls, partitions, vacuumDue                                      string
	sweep, cancel, keyPosition                                                string
	retainDead, retainCompleted, retainCompletedHour, retainHours, retainKeys string
	retainSettlement, retainSettlementHour                                    string
	lockCompletion, completeFollowUps                                         string
}

var clockCall = regexp.MustCompile(`\b(clock_timestamp|statement_timestamp)\(\)`)

var identifier = regexp.MustCompile(`^[a-z_][a-z0-9_]{0,62}$`)

// loadStatements reads the files. testClock, where set, is the schema whose functions
// stand in for the clock of the database.
func loadStatements(testClock string) (statements, error) {
	if testClock != "" && !identifier.MatchString(testClock) {
		return statements{}, fmt.Errorf("postgres: test clock %q is no plain name", testClock)
	}
	rendered, err := sqlfile.Load(queryFiles, nil)
	if err != nil {
		return statements{}, fmt.Errorf("postgres: %w", err)
	}
	var s statements
	for name, text := range s.own.fields(map[string]*string{
		"claim": &s.claim, "claim_ready": &s.claimReady, "probe_ready": &s.firstReady, "claim_calls": &s.claimCalls, "claim_replay": &s.claimReplay,
		"claim_replayed": &s.claimReplayed, "unclaim": &s.giveBack, "unclaim_call": &s.giveBackCall,
		"claim_limited": &s.claimLimited, "limit_lock": &s.limitLock, "limit_fill": &s.limitFill,
		"limit_state": &s.limitState, "limit_set": &s.limitSet,
		"count_page": &s.countPage, "count_acquire": &s.countTurn, "count_release": &s.countDone,
		"count_queues": &s.countQueues, "count_put": &s.countPut, "stats_get": &s.statsGet,
		"maintain_rates": &s.maintainPaces, "maintain_slots": &s.maintainSlots,
		"renew": &s.renew, "settle": &s.settle, "complete": &s.complete, "complete_one": &s.completeOne, "diagnose": &s.diagnose,
		"enqueue": &s.enqueue, "enqueue_one": &s.enqueueOne, "enqueue_keys": &s.enqueueKeys, "enqueue_keys_lock": &s.enqueueKeysLock,
		"enqueue_keys_read":     &s.enqueueKeysRead,
		"enqueue_keys_reassign": &s.enqueueKeysTake, "enqueue_keyed": &s.enqueueKeyed,
		"enqueue_ordered": &s.enqueueOrdered, "key_create_and_lock": &s.takeNames, "complete_ordered": &s.completeOrdered,
		"key_create": &s.addNames, "lock_keys_by_name": &s.lockNames,
		"find_locked": &s.findHeld, "lock_completion": &s.lockCompletion, "complete_follow_ups": &s.completeFollowUps,
		"lock_keys": &s.lockKeys, "promote": &s.promote, "wait_row": &s.waitRow,
		"key_scan": &s.keysLook, "try_lock_keys_by_id": &s.lockKeyIDs, "remove_keys": &s.removeKeys,
		"queue_lock": &s.queueLock, "queue_create": &s.queueCreate, "queue_get": &s.queueGet,
		"queue_get_by_id": &s.queueGetByID, "queue_list": &s.queueList, "queue_update": &s.queueUpdate,
		"queue_pause": &s.queuePause, "blocked": &s.blocked,
		"message_get": &s.messageGet, "message_list": &s.messageList,
		"notify": &s.notify, "now": &s.now, "ready": &s.ready, "durability": &s.durability,
		"maintain_calls": &s.maintainCalls, "partitions": &s.partitions, "vacuum_due": &s.vacuumDue,
		"sweep": &s.sweep, "cancel": &s.cancel, "key_position": &s.keyPosition, "revoke": &s.revoke, "explain": &s.explain, "check_claims": &s.look,
		"retain_dead": &s.retainDead, "retain_completed": &s.retainCompleted, "retain_settlement": &s.retainSettlement,
		"retain_completed_hour": &s.retainCompletedHour, "retain_settlement_hour": &s.retainSettlementHour,
		"retain_hours": &s.retainHours, "retain_keys": &s.retainKeys,
		"pick_pending": &s.pickPending, "pick_completed": &s.pickCompleted, "pick_dead": &s.pickDead, "redrive": &s.redrive,
		"purge_pending": &s.purgePending, "purge_completed": &s.purgeCompleted, "purge_dead": &s.purgeDead,
		"renew_wait": &s.renewWait, "settle_wait": &s.settleWait, "try_lock_keys": &s.lockKeysFree, "try_lock_keys_by_name": &s.lockNamesFree,
	}) {
		if *text = rendered[name]; *text == "" {
			return statements{}, fmt.Errorf("postgres: queries/%s.sql is missing", name)
		}
		if testClock != "" {
			*text = clockCall.ReplaceAllString(*text, testClock+".$1()")
		}
	}
	return s, nil
}
