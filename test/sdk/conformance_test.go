package sdk

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/test/e2e"
	"github.com/queuebox/queuebox/test/testutil/need"
	"github.com/queuebox/queuebox/test/testutil/testdb"
)

type mode int

const (
	parallel mode = iota
	heavy         // uses much CPU or disk, so it runs alone
	together      // runs alone and once, with every driver
)

// scenarios pairs each scenario with a defect that it must detect.
var scenarios = []struct {
	name   string
	mode   mode
	run    func(*scenario)
	defect func(*scenario) defect
}{
	{"CrashLoop", parallel, crashLoop, seesNoSuspects},
	{"ManySuspects", parallel, manySuspects, runsOneSuspectForever},
	{"OrdinaryFailures", parallel, ordinaryFailures, reportsFailuresWithoutText},
	{"Shutdown", parallel, shutdown, countsInterruptedAttempt},
	{"ShutdownDuringClaim", parallel, shutdownDuringClaim, discardsDelivery},
	{"ShutdownKeepsPlace", parallel, shutdownKeepsPlace, delaysReleases},
	{"ShutdownNamesJobs", parallel, shutdownNamesJobs, forgetsTask},
	{"RepeatedSIGTERM", parallel, repeatedSignal("TERM"), exitsOnSecondSignal},
	{"RepeatedSIGINT", parallel, repeatedSignal("INT"), exitsOnSecondSignal},
	{"LateSIGINT", parallel, lateInterrupt, ignoresLateInterrupt},
	{"WorkerStatus", parallel, workerStatus, isAlwaysHealthy},
	{"WorkerFailure", parallel, workerFailure, hidesBackgroundError},
	{"StuckWorker", parallel, stuckWorker, staysHealthyWhenStuck},
	{"StuckForeground", parallel, stuckForeground, exitsWhenStuck},
	{"FreshContext", parallel, freshContext, keepsContext},
	{"LongHandler", parallel, longHandler, neverRenews},
	{"BlockingHandler", parallel, blockingHandler(false), renewsOnHandlerThread},
	{"BlockingIsolatedHandler", parallel, blockingHandler(true), renewsOnHandlerThread},
	{"Handles", parallel, handles, neverRenews},
	{"ServerCrash", parallel, serverRestart(false), stopsRenewingAfterDisconnect},
	{"ServerDrain", parallel, serverRestart(true), stopsRenewingAfterDisconnect},
	{"ServerDownAtStart", parallel, serverDownAtStart, exitsDuringOutage},
	{"ClaimResponseLost", parallel, claimResponseLost, changesClaimID},
	{"RenewalStalls", parallel, renewalStalls, waitsForRenewalForever},
	{"StreamHeldBack", parallel, streamHeldBack, neverRenews},
	{"FrozenReplica", parallel, onPostgres(frozenReplica), sendsNoKeepalive},
	{"SlowDatabase", parallel, slowDatabase, abandonsSlowRenewals},
	{"SlowDatabaseWithManyQueues", parallel, slowDatabaseWithManyQueues, neverRenews},
	{"BehindNginx", parallel, behindNginx, neverRenews},
	{"BriefPause", parallel, briefPause, neverRenews},
	{"SettlementResponseLost", parallel, settlementResponseLost, fallsBackToRetry},
	{"Partition", parallel, partition, settlesLostClaim},
	{"PausedProcess", parallel, pausedProcess, settlesLostClaim},
	{"PausedIdleWorker", parallel, pausedIdleWorker, countsFromReceipt},
	{"DeliveryHeldBack", parallel, deliveryHeldBack, countsFromReceipt},
	{"HandleHeldBack", parallel, handleHeldBack, countsFromReceipt},
	{"UncertainDelivery", parallel, uncertainDelivery, countsFromReceipt},
	{"StartsWithoutRenewal", parallel, startsWithoutRenewal, renewsBeforeEveryHandler},
	{"Revoke", parallel, revokedClaim, settlesLostClaim},
	{"Redelivery", parallel, redelivery, forgetsRunningHandlers},
	{"Cancel", parallel, cancelRunning, treatsCancelAsLoss},
	{"StreamSignals", parallel, streamSignals, renewsWithUnaryCalls},
	{"Timeout", parallel, handlerTimeout, sendsLateOutcome},
	{"TimeoutOfIsolatedHandler", parallel, isolatedTimeout, omitsErrorText},
	{"Outcomes", parallel, outcomes, retriesOnSnooze},
	{"SnoozeGivesWay", parallel, snoozeGivesWay, snoozesWithoutDelay},
	{"FollowUps", parallel, followUps, dropsFollowUps},
	{"FollowUpWaitsForRoom", parallel, followUpWaitsForRoom, retriesRefusedCompletion},
	{"SeveralQueues", parallel, severalQueues, sharesOneHandler},
	{"Backlog", parallel, backlog, prefetches},
	{"SettlementsStall", parallel, settlementsStall, prefetches},
	{"PrefetchLimit", heavy, prefetchKeepsLimit(false), runsPrefetchedJobsAtOnce},
	{"PrefetchLimitOfIsolatedHandlers", heavy, prefetchKeepsLimit(true), runsPrefetchedJobsAtOnce},
	{"PrefetchOrder", heavy, prefetchKeepsOrder, startsNewestFirst},
	{"PrefetchSlowJobs", parallel, slowJobsAreNotPrefetched, hasNoAllowance},
	{"PrefetchOutage", heavy, prefetchOutlastsOutage, exitsDuringOutage},
	{"PrefetchTurnsSlow", heavy, prefetchGivesWay("sleep"), countsWaitAsAttempt("on its first attempt")},
	{"PrefetchBlocks", heavy, prefetchGivesWay("block"), countsWaitAsAttempt("on its first attempt")},
	{"PrefetchStop", heavy, stopReleasesPrefetched, countsWaitAsAttempt("a stop releases the waiting messages")},
	{"PrefetchPaused", heavy, pausedPrefetcher, startsAfterPause},
	{"NoResult", parallel, noResult, storesNull},
	{"Declare", parallel, declare, omitsZeroSetting},
	{"WorkerDeclares", parallel, workerDeclares, omitsZeroSetting},
	{"ProducerDeclares", parallel, producerDeclares, omitsZeroSetting},
	{"NamedTasks", parallel, namedTasks, limitsEachTask},
	{"UnknownTask", parallel, unknownTask, hidesUnknownTask},
	{"AnyTask", parallel, anyTask, hasNoWildcard},
	{"TaskTimeouts", parallel, taskTimeouts, sharesOneTimeout},
	{"RetryPolicies", parallel, retryPolicies, sharesOneRetryPolicy},
	{"RetryPolicyScope", parallel, retryPolicyScope(false), rejectsCancelledJob},
	{"RetryPolicyScopeOfIsolatedHandlers", parallel, retryPolicyScope(true), rejectsCancelledJob},
	{"RetryPolicyShutdown", parallel, stopDuringLastAttempt, rejectsInterruptedJob},
	{"MiddlewareOutcomes", parallel, middlewareOutcomes, dropsCauses},
	{"ListAndRepair", parallel, listAndRepair, omitsTaskFromPurge},
	{"ListedMessages", parallel, listedMessages, returnsShortPages},
	{"EmptyIDs", parallel, emptyIDs, dropsEmptyIDs},
	{"InvalidSelections", parallel, invalidSelections, dropsEmptyKey},
	{"RepairResponseLost", parallel, repairResponseLost, stopsRepairEarly},
	{"MessageState", parallel, messageState, omitsReasonCode},
	{"QueueStats", parallel, queueStats, omitsIncomingCount},
	{"PauseQueue", parallel, pauseQueue, hidesPause},
	{"FanIn", parallel, fanIn, dropsRequireSuccess},
	{"StartBatch", parallel, startBatch, changesMemberKeys},
	{"FinishBatch", parallel, finishBatch, changesMemberKeys},
	{"CancelBatch", parallel, cancelBatch, stopsCancellingEarly},
	{"Debounce", parallel, debounce, dropsMaxDelay},
	{"InvalidCombinations", parallel, invalidCombinations, ignoresOption("batch_queue")},
	{"Checkpoint", parallel, checkpoint(false), repeatsSequence},
	{"CheckpointOfIsolatedHandler", parallel, checkpoint(true), repeatsSequence},
	{"CheckpointLostClaim", parallel, checkpointLostClaim(false), hidesLostCheckpoint},
	{"CheckpointLostClaimOfIsolatedHandler", parallel, checkpointLostClaim(true), hidesLostCheckpoint},
	{"Schedules", parallel, schedules, dropsTimeZone},
	{"ThousandHandlers", heavy, thousandHandlers, renewsOneByOne},
	{"UndecodablePayload", parallel, undecodablePayload, omitsDecodeError},
	{"HandlerErrors", parallel, handlerErrors, crashesOnErrorText},
	{"ErrorCauses", parallel, errorCauses, dropsCauses},
	{"DroppedResults", parallel, droppedResults, dropsFollowUpsWithResult},
	{"InvalidFollowUps", parallel, invalidFollowUps, omitsInvalidFollowUp},
	{"TypedPayloads", parallel, typedPayloads, requiresEveryField},
	{"RejectedSettlement", heavy, rejectedSettlement, hidesRejection},
	{"InvalidArguments", heavy, invalidArguments, ignoresNegativeDelay},
	{"Enqueue", parallel, enqueueOptions, dropsOrderingKey},
	{"EnqueueResponseLost", parallel, enqueueResponseLost, retriesWithoutKey},
	{"RateLimit", parallel, rateLimit, ignoresErrorDetails},
	{"UnreachableServer", parallel, unreachableServer, ignoresDeadline},
	{"Wait", parallel, waitForResult, treatsDeadAsCompleted},
	{"Payloads", together, payloads, treatsBytesAsText},
	{"LargePayload", heavy, largePayload, keepsDefaultReceiveLimit},
	{"Token", parallel, bearerToken, sendsNoCredential},
	{"ClientCertificate", parallel, clientCertificate, sendsNoCredential},
	{"ReplacedCertificates", parallel, replacedCertificates, readsCAFileOnce},
	{"ExpiredCertificate", parallel, expiredCertificate, readsCertificateOnce},
	{"UntrustedServer", parallel, untrustedServer, trustsAnyServer},
	{"PermissionDenied", parallel, permissionDenied, hidesWorkerError},
	{"Environment", parallel, environment, ignoresTokenFile},
	{"PlaintextServer", parallel, plaintextServer, reportsRawTLSError},
	{"UnderscoreInHost", parallel, underscoreInHost, cutsHostAtUnderscore},
	{"ServerMoves", parallel, serverMoves, cachesAddress},
	{"Tracing", parallel, tracing, dropsFollowUpTrace},
	{"TransactionEnqueue", parallel, onPostgres(transactionEnqueue), alwaysCommits},
	{"TransactionEnqueueOnMySQL", parallel, onMySQL(transactionEnqueue), alwaysCommits},
	{"TransactionFlow", parallel, onPostgres(transactionFlow), ignoresOption("group_key")},
	{"TransactionFlowOnMySQL", parallel, onMySQL(transactionFlow), ignoresOption("group_key")},
	{"TransactionInheritance", parallel, onPostgres(transactionInheritance), dropsParentGroup},
	{"TransactionInheritanceOnMySQL", parallel, onMySQL(transactionInheritance), dropsParentGroup},
	{"TransactionWithoutServer", parallel, onPostgres(transactionWithoutServer), returnsNoReference},
	{"TransactionWithoutServerOnMySQL", parallel, onMySQL(transactionWithoutServer), returnsNoReference},
	{"TransactionAutocommit", parallel, onPostgres(enqueueOutsideTransaction), leavesEnqueueUncommitted},
	{"TransactionAutocommitOnMySQL", parallel, onMySQL(enqueueOutsideTransaction), leavesEnqueueUncommitted},
	{"TransactionRoundTrips", parallel, onPostgres(transactionRoundTrips), checksBeforeEnqueue},
	{"TransactionRoundTripsOnMySQL", parallel, onMySQL(transactionRoundTrips), checksBeforeEnqueue},
	{"TransactionDeclares", parallel, onPostgres(transactionDeclares), omitsZeroSetting},
	{"TransactionRefused", parallel, onPostgres(transactionRefused), hidesRefusal},
	{"TransactionComplete", parallel, onPostgres(transactionComplete), alwaysCommits},
	{"TransactionCompleteOnMySQL", parallel, onMySQL(transactionComplete), alwaysCommits},
	{"TransactionLostClaim", parallel, onPostgres(transactionLostClaim), commitsAfterLostClaim},
	{"TransactionLostClaimOnMySQL", parallel, onMySQL(transactionLostClaim), commitsAfterLostClaim},
	{"TransactionLeftOpen", parallel, onPostgres(transactionLeftOpen), renewsBehindRowLock},
	{"TransactionLeftOpenOnMySQL", parallel, onMySQL(transactionLeftOpen), renewsBehindRowLock},
}

// variant is a driver executable.
type variant struct{ name, path string }

// TestConformance runs every scenario with every driver. The subtests are siblings, so the builds
// and the heavy scenarios finish before any parallel scenario starts.
//
//nolint:tparallel // other tests would delay the renewals of short leases
func TestConformance(t *testing.T) {
	var variants []variant
	for _, path := range splitList(*driverFlag) {
		variants = append(variants, variant{filepath.Base(path), path})
	}
	for _, lang := range splitList(*sdkFlag) {
		if toolchains[lang] == nil || missingProgram(lang) != "" {
			t.Run(lang, func(t *testing.T) { requireSDK(t, lang) }) // skips or fails
			continue
		}
		variants = append(variants, buildDrivers(t, lang)...)
	}
	if len(variants) == 0 {
		t.Skip("run make test SUITE=sdks")
	}
	shared := startSharedServers(t)
	for _, c := range scenarios {
		if c.mode == together {
			t.Run("all/"+c.name, func(t *testing.T) { c.run(newScenario(t, c.mode, shared, variants...)) })
			continue
		}
		for _, v := range variants {
			t.Run(v.name+"/"+c.name, func(t *testing.T) { c.run(newScenario(t, c.mode, shared, v)) })
		}
	}
}

// buildDrivers builds and installs an SDK outside the repository.
func buildDrivers(t *testing.T, lang string) []variant {
	t.Helper()
	dir := t.TempDir()
	mustRun(t, filepath.Join(repoRoot(t), "test/sdk/drivers", lang, "build"), dir)
	paths, err := filepath.Glob(filepath.Join(dir, "driver*"))
	require.NoError(t, err)
	var variants []variant
	for _, path := range paths {
		if info, err := os.Stat(path); err == nil && !info.IsDir() && info.Mode()&0o100 != 0 {
			variants = append(variants, variant{lang + strings.TrimPrefix(info.Name(), "driver"), path})
		}
	}
	require.NotEmpty(t, variants, "the build script of %s wrote no driver", lang)
	return variants
}

// slowRetries keeps a retried message pending, so that a scenario can inspect it.
const slowRetries = "--queue-retry-min=1h"

// sharedServers serve all scenarios that do not restart or configure a server.
type sharedServers struct {
	sqlite  *serverProcess
	engines map[string]sharedDatabase // PostgreSQL and MySQL, if they are available
}

type sharedDatabase struct {
	database *e2e.Database
	server   *serverProcess
}

func startSharedServers(t *testing.T) sharedServers {
	t.Helper()
	shared := sharedServers{sqlite: startServer(t, slowRetries, "--log-level=error"), engines: map[string]sharedDatabase{}}
	selected := os.Getenv(need.EnvEngines)
	for engine, variable := range map[string]string{e2e.EnginePostgres: testdb.EnvPostgres, e2e.EngineMySQL: testdb.EnvMySQL} {
		if os.Getenv(variable) != "" && (selected == "" || slices.Contains(splitList(selected), engine)) {
			database := e2e.EngineNamed(engine).NewDatabase(t)
			shared.engines[engine] = sharedDatabase{database, startServerFor(t, database)}
		}
	}
	return shared
}

func startServerFor(t *testing.T, database *e2e.Database) *serverProcess {
	t.Helper()
	starting <- struct{}{}
	defer func() { <-starting }()
	return startServerOn(t, database.URL, slowRetries, "--log-level=error")
}
