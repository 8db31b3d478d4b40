package storagetest

import (
	"slices"
	"testing"
)

// clock is the set of clocks that a test runs on.
type clock int

const (
	// settable marks tests that advance the database clock themselves and compare times exactly.
	settable clock = 1 << iota
	// realClock marks tests that use the same clock as production, which they cannot advance.
	realClock

	bothClocks = settable | realClock
)

// testCase is one conformance test.
type testCase struct {
	// name starts with the ids of the contract rules that the test checks, if there are any.
	name   string
	clocks clock
	run    func(t *testing.T, e *env)
	needs  *capability
	// stage, if set, postpones the test to the given stage of the suite. Each stage tests one
	// storage interface. Set this field if the test also needs the interface of a later stage.
	stage stage
	// slow tests are skipped with -short. A faster test must cover the same rules.
	slow bool
	// offline tests send no statement, so [RunOffline] runs them too.
	offline bool
}

// group holds the tests for one feature.
type group struct {
	name  string
	tests []testCase
	needs *capability
}

// section holds test groups that share a database, because creating a database is slow on some
// engines. Within a section, list last the groups that leave many rows behind. Those rows slow down
// requireUnchanged, which dumps the whole database.
type section struct {
	stage  stage
	name   string
	groups []group
}

// suite lists every test. Register new groups here.
func suite() []section {
	return []section{
		{stageLifecycle, "basics", []group{
			{name: "lifecycle", tests: lifecycleTests()},
		}},
		{stageQueues, "basics", []group{
			{name: "queue", tests: queueTests()},
		}},
		{stageMessages, "claims", []group{
			{name: "stale_worker", tests: staleWorkerTests()},
			{name: "enqueue", tests: enqueueTests()},
			{name: "claim", tests: claimTests()},
			{name: "claim_order", tests: claimOrderTests()},
			{name: "claim_replay", tests: claimReplayTests()},
			{name: "unclaim", tests: unclaimTests()},
			{name: "renew", tests: renewTests()},
			{name: "probe", tests: probeTests()},
		}},
		{stageMessages, "settlements", []group{
			{name: "settle", tests: settleTests()},
			{name: "settle_replay", tests: settleReplayTests()},
			{name: "check_claims", tests: checkClaimsTests()},
		}},
		{stageMessages, "fences", []group{
			{name: "fence", tests: fenceTests()},
			{name: "fence_path", tests: fencePathTests()},
		}},
		{stageMessages, "values", []group{
			{name: "round_trip", tests: roundTripTests()},
			{name: "metadata", tests: metadataTests()},
		}},
		{stageMessages, "clock", []group{
			{name: "clock_step", tests: clockStepTests()},
		}},
		{stageMessages, "volume", []group{
			{name: "volume", tests: volumeTests()},
		}},
		{stageMessages, "ordering", []group{
			{name: "ordering", tests: orderingTests()},
			{name: "ordering_dead", tests: orderingDeadTests()},
			{name: "ordering_settle", tests: orderingSettleTests()},
			{name: "uncommitted_claim", tests: uncommittedClaimTests()},
		}},
		{stageMessages, "follow_ups", []group{
			{name: "follow_up", tests: followUpTests()},
			{name: "follow_up_race", tests: followUpRaceTests()},
		}},
		{stageMessages, "limits", []group{
			{name: "limit", tests: limitTests()},
		}},
		{stageMessages, "sessions", []group{
			{name: "lock", tests: lockTests()},
			{name: "batched", tests: batchedTests()},
			{name: "outage", tests: outageTests()},
		}},
		{stageMessages, "races", []group{
			{name: "race", tests: raceTests()},
			{name: "ordering_race", tests: orderingRaceTests()},
		}},
		{stageInspector, "reads", []group{
			{name: "inspect", tests: inspectTests()},
			{name: "sample", tests: sampleTests()},
			{name: "records", tests: recordTests()},
			{name: "explain", tests: explainTests()},
			{name: "retention", tests: retentionTests()},
			{name: "explain_volume", tests: explainVolumeTests()},
			{name: "list", tests: listTests()},
			{name: "list_volume", tests: listVolumeTests()},
		}},
		{stageMaintenance, "sweeps", []group{
			{name: "sweep", tests: sweepTests()},
			{name: "sweep_keys", tests: sweepKeysTests()},
			{name: "due_keys", tests: dueKeysTests()},
			{name: "sweep_race", tests: sweepRaceTests()},
		}},
		{stageMaintenance, "deletion", []group{
			{name: "retain", tests: retainTests()},
		}},
		{stageMaintenance, "statistics", []group{
			{name: "count", tests: countTests()},
		}},
		{stageOperator, "claims", []group{
			{name: "cancel", tests: cancelTests()},
			{name: "revoke", tests: revokeTests()},
			{name: "identity", tests: identityTests()},
			{name: "attempts", tests: attemptTests()},
			{name: "attempt_limit", tests: attemptLimitTests()},
			{name: "claim_due", tests: claimDueTests()},
			{name: "outcomes", tests: outcomeTests()},
		}},
		{stageOperator, "redrives", []group{
			{name: "redrive_ordering", tests: redriveOrderingTests()},
			{name: "redrive", tests: redriveTests()},
		}},
		{stageOperator, "purges", []group{
			{name: "purge_ordering", tests: purgeOrderingTests()},
			{name: "purge", tests: purgeTests()},
		}},
		{stageOperator, "lookups", []group{
			{name: "reschedule", tests: rescheduleTests()},
			{name: "bulk", tests: bulkTests()},
			{name: "lookup", tests: lookupTests()},
			{name: "import", tests: importTests()},
		}},
		{stageOperator, "flow", []group{
			{name: "checkpoint", tests: checkpointTests()},
			{name: "debounce", tests: debounceTests()},
			{name: "batches", tests: batchesTests()},
			{name: "batches_incoming", tests: batchesIncomingTests(), needs: capEnqueueTx},
			{name: "group", tests: groupTests()},
			{name: "group_rate", tests: groupRateTests()},
			{name: "flow_race", tests: flowRaceTests()},
		}},
		{stageOperator, "load", []group{
			{name: "operator_race", tests: operatorRaceTests()},
			{name: "operator_ordering_race", tests: operatorOrderingRaceTests()},
			{name: "operator_volume", tests: operatorVolumeTests()},
		}},
		{stageOperator, "random", []group{
			{name: "model", tests: modelTests()},
		}},
		{stageNotifier, "basics", []group{
			{name: "notify", tests: notifyTests()},
		}},
		{stageClientTx, "transactions", []group{
			{name: "client_tx", tests: clientTxTests(), needs: capClientTx},
		}},
		{stageClientTx, "incoming", []group{
			{name: "sql_interface", tests: sqlInterfaceTests(), needs: capClientTx},
			{name: "incoming", tests: incomingTests(), needs: capEnqueueTx},
			{name: "turns", tests: turnTests(), needs: capEnqueueTx},
		}},
		{stageClientTx, "isolation", []group{
			{name: "client_tx", tests: clientTxIsolationTests(), needs: capClientTx},
		}},
		{stageClientTx, "queue_deletion", []group{
			{name: "delete_queue", tests: deleteQueueClientTxTests(), needs: capClientTx},
			{name: "deleted_queue", tests: deleteQueueTests()},
		}},
	}
}

// sections returns the tests that run in stage s on clock c. Tests postponed from earlier stages
// form a final section named "combined".
func (s stage) sections(c clock) []section {
	var sections []section
	combined := section{stage: s, name: "combined"}
	for _, sec := range suite() {
		var groups []group
		for _, g := range sec.groups {
			g.tests = slices.DeleteFunc(g.tests, func(tc testCase) bool {
				return tc.clocks&c == 0 || max(sec.stage, tc.stage) != s
			})
			if len(g.tests) > 0 {
				groups = append(groups, g)
			}
		}
		if sec.stage == s {
			sections = append(sections, section{s, sec.name, groups})
		} else {
			combined.groups = append(combined.groups, groups...)
		}
	}
	return slices.DeleteFunc(append(sections, combined), func(sec section) bool { return len(sec.groups) == 0 })
}
