package postgres

import (
	"embed"
	"fmt"
	"maps"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
	"github.com/queuebox/queuebox/storage/internal/sqlfile"
)

//go:embed queries
var queryFiles embed.FS

// statements holds the statements of queries/. Each exported field has the name of its statement:
// ClaimReady is claim_ready.
type statements struct {
	// batches.sql
	BatchLock        statement[keyNamesArgs, none]
	BatchRead        statement[batchReadArgs, batchRow]
	BatchStore       statement[batchStoreArgs, none]
	BatchRemove      statement[keyNamesArgs, none]
	CallbacksLock    statement[callbacksLockArgs, callbackRow]
	CallbacksRelease statement[callbacksReleaseArgs, none]
	BatchesWoken     statement[wokenArgs, core.Key]
	BatchClear       statement[queueLimitArgs, bool]

	// bulk.sql
	DeadKeys       statement[messagePositionsArgs, deadRow]
	Redrive        statement[redriveArgs, changedRow]
	Reschedule     statement[rescheduleArgs, changedRow]
	CancelMessages statement[seenLiveArgs, cancelMessagesRow]
	PurgePending   statement[seenLiveArgs, changedRow]
	PurgeCompleted statement[seenFinishedArgs, changedRow]
	PurgeDead      statement[purgeDeadArgs, changedRow]

	// changes.sql
	Changes statement[none, string]

	// claim.sql
	Claim         statement[claimArgs, claimRow]
	ClaimReady    statement[readyArgs, readyRow]
	ClaimReadyIDs statement[readyIDsArgs, readyRow]
	ClaimRequeue  statement[requeueArgs, int64]
	ProbeReady    statement[probeArgs, probeRow]
	QuietQueues   statement[quietArgs, quietRow]

	// database.sql
	Now          statement[none, time.Time]
	Notify       statement[notifyArgs, none]
	Writable     statement[none, none]
	AwaitStandby statement[none, none]
	VacuumDue    statement[vacuumArgs, tableStats]

	// due_keys.sql
	KeysWoken        statement[wokenArgs, wokenRow]
	KeysWokenByQueue statement[wokenArgs, wokenKeyRow]
	KeysRest         statement[none, int]
	KeysNextWake     statement[none, time.Time]
	GroupsClaimed    statement[keyNamesArgs, namedKeyRow]
	QueueChangeKeys  statement[changeKeysArgs, none]
	QueuesChanged    statement[none, core.ChangedQueue]
	QueueKeys        statement[queueKeysArgs, core.QueueKey]
	QueueKeysAdvance statement[core.ChangedQueue, none]

	// enqueue.sql
	EnqueueLock       statement[enqueueLockArgs, none]
	Enqueue           statement[enqueueArgs, insertedRow]
	EnqueueIdempotent statement[enqueueIdempotentArgs, insertedRow]
	EnqueueKeyed      statement[enqueueKeyedArgs, insertedRow]
	FindLocked        statement[none, none]

	// groups.sql
	GroupLock      statement[keyNamesArgs, none]
	GroupNames     statement[keyIDsArgs, core.Key]
	GroupTryLock   statement[keyIDsArgs, core.Key]
	GroupRead      statement[groupReadArgs, fullGroupRow]
	GroupReadShort statement[groupReadShortArgs, groupRow]
	GroupStore     statement[groupStoreArgs, none]
	GroupCount     statement[groupCountArgs, none]
	GroupMove      statement[groupMoveArgs, groupMoveRow]
	GroupRemove    statement[keyIDsArgs, none]
	LargestGroups  statement[queueLimitArgs, storage.GroupStats]

	// idempotency.sql
	EnqueueNewKeys      statement[newKeysArgs, none]
	EnqueueNewKeysUndo  statement[none, none]
	EnqueueKeys         statement[reserveArgs, reservedRow]
	EnqueueKeysLock     statement[idempotencyKeysArgs, none]
	EnqueueKeysRead     statement[idempotencyKeysArgs, keyOwnerRow]
	EnqueueKeysReassign statement[reassignArgs, none]

	// import.sql
	ImportPast   statement[importPastArgs, none]
	ImportFinish statement[importFinishArgs, none]

	// ingest.sql
	IngestScan           statement[xidScanArgs, ingestScanRow]
	IngestScanQueues     statement[queueScanArgs[string], incomingRow]
	IngestScanKeys       statement[incomingKeysArgs, incomingRow]
	IngestScanWithoutKey statement[withoutKeyArgs, incomingRow]
	IngestLockedKeys     statement[keyNamesArgs, core.Key]
	IncomingByKey        statement[incomingByKeyArgs, incomingRow]
	IncomingWaiting      statement[incomingWaitingArgs, incomingRow]
	IncomingRefused      statement[incomingPageArgs, incomingRow]
	IncomingCountRefused statement[limitArgs, refusedCountRow]
	IncomingRefuse       statement[refuseArgs, int]
	IncomingRetry        statement[rowIDsArgs, int]
	IncomingRetryCreated statement[retryCreatedArgs, none]
	IncomingDiscard      statement[rowIDsArgs, int64]
	IngestLock           statement[rowIDsArgs, ingestLockRow]
	Ingest               statement[ingestArgs, ingestRow]
	MarkScan             statement[xidScanArgs, markScanRow]
	MarkScanQueues       statement[queueScanArgs[int64], mark]
	MarkLock             statement[rowIDsArgs, mark]
	Finish               statement[finishArgs, finishRow]

	// key_locks.sql
	LockKeys          statement[lockKeysArgs, none]
	TryLockKeys       statement[lockKeysArgs, none]
	LockKeysByName    statement[keyNamesArgs, none]
	TryLockKeysByName statement[keyNamesArgs, none]
	TryLockKeysByID   statement[keyIDsArgs, lockByIDRow]
	KeyCreate         statement[keyNamesArgs, none]
	KeyCreateAndLock  statement[createAndLockArgs, none]
	LockCompletion    statement[lockCompletionArgs, none]
	BlockKeyDeletion  statement[none, none]
	WaitRow           statement[refArgs, none]

	// limits.sql
	LimitSet          statement[nameArgs, none]
	LimitLock         statement[queueArgs, none]
	LimitFill         statement[queueArgs, int64]
	LimitState        statement[limitStateArgs, limitState]
	ClaimLimited      statement[claimLimitedArgs, claimRow]
	ClaimReadyLimited statement[readyLimitedArgs, readyRow]
	MaintainUsage     statement[limitArgs, none]

	// list.sql
	MessageFind       statement[messageFindArgs, messageFindRow]
	MessageFindOldest statement[messageFindArgs, messageFindRow]
	MessageFindByID   statement[messagePositionsArgs, messageFindRow]
	MessageList       statement[messageListArgs, messageListRow]

	// message.sql
	MessageGet statement[messageGetArgs, messageRow]
	Unfinished statement[refsArgs, unfinishedRow]
	Explain    statement[refArgs, explainRow]

	// operator.sql
	Cancel statement[cancelArgs, cancelRow]
	Revoke statement[revokeArgs, revokeRow]

	// ordering.sql
	Promote    statement[none, promoteRow]
	KeyAdvance statement[refsArgs, none]
	KeyScan    statement[keyScanArgs, keyScanRow]
	RemoveKeys statement[none, int]

	// queue.sql
	QueueGet        statement[nameArgs, queueRow]
	QueueGetByID    statement[queueArgs, queueRow]
	QueueList       statement[queueListArgs, queueRow]
	QueueLock       statement[none, none]
	QueueCreate     statement[queueCreateArgs, queueRow]
	QueueUpdate     statement[queueUpdateArgs, queueRow]
	QueuePause      statement[queuePauseArgs, queueRow]
	QueueDeleteLock statement[queueDeleteLockArgs, none]
	QueueDelete     statement[queueDeleteArgs, queueDeleteRow]
	TombstoneList   statement[limitArgs, core.Tombstone]
	QueueClear      statement[queueLimitArgs, queueClearRow]
	TombstoneDelete statement[queueArgs, none]

	// records.sql
	RecordPut      statement[recordPutArgs, none]
	RecordUpdate   statement[recordPutArgs, none]
	RecordDelete   statement[recordDeleteArgs, none]
	RecordGet      statement[recordGetArgs, recordRow]
	RecordList     statement[recordListArgs, recordRow]
	RecordCount    statement[recordRangeArgs, int64]
	RecordVersions statement[recordVersionsArgs, recordVersionRow]

	// renew.sql
	Renew       statement[renewArgs, renewRow]
	RenewWait   statement[renewArgs, renewRow]
	CheckClaims statement[heldArgs, checkClaimsRow]

	// replace.sql
	ReplaceLock     statement[replaceLockArgs, replaceLockRow]
	SetFlows        statement[setFlowsArgs, none]
	ReplaceRunning  statement[flowsArgs, none]
	ReplaceDead     statement[flowsArgs, none]
	ReplaceRefused  statement[replaceRefusedArgs, none]
	ReplacePostpone statement[replacePostponeArgs, none]
	ReplaceResume   statement[none, string]
	ReplaceCancel   statement[refsArgs, none]
	ReplacePlace    statement[replacePlaceArgs, int]

	// claim_retry.sql
	ClaimCalls     statement[claimCallsArgs, claimCallRow]
	ClaimReplayed  statement[replayedArgs, time.Time]
	ClaimReplay    statement[replayArgs, replayRow]
	Unclaim        statement[unclaimArgs, unclaimRow]
	MaintainCalls  statement[maintainCallsArgs, maintainCallsRow]
	RefundLive     statement[unclaimArgs, none]
	RefundDead     statement[unclaimArgs, none]
	RunningWriters statement[writersArgs, []string]
	FindClaims     statement[findClaimsArgs, foundClaimRow]

	// retention.sql
	RetainSearch    statement[retainSearchArgs, retainSearchRow]
	RetainCompleted statement[retainMessagesArgs, retainRow]
	RetainDead      statement[retainMessagesArgs, retainRow]
	RetainCancelled statement[retainMessagesArgs, retainRow]
	RetainHistory   statement[retainArgs, retainRow]

	// settle.sql
	Settle            statement[settleArgs, settleRow]
	SettleWait        statement[settleArgs, settleRow]
	Complete          statement[heldArgs, completeRow]
	CompleteKeyed     statement[completeKeyedArgs, completeKeyedRow]
	CompleteFollowUps statement[followUpsArgs, none]
	Diagnose          statement[heldArgs, factsRow]

	// stats.sql. Package sqlrows reads the samples.
	CountQueue           statement[countQueueArgs, countQueueRow]
	CountLive            statement[countPageArgs, core.Page]
	CountReady           statement[countReadyArgs, core.Page]
	CountDelayed         statement[countPageArgs, core.Page]
	CountParked          statement[countPageArgs, core.Page]
	CountExtent          statement[countExtentArgs, core.Extent]
	CountSampleLive      statement[countSampleArgs, countSampleRow]
	CountSampleCompleted statement[countSampleArgs, countFinishedSampleRow]
	CountSampleDead      statement[countSampleArgs, countFinishedSampleRow]
	KeyPending           statement[keyNameArgs, bool]
	SampleReady          statement[sampleReadyArgs, none]
	SampleDelayed        statement[queueLimitArgs, none]
	SampleCallbacks      statement[queueLimitArgs, callbackRefRow]
	SampleKeys           statement[queueLimitArgs, none]

	// sweep.sql
	SweepQueues  statement[sweepQueuesArgs, sweepQueuesRow]
	SweepPage    statement[sweepPageArgs, sweepPageRow]
	Sweep        statement[sweepArgs, sweepRow]
	CorrectTimes statement[correctTimesArgs, correctTimesRow]

	// byName holds all of the above and the statements of client.sql, which only clients run.
	byName map[string]*compiled
}

// The arguments and rows that several features share. The others are declared where they are used.
type (
	limitArgs      struct{ Limit int64 }
	queueArgs      struct{ QueueID int64 }
	queueLimitArgs struct{ QueueID, Limit int64 }
	// refArgs identifies a message.
	refArgs struct{ QueueID, Position int64 }
	// refsArgs lists messages.
	refsArgs struct{ QueueIDs, Positions []int64 }
	// heldArgs lists claims.
	heldArgs struct {
		QueueIDs, Positions []int64
		Tokens              [][16]byte
	}
	// countRow holds the number of messages that a statement changed.
	countRow struct {
		Now   time.Time
		Count int
	}
)

func newRefArgs(ref storage.Ref) refArgs {
	return refArgs{QueueID: ref.QueueID, Position: ref.Position}
}

func newRefsArgs(refs []storage.Ref) refsArgs {
	args := refsArgs{QueueIDs: make([]int64, 0, len(refs)), Positions: make([]int64, 0, len(refs))}
	for _, r := range refs {
		args.add(r.QueueID, r.Position)
	}
	return args
}

func (a *refsArgs) add(queueID, position int64) {
	a.QueueIDs = append(a.QueueIDs, queueID)
	a.Positions = append(a.Positions, position)
}

// newHeldArgs returns an empty list with room for n claims.
func newHeldArgs(n int) heldArgs {
	return heldArgs{
		QueueIDs:  make([]int64, 0, n),
		Positions: make([]int64, 0, n),
		Tokens:    make([][16]byte, 0, n),
	}
}

func (a *heldArgs) add(ref storage.Ref, token storage.Token) {
	a.QueueIDs = append(a.QueueIDs, ref.QueueID)
	a.Positions = append(a.Positions, ref.Position)
	a.Tokens = append(a.Tokens, token)
}

var clockCall = regexp.MustCompile(`\b(clock_timestamp|statement_timestamp)\(\)`)

var identifier = regexp.MustCompile(`^[a-z_][a-z0-9_]{0,62}$`)

// loadStatements renders and compiles the SQL files. If testClock is not empty, it names a schema
// whose clock functions the statements call instead of PostgreSQL's own.
func loadStatements(schema sqlfile.Schema, testClock string) (*statements, error) {
	if testClock != "" && !identifier.MatchString(testClock) {
		return nil, fmt.Errorf("postgres: test clock schema %q is not a lower-case identifier", testClock)
	}

	rendered, err := sqlfile.Load(nil, schema.FS(queryFiles))
	if err != nil {
		return nil, fmt.Errorf("postgres: %w", err)
	}

	guard := schema.Rewrite(restoreGuard)
	for name, text := range rendered {
		if !isClientStatement(name) {
			text = withName(guardWrite(text, guard), name)
		}
		if testClock != "" {
			text = clockCall.ReplaceAllString(text, testClock+".$1()")
		}
		rendered[name] = text
	}

	all, err := compileStatements(rendered)
	if err != nil {
		return nil, fmt.Errorf("postgres: %w", err)
	}
	return all, nil
}

var firstKeyword = regexp.MustCompile(`^\W*\w+`)

// withName adds a comment that identifies the statement in pg_stat_statements and pg_stat_activity.
// It follows the first keyword, because pg_stat_statements drops a leading comment in PostgreSQL 18.
func withName(sql, name string) string {
	return firstKeyword.ReplaceAllString(sql, "$0 /* queuebox "+name+" */")
}

func isClientStatement(name string) bool { return strings.HasPrefix(name, "client/") }

// loadable is a statement with any argument and row types.
type loadable interface {
	load(name, text string) (*compiled, error)
}

// compileStatements fails unless every statement has a field and every field a statement.
func compileStatements(rendered map[string]string) (*statements, error) {
	all := &statements{byName: map[string]*compiled{}}
	names := slices.Sorted(maps.Keys(rendered))
	for field, value := range reflect.ValueOf(all).Elem().Fields() {
		if !field.IsExported() {
			continue
		}
		i := slices.IndexFunc(names, func(name string) bool { return sameName(field.Name, name) })
		st, ok := reflect.TypeAssert[loadable](value.Addr())
		if i < 0 || !ok {
			return nil, fmt.Errorf("no statement for statements.%s", field.Name)
		}

		name := names[i]
		c, err := st.load(name, rendered[name])
		if err != nil {
			return nil, err
		}
		all.byName[name] = c
		names = slices.Delete(names, i, i+1)
	}

	for _, name := range names {
		if !isClientStatement(name) {
			return nil, fmt.Errorf("statement %s has no field in statements", name)
		}

		// Each parameter of a client statement appears once, in order.
		n := 0
		text, err := sqlfile.ReplaceParameters(rendered[name], func(string) string {
			n++
			return "$" + strconv.Itoa(n)
		})
		if err != nil {
			return nil, fmt.Errorf("statement %s: %w", name, err)
		}
		all.byName[name] = &compiled{name: name, sql: text}
	}
	return all, nil
}
