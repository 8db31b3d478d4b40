package storagetest

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/internal/wireid"
	"github.com/queuebox/queuebox/storage"
)

// sqlInterfaceTests covers the routines of docs/reference/sql.md.
func sqlInterfaceTests() []testCase {
	return []testCase{
		{name: "E12_enqueue_stores_every_argument", clocks: settable, run: interfaceArguments},
		{name: "E12_F1_DB2_enqueue_stores_flow_arguments", clocks: settable, run: interfaceFlow},
		{name: "E12_F6_debounced_follow_up_inherits_no_batch", clocks: settable, run: interfaceDebouncedFollowUp},
		{name: "E12_enqueue_treats_null_and_empty_as_unset", clocks: settable, run: interfaceUnset},
		{name: "E12_enqueue_names_the_invalid_argument", clocks: settable, run: interfaceInvalid},
		{name: "E12_duplicate_keeps_the_transaction", clocks: settable, run: interfaceDuplicate},
		{name: "E12_settling_records_the_outcome", clocks: settable, run: interfaceSettles},
		{name: "E12_settling_accepts_every_kind_of_key", clocks: settable, run: interfaceSettlesKeyed},
		{name: "E12_DB4_failure_of_a_replaced_version_cancels_it", clocks: settable, run: interfaceSettlesReplaced},
		{name: "E12_S1_S2_lost_claim_raises_an_error", clocks: settable, run: interfaceClaimLost},
		{name: "E12_settling_names_the_invalid_argument", clocks: settable, run: interfaceSettleInvalid},
		{name: "E12_autocommit_settlement_is_atomic_or_refused", clocks: settable, run: autocommitSettles},
		{name: "E12_autocommit_enqueue_commits", clocks: settable, run: autocommitEnqueues},
	}
}

// arguments holds the arguments of a routine by name. Times are Unix milliseconds.
type arguments map[string]any

// callRoutine calls enqueue, complete, retry or dead_letter as an application would. For enqueue, it
// returns the reference.
func (e *env) callRoutine(s ClientSession, routine string, a arguments) (reference string, err error) {
	if e.caps.Name == "postgres" {
		a = a.withPostgresOptions()
	}
	names := slices.Sorted(maps.Keys(a))
	var (
		rows   [][]string
		list   []string
		values []any
	)
	switch e.caps.Name {
	case "postgres":
		for i, name := range names {
			value := a[name]
			if ms, ok := value.(int64); ok && strings.HasSuffix(name, "_time") {
				value = time.UnixMilli(ms)
			}
			var cast string
			switch name {
			case "payload":
				cast = "::bytea"
			case "attributes", "metadata", "options":
				cast = "::text::jsonb"
			}
			list = append(list, fmt.Sprintf("%s => $%d%s", name, i+1, cast))
			values = append(values, value)
		}
		rows, err = s.Query("SELECT * FROM queuebox."+routine+"("+strings.Join(list, ", ")+")", values...)
	case "mssql":
		for _, name := range names {
			if a[name] != nil { // a NULL would be sent as text
				values = append(values, a[name])
				list = append(list, fmt.Sprintf("@%s = @p%d", name, len(values)))
			}
		}
		if routine == "enqueue" {
			list = append(list, "@reference = @r OUTPUT")
		}
		rows, err = s.Query("DECLARE @r nvarchar(255); EXEC queuebox."+routine+" "+strings.Join(list, ", ")+"; SELECT @r", values...)
	case "sqlite":
		for _, name := range names {
			values = append(values, a[name])
		}
		columns := " (" + strings.Join(names, ", ") + ") VALUES (?" + strings.Repeat(", ?", len(names)-1) + ")"
		text := "INSERT INTO queuebox_" + routine + columns
		if routine == "enqueue" {
			text = "INSERT INTO incoming" + columns + " RETURNING idempotency_key"
		}
		rows, err = s.Query(text, values...)
	default:
		rows, err = callMySQL(s, routine, a)
	}
	if err != nil || routine != "enqueue" {
		return "", err
	}
	return rows[0][0], nil
}

// withPostgresOptions moves the arguments that PostgreSQL takes as options into that argument.
func (a arguments) withPostgresOptions() arguments {
	a = maps.Clone(a)
	options := arguments{}
	for _, name := range []string{
		"batch_key", "batch_queue", "after_batch", "require_success", "replace_pending", "max_delay_ms", "group_inherited", "batch_inherited",
	} {
		if value, ok := a[name]; ok {
			options[name] = value
			delete(a, name)
		}
	}
	if len(options) > 0 {
		text, _ := json.Marshal(options) //nolint:errchkjson // The values are strings, numbers and booleans.
		a["options"] = string(text)
	}
	return a
}

func callMySQL(s ClientSession, routine string, a arguments) ([][]string, error) {
	if routine != "enqueue" {
		values := []any{a["queue"], a["message_id"], a["claim_token"]}
		for _, name := range map[string][]string{
			"complete": {"result"}, "retry": {"delay_ms", "error"}, "dead_letter": {"reason_code", "error"},
		}[routine] {
			values = append(values, a[name])
		}
		return s.Query("CALL queuebox_"+routine+"(?"+strings.Repeat(", ?", len(values)-1)+")", values...)
	}
	options := maps.Clone(a)
	delete(options, "queue")
	delete(options, "payload")
	for _, name := range []string{"attributes", "metadata"} {
		if text, _ := a[name].(string); text != "" {
			options[name] = json.RawMessage(text)
		}
	}
	text, err := json.Marshal(options)
	if err == nil {
		_, err = s.Query("CALL queuebox_enqueue(?, ?, ?, @reference)", a["queue"], a["payload"], string(text))
	}
	if err != nil {
		return nil, err
	}
	return s.Query("SELECT @reference")
}

// commitCall calls a routine in a new transaction and commits.
func (e *env) commitCall(t *testing.T, routine string, a arguments) (reference string) {
	t.Helper()
	s := e.begin(t, e.anyLevel())
	reference, err := e.callRoutine(s, routine, a)
	if err != nil {
		s.Kill()
	}
	require.NoError(t, err, routine)
	require.NoError(t, s.Commit())
	return reference
}

// failCall calls a routine in a new transaction, rolls back and returns the routine's error.
func (e *env) failCall(t *testing.T, routine string, a arguments) error {
	t.Helper()
	s := e.begin(t, e.anyLevel())
	_, err := e.callRoutine(s, routine, a)
	_ = s.Rollback() // some engines have already rolled back
	return err
}

// requireInvalid asserts that a routine rejects its arguments with the named problem.
func (e *env) requireInvalid(t *testing.T, problem, routine string, a arguments) {
	t.Helper()
	err := e.failCall(t, routine, a)
	require.ErrorContains(t, err, "queuebox: "+problem+":")
	require.True(t, e.in.ClientTx.Refused(err), "%s: %v", problem, err)
}

func (a arguments) with(other arguments) arguments {
	merged := maps.Clone(a)
	maps.Copy(merged, other)
	return merged
}

func (e *env) claimArguments(c storage.Claimed) arguments {
	return arguments{"queue": e.queue.Name, "message_id": wireid.Message(c.Message.Ref), "claim_token": wireid.Token(c.Token)}
}

func interfaceArguments(t *testing.T, e *env) {
	const text = "ü \"\\u0000 😀 "
	attributes, metadata := map[string]string{text: text + "\n"}, map[string]string{"m": strings.Repeat("x", 4095)}
	base := arguments{"queue": e.queue.Name, "payload": []byte("\x00\xff")}
	require.Equal(t, "i"+text, e.commitCall(t, "enqueue", base.with(arguments{
		"content_type": "c" + text, "attributes": jsonOf(attributes), "metadata": jsonOf(metadata),
		"idempotency_key": "i" + text, "ordering_key": "o" + text, "priority": int64(-1 << 31), "max_attempts": int64(1<<31 - 1),
		"available_time": e.now.Add(time.Minute).UnixMilli(), "expire_time": e.now.Add(time.Hour).UnixMilli(),
	})))
	delayed := e.commitCall(t, "enqueue", base.with(arguments{"delay_ms": int64(1500)}))
	require.Equal(t, 2, e.ingest(t).Inserted)

	m := e.byReference(t, "i"+text)
	require.Equal(t, []byte("\x00\xff"), m.Payload)
	require.Equal(t, []string{"c" + text, "o" + text}, []string{m.ContentType, m.OrderingKey})
	require.Equal(t, attributes, m.Attributes)
	require.Equal(t, storage.Metadata(metadata), m.Metadata)
	require.Equal(t, []int32{-1 << 31, 1<<31 - 1}, []int32{m.Priority, m.MaxAttempts})
	sameTime(t, e.now.Add(time.Minute), m.ReadyTime, "available_time")
	sameTime(t, e.now.Add(time.Hour), m.ExpireTime, "expire_time")
	sameTime(t, e.now.Add(1500*time.Millisecond), e.byReference(t, delayed).ReadyTime, "delay_ms")
}

func interfaceFlow(t *testing.T, e *env) {
	const text = "ü \"\\ 😀 "
	name := text + strings.Repeat("x", 255-len(text))
	base := arguments{"queue": e.queue.Name, "payload": []byte("x")}
	other := e.newQueue(t, settings())
	enqueue := func(a arguments) string { return e.commitCall(t, "enqueue", base.with(a)) }
	member := enqueue(arguments{"ordering_key": "o", "group_key": name, "batch_key": name})
	// The batch that the callback joins has the same name, but another home.
	callback := enqueue(arguments{"after_batch": name, "require_success": true, "group_key": "g", "batch_key": name, "batch_queue": other.Name})
	replacement := enqueue(arguments{"ordering_key": "k", "group_key": "g", "replace_pending": true, "max_delay_ms": int64(1500)})
	require.Equal(t, 3, e.ingest(t).Inserted)

	m := e.byReference(t, member)
	require.Equal(t, []string{"o", name}, []string{m.OrderingKey, m.GroupKey})
	require.Equal(t, storage.Flow{Batch: storage.BatchRef{QueueID: e.queue.ID, Queue: e.queue.Name, Key: name}}, m.Flow)

	m = e.byReference(t, callback)
	outer := storage.BatchRef{QueueID: other.ID, Queue: other.Name, Key: name}
	require.True(t, m.Blocked)
	require.Equal(t, "g", m.GroupKey)
	require.Equal(t, storage.Flow{Batch: outer, AfterBatch: name, RequireSuccess: true}, m.Flow)

	m = e.byReference(t, replacement)
	require.Equal(t, []string{"k", "g"}, []string{m.OrderingKey, m.GroupKey})
	require.Equal(t, storage.Flow{ReplacePending: true, MaxDelayMillis: 1500}, m.Flow)
}

func interfaceUnset(t *testing.T, e *env) {
	omitted := arguments{"queue": e.queue.Name, "payload": []byte{}}
	null := omitted.with(arguments{
		"content_type": nil, "attributes": nil, "metadata": nil, "idempotency_key": nil, "ordering_key": nil,
		"priority": nil, "delay_ms": nil, "available_time": nil, "max_attempts": nil, "expire_time": nil,
		"group_key": nil, "batch_key": nil, "batch_queue": nil, "after_batch": nil, "require_success": nil,
		"replace_pending": nil, "max_delay_ms": nil, "group_inherited": nil, "batch_inherited": nil,
	})
	require.Regexp(t, generatedReference, e.commitCall(t, "enqueue", omitted))
	require.Regexp(t, generatedReference, e.commitCall(t, "enqueue", null))
	// SQLite replaces an empty idempotency key only after RETURNING has read it.
	e.commitCall(t, "enqueue", omitted.with(arguments{
		"content_type": "", "idempotency_key": "", "ordering_key": "", "group_key": "", "batch_key": "", "batch_queue": "",
		"after_batch": "", "require_success": false, "replace_pending": false, "max_delay_ms": int64(0),
		"group_inherited": true, "batch_inherited": true, // there is nothing to inherit
	}))
	require.Equal(t, 3, e.ingest(t).Inserted)
	ms := e.listAll(t)
	for i := range ms {
		require.Regexp(t, generatedReference, ms[i].IdempotencyKey)
		ms[i].Ref, ms[i].IdempotencyKey = storage.Ref{}, ""
		require.Equal(t, ms[0], ms[i])
	}
	require.Len(t, e.claimN(t, 10), 3)
}

func interfaceInvalid(t *testing.T, e *env) {
	long, many := strings.Repeat("ü", 128), map[string]string{}
	for i := range 65 {
		many[fmt.Sprint(i)] = ""
	}
	year2201 := time.Date(2201, 1, 1, 0, 0, 0, 0, time.UTC).UnixMilli()
	replace := arguments{"ordering_key": "k", "replace_pending": true}
	ownBatch := arguments{"after_batch": "b", "batch_key": "b"}
	cases := map[string][]arguments{
		"queue_is_empty":              {{"queue": ""}},
		"queue_too_long":              {{"queue": long}},
		"queue_has_whitespace":        {{"queue": " q"}, {"queue": "q "}, {"queue": "q\n"}},
		"payload_is_null":             {{"payload": nil}},
		"payload_too_large":           {{"payload": make([]byte, 32<<20+1)}},
		"content_type_too_long":       {{"content_type": long}},
		"idempotency_key_too_long":    {{"idempotency_key": long}},
		"ordering_key_too_long":       {{"ordering_key": long}, {"ordering_key": strings.Repeat("x", 70000)}},
		"attributes_not_string_map":   {{"attributes": `["a"]`}, {"attributes": `{"a": 1}`}, {"attributes": `{"a": null}`}},
		"attributes_too_many":         {{"attributes": jsonOf(many)}},
		"attributes_too_large":        {{"attributes": jsonOf(map[string]string{"a": strings.Repeat("x", 64<<10)})}},
		"metadata_not_string_map":     {{"metadata": `["a"]`}, {"metadata": `{"a": {}}`}},
		"metadata_too_many":           {{"metadata": jsonOf(many)}},
		"metadata_too_large":          {{"metadata": jsonOf(map[string]string{"a": strings.Repeat("x", 4<<10)})}},
		"priority_out_of_range":       {{"priority": int64(1 << 31)}, {"priority": int64(-1 << 63)}},
		"max_attempts_out_of_range":   {{"max_attempts": int64(-1)}, {"max_attempts": int64(1 << 31)}},
		"delay_out_of_range":          {{"delay_ms": int64(-1)}, {"delay_ms": int64(1<<63 - 1)}},
		"delay_and_available_time":    {{"delay_ms": int64(1), "available_time": e.now.UnixMilli()}},
		"available_time_out_of_range": {{"available_time": int64(-1)}, {"available_time": year2201}},
		"expire_time_out_of_range":    {{"expire_time": int64(-1)}, {"expire_time": year2201}},

		"group_key_too_long":                   {{"group_key": long}},
		"batch_key_too_long":                   {{"batch_key": long}},
		"batch_queue_too_long":                 {{"batch_key": "b", "batch_queue": long}},
		"after_batch_too_long":                 {{"after_batch": long}},
		"ordering_key_is_reserved":             {{"ordering_key": storage.GroupPrefix + "k"}},
		"batch_queue_without_batch_key":        {{"batch_queue": "q"}, {"batch_queue": "q", "batch_key": ""}},
		"batch_queue_has_whitespace":           {{"batch_key": "b", "batch_queue": " q"}, {"batch_key": "b", "batch_queue": "q "}},
		"after_batch_and_ordering_key":         {{"after_batch": "b", "ordering_key": "k"}},
		"after_batch_and_expire_time":          {{"after_batch": "b", "expire_time": e.now.Add(time.Hour).UnixMilli()}},
		"after_batch_is_own_batch":             {ownBatch, ownBatch.with(arguments{"batch_queue": e.queue.Name})},
		"require_success_without_after_batch":  {{"require_success": true}},
		"replace_pending_without_ordering_key": {{"replace_pending": true}, {"replace_pending": true, "group_key": "g"}},
		"batch_key_and_replace_pending":        {replace.with(arguments{"batch_key": "b"})},
		"max_delay_without_replace_pending":    {{"ordering_key": "k", "max_delay_ms": int64(1)}},
		"max_delay_out_of_range": {
			replace.with(arguments{"max_delay_ms": int64(-1)}), replace.with(arguments{"max_delay_ms": int64(1<<63 - 1)}),
			replace.with(arguments{"max_delay_ms": int64(1), "delay_ms": int64(2)}),
		},
	}
	if e.caps.Name != "postgres" { // whose text types cannot hold NUL
		for _, name := range []string{"queue", "content_type", "idempotency_key", "ordering_key", "group_key", "batch_key", "batch_queue", "after_batch"} {
			cases[name+"_contains_nul"] = []arguments{{name: "a\x00b"}}
		}
		for _, name := range []string{"attributes", "metadata"} {
			cases[name+"_contain_nul"] = []arguments{{name: `{"a": "\u0000"}`}, {name: `{"\\\u0000": "a"}`}}
		}
	}
	if e.caps.Name == "postgres" || e.caps.Name == "mysql" { // which take options as JSON
		cases["batch_key_not_text"] = []arguments{{"batch_key": true}}
		cases["require_success_not_boolean"] = []arguments{{"require_success": "yes"}}
		cases["max_delay_ms_not_integer"] = []arguments{{"max_delay_ms": 1.5}, {"max_delay_ms": "soon"}}
	}
	if e.caps.Name == "postgres" {
		cases["options_not_object"] = []arguments{{"options": `["batch_key"]`}, {"options": `null`}}
		cases["options_unknown_name"] = []arguments{{"options": `{"batch": "b"}`}, {"options": `{"batch": null}`}}
	}
	e.createLedger(t)
	for problem, list := range cases {
		for _, a := range list {
			got := e.enqueueBetweenWrites(t, a)
			require.ErrorContains(t, got.err, "queuebox: "+problem+":")
			require.True(t, e.in.ClientTx.Refused(got.err), "%s: %v", problem, got.err)
			require.Contains(t, []int{0, 2}, got.rows, "%s: the commit stores all of the caller's rows or none", problem)
			require.Equal(t, got.rows, e.ingest(t).Inserted, "%s: the other messages commit with the rows", problem)
		}
	}
}

func interfaceDuplicate(t *testing.T, e *env) {
	e.createLedger(t)
	original := arguments{"idempotency_key": "k"}
	reused := original.with(arguments{"payload": []byte("other")})
	for _, a := range []arguments{original, original, reused} {
		got := e.enqueueBetweenWrites(t, a)
		require.NoError(t, got.err)
		require.Equal(t, 2, got.rows)
	}
	got := e.ingest(t)
	require.Equal(t, 1, got.Duplicates)
	require.Equal(t, 1, got.Reused)
}

// ledger names a table of the application. Tests share the database, so each has its own.
func (e *env) ledger() string { return fmt.Sprint("ledger_", e.queue.ID) }

func (e *env) createLedger(t *testing.T) {
	t.Helper()
	e.in.ClientTx.Exec(t, "CREATE TABLE "+e.ledger()+" (amount int NOT NULL)")
}

// ignoredEnqueue is the error of an enqueue, and the number of rows that its caller then committed.
type ignoredEnqueue struct {
	err  error
	rows int
}

// enqueueBetweenWrites acts as an application that ignores errors. It writes a row of the ledger
// and a valid message both before and after an enqueue with the given arguments, and commits.
func (e *env) enqueueBetweenWrites(t *testing.T, a arguments) ignoredEnqueue {
	t.Helper()
	valid := arguments{"queue": e.queue.Name, "payload": []byte("x")}
	s := e.begin(t, e.anyLevel())
	write := func() error {
		_, rowErr := s.Query("INSERT INTO " + e.ledger() + " VALUES (1)")
		_, messageErr := e.callRoutine(s, "enqueue", valid)
		return errors.Join(rowErr, messageErr)
	}
	before := write()
	_, enqueueErr := e.callRoutine(s, "enqueue", valid.with(a))
	_ = write() // PostgreSQL refuses this and the commit after an error
	_ = s.Commit()
	require.NoError(t, before)

	s = e.begin(t, e.anyLevel())
	rows, readErr := s.Query("SELECT amount FROM " + e.ledger())
	_, deleteErr := s.Query("DELETE FROM " + e.ledger())
	require.NoError(t, errors.Join(readErr, deleteErr, s.Commit()))
	return ignoredEnqueue{err: enqueueErr, rows: len(rows)}
}

func interfaceDebouncedFollowUp(t *testing.T, e *env) {
	e.enqueueOne(t, e.member("a"))
	for _, home := range []any{nil, e.queue.Name} {
		reference := e.commitCall(t, "enqueue", arguments{
			"queue": e.queue.Name, "payload": []byte("x"), "ordering_key": "k", "replace_pending": true,
			"batch_key": "a", "batch_queue": home, "batch_inherited": true,
		})
		e.requireBatch(t, "a", 1, storage.BatchOutcome{})
		require.Equal(t, 1, e.ingest(t).Inserted)
		require.Zero(t, e.byReference(t, reference).Flow.Batch)
	}
	e.requireBatch(t, "a", 1, storage.BatchOutcome{})
}

func interfaceSettles(t *testing.T, e *env) {
	e.enqueueN(t, 3)
	cs := e.claimN(t, 3)
	e.commitCall(t, "complete", e.claimArguments(cs[0]).with(arguments{"result": []byte("\x00result")}))
	e.commitCall(t, "retry", e.claimArguments(cs[1]).with(arguments{"delay_ms": int64(1500), "error": "try later"}))
	e.commitCall(t, "dead_letter", e.claimArguments(cs[2]).with(arguments{"reason_code": "BAD", "error": "give up"}))
	for i, want := range []string{"COMPLETED", "RETRIED", "DEAD"} {
		require.Equal(t, want, e.readOutcome(t, cs[i])[0])
	}
	require.Len(t, e.finishMarks(t).Finished, 3)
	require.Equal(t, []byte("\x00result"), e.get(t, cs[0].Message.Ref).Result)
	retried, dead := e.get(t, cs[1].Message.Ref), e.get(t, cs[2].Message.Ref)
	sameTime(t, e.now.Add(1500*time.Millisecond), retried.ReadyTime, "delay_ms")
	require.Equal(t, []string{"try later", "BAD", "give up"}, []string{retried.LastError, dead.ReasonCode, dead.LastError})
}

// interfaceSettlesKeyed covers the routines' check of the position, which is odd for such messages.
func interfaceSettlesKeyed(t *testing.T, e *env) {
	for _, keys := range []arguments{{"ordering_key": "k"}, {"group_key": "g"}, {"batch_key": "b"}, {"after_batch": "b"}} {
		e.commitCall(t, "enqueue", keys.with(arguments{"queue": e.queue.Name, "payload": []byte("x")}))
		require.Equal(t, 1, e.ingest(t).Inserted, keys)
		c := e.claimOne(t)
		e.commitCall(t, "complete", e.claimArguments(c))
		require.Len(t, e.finishMarks(t).Finished, 1, keys)
		require.Equal(t, storage.StateCompleted, e.get(t, c.Message.Ref).State, keys)
	}
}

func interfaceSettlesReplaced(t *testing.T, e *env) {
	version := func(m *storage.NewMessage) {
		m.OrderingKey = "k"
		m.ReplacePending = true
	}
	e.enqueueOne(t, version)
	for _, want := range []struct {
		routine, outcome string
		state            storage.State
	}{
		{"complete", "COMPLETED", storage.StateCompleted},
		{"retry", "CANCELLED", storage.StateCancelled},
		{"dead_letter", "CANCELLED", storage.StateCancelled},
	} {
		c := e.claimOne(t)
		e.enqueueOne(t, version)
		e.commitCall(t, want.routine, e.claimArguments(c))
		require.Equal(t, []string{want.outcome, ""}, e.readOutcome(t, c)[:2], want.routine)

		require.Len(t, e.finishMarks(t).Finished, 1)
		require.Equal(t, want.state, e.get(t, c.Message.Ref).State, want.routine)
		require.Equal(t, []string{want.outcome, ""}, e.readOutcome(t, c)[:2], want.routine)
	}
	e.complete(t, e.claimOne(t))
}

func interfaceClaimLost(t *testing.T, e *env) {
	e.enqueueN(t, 3)
	held, settled, expired := e.claimOne(t), e.claimOne(t), e.claimOneAs(t, "w", time.Second)
	e.commitCall(t, "complete", e.claimArguments(settled))
	defer e.finishMarks(t)
	wrong := held
	wrong.Token[len(wrong.Token)-1] ^= 1
	other := e.newQueue(t, settings())
	e.advance(t, time.Second)
	e.requireUnchanged(t, func() {
		for name, a := range map[string]arguments{
			"wrong token": e.claimArguments(wrong), "settled": e.claimArguments(settled), "lease expired": e.claimArguments(expired),
			"another queue": e.claimArguments(held).with(arguments{"queue": other.Name}),
			"no such queue": e.claimArguments(held).with(arguments{"queue": "missing"}),
		} {
			for _, routine := range []string{"complete", "retry", "dead_letter"} {
				err := e.failCall(t, routine, a)
				require.ErrorContains(t, err, "queuebox: claim_lost", "%s: %s", routine, name)
				require.True(t, e.in.ClientTx.ClaimLost(err), "%s: %s: %v", routine, name, err)
				require.NotContains(t, err.Error(), a["claim_token"])
			}
		}
	})
}

func interfaceSettleInvalid(t *testing.T, e *env) {
	e.enqueueOne(t)
	c := e.claimOne(t)
	valid := e.claimArguments(c)
	for _, bad := range malformedClaims(c) {
		problem := "message_id_malformed"
		if bad[0] == valid["message_id"] {
			problem = "claim_token_malformed"
		}
		e.requireInvalid(t, problem, "complete", valid.with(arguments{"message_id": bad[0], "claim_token": bad[1]}))
	}
	e.requireInvalid(t, "queue_is_empty", "complete", valid.with(arguments{"queue": ""}))
	e.requireInvalid(t, "result_too_large", "complete", valid.with(arguments{"result": make([]byte, 32<<20+1)}))
	e.requireInvalid(t, "delay_out_of_range", "retry", valid.with(arguments{"delay_ms": int64(-1)}))
	e.requireInvalid(t, "reason_code_too_long", "dead_letter", valid.with(arguments{"reason_code": strings.Repeat("ü", 128)}))
	e.complete(t, c)
}
