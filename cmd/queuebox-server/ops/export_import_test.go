package ops

import (
	"bytes"
	"encoding/base64"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// pendingLines returns the lines of n pending messages, whose keys are their line numbers.
func pendingLines(n int) (lines []string) {
	for i := range n {
		lines = append(lines, fmt.Sprintf(`{"idempotencyKey":"%d","state":"MESSAGE_STATE_PENDING"}`, i+1))
	}
	return lines
}

func (b *fixture) importLines(lines ...string) outcome {
	b.t.Helper()
	b.env.Stdin = strings.NewReader(strings.Join(lines, "\n"))
	return b.run("import", "jobs")
}

func TestExportImport_ImportStopsAtABadLineAndContinues(t *testing.T) {
	b := serve(t)
	lines := pendingLines(importLines + 10)
	good := pendingLines(len(lines))
	stored := 0
	bad := []struct {
		number     int
		line, want string
	}{
		{3, `{"idempotencyKey":`, "is not a valid message"},
		{5, `{"colour":"red"}`, `unknown field "colour"`},
		{importLines + 2, `{"idempotencyKey":"x"}`, ": state: must be"},
		{importLines + 7, `{"idempotencyKey":"1","state":"MESSAGE_STATE_PENDING","priority":1}`, ": idempotency_key: belongs to"},
	}
	for _, tc := range bad {
		lines[tc.number-1] = tc.line
	}
	for _, tc := range bad {
		got := b.importLines(lines...)
		requireFailure(t, got.err, fmt.Sprintf("import: line %d: ", tc.number))
		require.ErrorContains(t, got.err, tc.want)
		require.Contains(t, got.stdout, fmt.Sprintf("%d messages were imported into queue jobs; %d were", tc.number-1-stored, stored))
		stored = tc.number - 1
		lines[stored] = good[stored]
	}
	got := b.importLines(lines...)
	require.NoError(t, got.err)
	require.Equal(t, "4 messages were imported into queue jobs; 506 were already present\n", got.stdout)
}

func TestExportImport_ListingIsRefused(t *testing.T) {
	b := serve(t)
	b.ok("enqueue", "old", "--payload=hello", "--idempotency-key=a")

	got := b.importLines(b.ok("messages", "list", "old", "--all", "-o", "json"))
	requireFailure(t, got.err, "import: line 1: ")
	require.ErrorContains(t, got.err, "'queuebox-server export'")

	// The refused message did not take its key, and a payload may differ in size from the original.
	edited := strings.Replace(b.ok("export", "old"), "aGVsbG8=", "aGk=", 1)
	require.Contains(t, edited, "aGk=")
	got = b.importLines(edited)
	require.NoError(t, got.err)
	require.Contains(t, got.stdout, "1 message was imported")
}

func TestExportImport_ImportContinuesOnceAFullQueueHasRoom(t *testing.T) {
	b := serve(t)
	b.ok("queues", "create", "jobs", "--max-messages=6")
	lines := append([]string{`{"idempotencyKey":"c","state":"MESSAGE_STATE_COMPLETED"}`}, pendingLines(10)...)
	got := b.importLines(lines...)
	requireFailure(t, got.err, "line 8: ")
	require.ErrorContains(t, got.err, "QUEUE_FULL")

	b.ok("queues", "update", "jobs", "--max-messages=10")
	got = b.importLines(lines...)
	require.NoError(t, got.err)
	require.Equal(t, "4 messages were imported into queue jobs; 7 were already present\n", got.stdout)
}

func TestExportImport_ExportedMessagesAreImportedAsTheyWere(t *testing.T) {
	source := serve(t)
	source.enqueue("dead")
	source.deadLetterNext("code", "no such printer")
	source.enqueue("running")
	source.claim()
	large := bytes.Repeat([]byte{0xff}, 1<<20)
	_, err := source.BatchEnqueue(t.Context(), &queueboxv1.BatchEnqueueRequest{Requests: []*queueboxv1.EnqueueRequest{
		{Queue: "jobs", Payload: large, MaxAttempts: 3, Metadata: map[string]string{"m": "1"}},
		{Queue: "jobs", GroupKey: "g", DelayMs: 3_600_000, Priority: 2, Attributes: map[string]string{"a": "1"}, OrderingKey: "k"},
		{Queue: "jobs", OrderingKey: "k"},
	}})
	require.NoError(t, err)

	file := filepath.Join(t.TempDir(), "jobs.jsonl")
	got := source.run("export", "jobs", file)
	require.NoError(t, got.err)
	require.Contains(t, got.stderr, "5 messages in queue jobs were exported: 1 ready, 1 scheduled, 1 blocked, 1 running, 1 dead\n")
	require.Contains(t, got.stderr, "warning: 1 message was running")
	requireUsage(t, source.run("export", "jobs", file).err, "already exists")
	text, err := os.ReadFile(file)
	require.NoError(t, err)
	want := objects(t, string(text))
	require.Equal(t, base64.StdEncoding.EncodeToString(large), want[2]["payload"])
	require.Len(t, objects(t, source.ok("export", "jobs", "--status=dead")), 1)

	target := serve(t)
	require.Equal(t, "5 messages were imported into queue jobs; 0 were already present\n", target.ok("import", "jobs", file))
	require.Equal(t, "5", target.object("import", "jobs", file)["duplicateCount"])
	moved := objects(t, target.ok("export", "jobs"))
	require.Len(t, moved, len(want))
	require.Equal(t, want[3]["availableTime"], moved[3]["availableTime"])
	want[1]["state"] = "MESSAGE_STATE_PENDING"
	want[1]["status"] = "MESSAGE_STATUS_READY"
	delete(want[1], "attempt")
	for i := range want {
		for _, changes := range []string{"messageId", "idempotencyKey", "createTime", "availableTime", "finishTime", "leaseExpireTime"} {
			delete(want[i], changes)
			delete(moved[i], changes)
		}
		require.Equal(t, want[i], moved[i])
	}
}

func TestExport_AndImportSayWhatHappensToBatches(t *testing.T) {
	source := serve(t)
	source.ok("enqueue", "jobs", "--batch-key=b")
	source.ok("enqueue", "jobs", "--after-batch=b")
	source.ok("enqueue", "jobs")
	exported := source.run("export", "jobs")
	require.NoError(t, exported.err)
	require.Contains(t, exported.stderr, "would skip 1 callback and run 1 member without a batch")

	target := serve(t)
	got := target.importLines(exported.stdout)
	requireFailure(t, got.err, "1 callback was skipped")
	require.Contains(t, got.stderr, "line 2: skipped the callback of batch b\n")
	require.Contains(t, got.stderr, "no callback waits for 1 former member\n")
	require.Contains(t, got.stdout, "2 messages were imported")

	source.ok("batch", "cancel", "jobs", "b", "--yes")
	exported = source.run("export", "jobs")
	require.NotContains(t, exported.stderr, "warning")
	require.NoError(t, serve(t).importLines(exported.stdout).err)
}

func TestExportImport_FailedExportLeavesNoFile(t *testing.T) {
	dir := t.TempDir()
	requireFailure(t, serve(t).run("export", "missing", filepath.Join(dir, "out")).err, "QUEUE_NOT_FOUND")
	left, err := os.ReadDir(dir)
	require.NoError(t, err)
	require.Empty(t, left)
}

func TestExport_WarnsOfRowsOutsideTheQueue(t *testing.T) {
	for _, tc := range []struct {
		outside *queueboxv1.ListRefusedMessagesResponse
		warning string
	}{
		{&queueboxv1.ListRefusedMessagesResponse{MessageCounts: map[string]int64{"other": 1}}, ""},
		{&queueboxv1.ListRefusedMessagesResponse{MessageCounts: map[string]int64{"jobs": 2}}, "warning: 2 refused messages were not exported.*\n"},
		{&queueboxv1.ListRefusedMessagesResponse{AwaitingIngestion: true}, "warning: .* not ingested yet.*\n"},
	} {
		got := serveFake(t, &fake{refused: tc.outside}).run("export", "jobs")
		require.NoError(t, got.err)
		require.Empty(t, got.stdout)
		require.Regexp(t, "0 messages in queue jobs were exported\n"+tc.warning+"$", got.stderr)
	}
}
