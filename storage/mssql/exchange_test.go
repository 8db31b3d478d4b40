package mssql

import (
	"cmp"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	mssqldb "github.com/microsoft/go-mssqldb"
	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/sqlengine"
	"github.com/queuebox/queuebox/storage/mssql/internal/faketds"
)

// exchange supplies a fake server's responses, chosen by statement name. It also records the
// statements that the server receives, with their parameter declarations.
type exchange struct {
	names     map[string]string // SQL text -> statement name
	responses map[string]func(r faketds.Request) faketds.Response

	mu   sync.Mutex
	log  []string
	last map[string]faketds.Request
	// lateErrors counts the responses in which an error follows a result set.
	lateErrors int
}

var fakeNow = time.Date(2031, 2, 3, 4, 5, 6, 789123000, time.UTC)

// openScripted opens a store on a fake server with the given responses, keyed by statement name. By
// default a write reports one changed row per element of its JSON list parameter, and a query
// returns no rows.
func openScripted(t *testing.T, responses map[string]func(r faketds.Request) faketds.Response) (*sqlengine.Store, *exchange) {
	t.Helper()
	x := &exchange{names: map[string]string{}, responses: responses, last: map[string]faketds.Request{}}
	rendered, err := engine(Config{}, "queuebox").Render()
	require.NoError(t, err)
	for _, name := range slices.Sorted(maps.Keys(rendered)) {
		x.names[rendered[name]] = name
	}
	store, s := open(t, x.respond)
	// Closing rows early cancels the statement, which can abort the transaction under XACT_ABORT.
	// The only exception is a statement that has already failed: database/sql closes the rows at
	// the error, and the driver cancels if its reader goroutine has not finished yet.
	t.Cleanup(func() {
		x.mu.Lock()
		defer x.mu.Unlock()
		require.LessOrEqual(t, s.Attentions(), x.lateErrors, "every result must be read to the end")
	})
	return store, x
}

// respond logs one line per round trip, in which " + " separates the statements of a batch. Like
// XACT_ABORT, it ends a batch at the first error.
func (x *exchange) respond(r faketds.Request) (out faketds.Response) {
	if r.Kind == faketds.Login {
		return out
	}
	// Response functions run under the mutex so that they can keep state.
	x.mu.Lock()
	defer x.mu.Unlock()
	var line []string
	parts := x.split(r)
	for _, p := range parts {
		line = append(line, strings.TrimSuffix(p.name+": "+p.Declared, ": "))
		sets := out.Sets
		out = x.respondTo(p.name, p.Request)
		failed := out.Error.Number != 0 || out.Drop
		if len(parts) > 1 && len(out.Sets) == 0 && !failed && p.Text != "" {
			out.Sets = []faketds.Set{faketds.Rows([]string{"none"})}
		}
		if out.Sets = slices.Concat(sets, out.Sets); failed {
			break
		}
	}
	if len(out.Sets) > 0 && out.Error.Number != 0 {
		x.lateErrors++
	}
	x.log = append(x.log, strings.Join(line, " + "))
	return out
}

// namedRequest is one statement of a request, as if it had been sent alone.
type namedRequest struct {
	faketds.Request

	name string
}

// split reverses join, insertAndCommit and claimTx.run. The name of takeClaimLock is "applock".
func (x *exchange) split(r faketds.Request) (parts []namedRequest) {
	if r.Procedure != procedure {
		return []namedRequest{{r, cmp.Or(r.Procedure, string(r.Kind))}}
	}
	text := strings.TrimPrefix(r.Text, settings)
	if rest, ok := strings.CutPrefix(text, takeClaimLock+"\n"); ok {
		parts = append(parts, namedRequest{faketds.Request{Params: r.Params[:2]}, "applock"})
		text, r.Params = rest, r.Params[2:]
		r.Declared = strings.TrimPrefix(r.Declared, "@lock_name nvarchar(255), @lock_timeout int, ")
	}
	if rest, ok := strings.CutPrefix(text, beginTransaction+"\n"); ok {
		if r.Text, ok = strings.CutSuffix(rest, "\n"+commitTransaction); ok {
			return slices.Concat([]namedRequest{{name: "begin"}}, x.split(r), []namedRequest{{name: "commit"}})
		}
	}
	if name, ok := x.names[text]; ok {
		return append(parts, namedRequest{r, name})
	}
	for i := 0; text != ""; i++ {
		suffix := "_" + strconv.Itoa(i)
		rename := func(s string) string {
			return regexp.MustCompile(`(^|[^@])(@\w+)`).ReplaceAllString(s, "$1${2}"+suffix)
		}
		var p namedRequest
		rest := ""
		for source, name := range x.names {
			if !strings.HasPrefix(text, strings.SplitN(source, "@", 2)[0]) {
				continue
			}
			after, ok := strings.CutPrefix(text, strings.TrimSuffix(rename(source), ";"))
			if ok && (after == "" || after[0] == ';') && len(source) > len(p.Text) {
				p.name, p.Text, rest = name, source, strings.TrimLeft(after, ";\n")
			}
		}
		var declared []string
		for d := range strings.SplitSeq(r.Declared, ", ") {
			if strings.Contains(d, suffix+" ") {
				declared = append(declared, strings.Replace(d, suffix+" ", " ", 1))
			}
		}
		for _, param := range r.Params {
			if name, ok := strings.CutSuffix(param.Name, suffix); ok {
				param.Name = name
				p.Params = append(p.Params, param)
			}
		}
		p.Declared = strings.Join(declared, ", ")
		parts, text = append(parts, p), rest
	}
	return parts
}

func (x *exchange) respondTo(name string, r faketds.Request) faketds.Response {
	x.last[name] = r
	if fn := x.responses[name]; fn != nil {
		return fn(r)
	}
	if strings.HasSuffix(r.Text, "SELECT @@ROWCOUNT AS changed;") {
		n := 1
		if _, ok := r.Param("list"); ok {
			n = len(list(r, "list"))
		}
		return rows([]string{"changed"}, []any{int32(n)})
	}
	return faketds.Response{}
}

// on replaces the response to the named statement.
func (x *exchange) on(name string, fn func(r faketds.Request) faketds.Response) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.responses[name] = fn
}

// sent returns the most recent request for the named statement.
func (x *exchange) sent(name string) faketds.Request {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.last[name]
}

// drain returns and clears the request log.
func (x *exchange) drain() []string {
	x.mu.Lock()
	defer x.mu.Unlock()
	out := x.log
	x.log = nil
	return out
}

// list decodes a JSON list parameter.
func list(r faketds.Request, name string) [][]any {
	p, _ := r.Param(name)
	text, ok := p.Value.(string)
	if !ok {
		panic(r.Procedure + " has no list " + name)
	}
	var out [][]any
	if err := json.Unmarshal([]byte(text), &out); err != nil {
		panic(err)
	}
	return out
}

// guid converts a token from its JSON form to its wire form.
func guid(text any) faketds.GUID {
	var id mssqldb.UniqueIdentifier
	if err := id.Scan(text); err != nil {
		panic(err)
	}
	raw, err := id.Value()
	if err != nil {
		panic(err)
	}
	return faketds.GUID(raw.([]byte)) //nolint:forcetypeassert // Value always returns []byte.
}

func always(a faketds.Response) func(faketds.Request) faketds.Response {
	return func(faketds.Request) faketds.Response { return a }
}

// messageRow returns a row that matches messageColumns.
func messageRow(id int64, key any, token faketds.GUID, payload string) []any {
	return []any{
		id, int64(7), key, token, int32(1), nil, int64(-5), int32(1), int32(3), int32(len(payload)), nil,
		[]byte{},
		"text/plain", nil, nil, nil,
		[]byte("k "), nil, fakeNow, fakeNow, nil, fakeNow.Add(30 * time.Second), nil, "", "me", fakeNow, nil, nil, []byte(payload),
	}
}

var messageColumns = strings.Fields(`id queue_id key_id token state outcome neg_priority attempt max_attempts payload_bytes
	limit_base idempotency_key content_type attributes metadata flow ordering_key group_key create_time ready_time expire_time lease_end last_error reason_code
	worker_id claim_time progress checkpoint_data payload`)

func claimResponses() map[string]func(r faketds.Request) faketds.Response {
	var mu sync.Mutex
	var leased [][]any
	return map[string]func(r faketds.Request) faketds.Response{
		"claim_poll": always(rows([]string{"now", "paused", "max_in_flight", "max_claims_per_second", "max_attempt_us", "max_attempts", "next_ready", "neg_priority", "ready_time", "known"},
			[]any{fakeNow, false, int32(0), 0.0, int64(0), int32(3), nil, int64(-5), fakeNow, int32(0)})),
		"claim_lock": always(rows([]string{"id", "neg_priority", "ready_time", "payload_bytes", "wire_bytes", "claimable", "previous_worker", "keyed"},
			[]any{int64(11), int64(-5), fakeNow, int32(1), int64(1), true, nil, int32(0)}, []any{int64(10), int64(-5), fakeNow, int32(1), int64(1), true, nil, int32(0)})),
		"claim_lease": func(r faketds.Request) faketds.Response {
			mu.Lock()
			defer mu.Unlock()
			leased = list(r, "list")
			return rows([]string{"changed"}, []any{int32(len(leased))})
		},
		// Reverse the rows: the database guarantees no order.
		"claim_read": func(faketds.Request) faketds.Response {
			mu.Lock()
			defer mu.Unlock()
			var out [][]any
			for _, row := range slices.Backward(leased) {
				id := int64(row[0].(float64)) //nolint:forcetypeassert // JSON numbers are float64.
				out = append(out, messageRow(id, nil, guid(row[1]), "p"))
			}
			return rows(messageColumns, out...)
		},
	}
}

const (
	declaredPoll  = "claim_poll: @claim_ids nvarchar(max), @queue_id bigint, @first_neg_priority bigint, @neg_priority bigint, @ready_time datetime2(6), @last_neg_priority bigint"
	declaredLock  = "claim_lock: @limit bigint, @queue_id bigint, @neg_priority bigint, @ready_time datetime2(6), @last_neg_priority bigint"
	declaredLease = "claim_lease: @list nvarchar(max)"
	declaredTaken = "claim_read: @list nvarchar(max)"
)

// Claim first checks for ready messages outside a transaction. If there are any, it begins a
// transaction and takes the lock that serializes the queue's claims (C1).
func TestClaim_OnTheWire(t *testing.T) {
	store, x := openScripted(t, claimResponses())
	res, err := store.Claim(t.Context(), storage.ClaimParams{
		QueueID: 7, Calls: []storage.ClaimCall{{Max: 1, Lease: 30 * time.Second, WorkerID: "me"}, {Max: 5, Lease: time.Minute, WorkerID: "you"}},
	})
	require.NoError(t, err)
	require.Len(t, res.Calls[0].Messages, 1)
	require.Len(t, res.Calls[1].Messages, 1)
	require.Equal(t, storage.Ref{QueueID: 7, Position: 20, Created: fakeNow.UnixMicro()}, res.Calls[0].Messages[0].Message.Ref, "messages must be in claim order regardless of row order")
	require.Equal(t, storage.Ref{QueueID: 7, Position: 22, Created: fakeNow.UnixMicro()}, res.Calls[1].Messages[0].Message.Ref)
	require.Equal(t, []string{declaredPoll, "begin", "applock + " + declaredLock, declaredLease + " + " + declaredTaken, "commit"}, x.drain())
	leased := list(x.sent("claim_lease"), "list")
	require.Equal(t, []any{10.0, 30e6, "me"}, []any{leased[0][0], leased[0][2], leased[0][3]})
	require.Equal(t, []any{11.0, 60e6, "you"}, []any{leased[1][0], leased[1][2], leased[1][3]})
	require.Equal(t, values{}.TokenText(res.Calls[0].Messages[0].Token), leased[0][1], "the token must round-trip")
	require.Equal(t, values{}.TokenText(res.Calls[1].Messages[0].Token), leased[1][1])

	// A claim that finds no messages runs one statement and starts no transaction.
	x.on("claim_poll", always(rows([]string{"now", "paused", "max_in_flight", "max_claims_per_second", "max_attempt_us", "max_attempts", "next_ready", "neg_priority", "ready_time", "known"},
		[]any{fakeNow, false, int32(0), 0.0, int64(0), int32(3), fakeNow.Add(time.Second), nil, nil, int32(0)})))
	res, err = store.Claim(t.Context(), storage.ClaimParams{QueueID: 7, Calls: []storage.ClaimCall{{Max: 1, Lease: time.Second, WorkerID: "me"}}})
	require.NoError(t, err)
	require.Equal(t, fakeNow.Add(time.Second), res.NextReady)
	require.Equal(t, []string{declaredPoll}, x.drain())
}

// A Claim request with a claim id records the position and token of each claimed message in a
// claim_call row.
//
// Rules: C14
func TestExchange_ClaimIDOnTheWire(t *testing.T) {
	store, x := openScripted(t, claimResponses())
	id := storage.ClaimID{0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15}
	_, err := store.Claim(t.Context(), storage.ClaimParams{
		QueueID: 7, Calls: []storage.ClaimCall{{Max: 2, Lease: 30 * time.Second, WorkerID: "me", ClaimID: id}},
	})
	require.NoError(t, err)
	require.Equal(t, []string{
		declaredPoll, "begin", "applock + claim_call_add: @queue_id bigint, @list nvarchar(max) + " + declaredLock,
		declaredLease + " + " + declaredTaken + " + claim_call_record: @list nvarchar(max), @queue_id bigint", "commit",
	}, x.drain())
	require.Equal(t, [][]any{{"00010203-0405-0607-0809-0A0B0C0D0E0F"}}, list(x.sent("claim_poll"), "claim_ids"))
	require.Equal(t, [][]any{{"00010203-0405-0607-0809-0A0B0C0D0E0F", "me"}}, list(x.sent("claim_call_add"), "list"))
	call := list(x.sent("claim_call_record"), "list")[0]
	require.Equal(t, "00010203-0405-0607-0809-0A0B0C0D0E0F", call[0])
	held, err := base64.StdEncoding.DecodeString(call[1].(string)) //nolint:forcetypeassert // The element is a JSON string.
	require.NoError(t, err)
	require.Len(t, held, 2*(8+16))
}

// Claim returns ErrLocked if the queue's application lock times out. It retries if the lock request
// is chosen as a deadlock victim.
func TestClaim_LockBusy(t *testing.T) {
	responses := claimResponses()
	responses["applock"] = always(lockRefused(lockBusy))
	store, x := openScripted(t, responses)
	claim := storage.ClaimParams{QueueID: 7, Calls: []storage.ClaimCall{{Max: 2, Lease: time.Second, WorkerID: "me"}}}
	_, err := store.Claim(t.Context(), claim)
	require.ErrorIs(t, err, storage.ErrLocked)
	require.Equal(t, []string{declaredPoll, "begin", "applock"}, x.drain())

	victim := firstN(1, func(faketds.Request) bool { return true }, lockRefused(lockVictim))
	x.on("applock", func(r faketds.Request) faketds.Response {
		if a := victim(r); a.Error.Number != 0 {
			return a
		}
		return faketds.Response{}
	})
	res, err := store.Claim(t.Context(), claim)
	require.NoError(t, err)
	require.Len(t, res.Calls[0].Messages, 2)
	require.Equal(t, []string{
		declaredPoll, "begin", "applock",
		"begin", "applock + " + declaredLock, declaredLease + " + " + declaredTaken, "commit",
	}, x.drain())
}

func TestRenew_OnTheWire(t *testing.T) {
	token := storage.Token{0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15}
	store, x := openScripted(t, map[string]func(r faketds.Request) faketds.Response{
		"lease_try_lock": always(rows([]string{"ord", "lease_end"}, []any{int32(0), fakeNow})),
		"renewed": always(rows([]string{"now", "ord", "lease_end", "cancel_requested", "claim_time"},
			[]any{fakeNow, int32(0), fakeNow.Add(time.Minute), true, fakeNow})),
	})
	res, err := store.Renew(t.Context(), storage.RenewParams{Items: []storage.Renewal{
		{Ref: storage.Ref{QueueID: 7, Position: 20}, Token: token, Lease: time.Minute},
	}})
	require.NoError(t, err)
	require.Equal(t, []storage.Renewed{{Status: storage.ItemApplied, LeaseEnd: fakeNow.Add(time.Minute), CancelRequested: true}}, res.Items)
	require.Equal(t, []string{
		"begin", "lease_try_lock: @list nvarchar(max)", "renew: @list nvarchar(max) + renewed: @list nvarchar(max)", "commit",
	}, x.drain(), "the row must be locked before the statement that checks the lease (S13)")
	require.Equal(t, [][]any{{0.0, 7.0, 10.0, "00010203-0405-0607-0809-0A0B0C0D0E0F"}}, list(x.sent("lease_try_lock"), "list"))
}

func TestEnqueue_OnTheWire(t *testing.T) {
	store, x := openScripted(t, map[string]func(r faketds.Request) faketds.Response{
		"enqueue_queues": always(rows([]string{"now", "queue_id", "max_attempts", "default_group"}, []any{fakeNow, int64(7), int32(3), false})),
		// OUTPUT returns ids in no particular order.
		"message_insert": always(rows([]string{"id"}, []any{int64(12)}, []any{int64(10)}, []any{int64(11)})),
	})
	res, err := store.Enqueue(t.Context(), storage.EnqueueParams{Messages: []storage.NewMessage{
		{QueueID: 7, Payload: []byte("one"), ContentType: "text/plain", Priority: 5, Metadata: storage.Metadata{"tracestate": "s"}},
		{QueueID: 7, Payload: []byte{}, Attributes: map[string]string{"ä": "𝄞"}, Delay: time.Second},
		{QueueID: 7, Payload: []byte{0, 0xff}, ExpireTime: fakeNow.Add(time.Hour)},
	}})
	require.NoError(t, err)
	for i, position := range []int64{20, 22, 24} {
		require.Equal(t, storage.Ref{QueueID: 7, Position: position, Created: fakeNow.UnixMicro()}, res.Items[i].Ref)
	}
	require.Equal(t, []string{
		"enqueue_queues: @list nvarchar(max)", "message_insert: @payloads varbinary(max), @list nvarchar(max)",
	}, x.drain(), "a single INSERT needs no explicit transaction")
	insert := x.sent("message_insert")
	require.Equal(t, [][]any{
		{0.0, 7.0, 0.0, -5.0, "2031-02-03T04:05:06.789123", "2031-02-03T04:05:06.789123", nil, nil, 3.0, 1.0, 3.0, 3.0, nil, []any{"text/plain", nil, `{"tracestate":"s"}`, nil}, nil, 0.0, 0.0, false, nil},
		{1.0, 7.0, 1.0, 0.0, "2031-02-03T04:05:07.789123", "2031-02-03T04:05:06.789123", nil, nil, 3.0, 4.0, 0.0, 0.0, nil, []any{"", `{"ä":"𝄞"}`, nil, nil}, nil, 0.0, 0.0, false, nil},
		{2.0, 7.0, 0.0, 0.0, "2031-02-03T04:05:06.789123", "2031-02-03T04:05:06.789123", "2031-02-03T05:05:06.789123", nil, 3.0, 4.0, 2.0, 2.0, nil, []any{"", nil, nil, nil}, nil, 0.0, 0.0, false, nil},
	}, list(insert, "list"))
	payloads, _ := insert.Param("payloads")
	require.Equal(t, faketds.Param{Name: "payloads", Type: "varbinary(5)", Value: []byte("one\x00\xff")}, payloads)
}

// The manual does not say that OPENJSON decodes "" to an empty binary value, so a list holds null
// instead, and message_insert turns that into the empty key.
func TestLists_SendEmptyBytesAsNull(t *testing.T) {
	responses := enqueueResponses()
	responses["lease_try_lock"] = always(rows([]string{"ord", "lease_end"}, []any{int32(0), fakeNow}))
	responses["renewed"] = always(rows([]string{"now", "ord", "lease_end", "cancel_requested", "claim_time"},
		[]any{fakeNow, int32(0), fakeNow.Add(time.Minute), false, fakeNow}))
	store, x := openScripted(t, responses)
	_, err := store.Enqueue(t.Context(), storage.EnqueueParams{Messages: []storage.NewMessage{{QueueID: 7}}})
	require.NoError(t, err)
	require.Nil(t, list(x.sent("message_insert"), "list")[0][12])
	require.Contains(t, x.sent("message_insert").Text, "COALESCE(CAST(j.idempotency_key AS varbinary(255)), 0x)")

	_, err = store.Renew(t.Context(), storage.RenewParams{Items: []storage.Renewal{
		{Ref: storage.Ref{QueueID: 7, Position: 20}, Token: storage.Token{1}, Checkpoint: storage.Checkpoint{HasData: true}},
	}})
	require.NoError(t, err)
	require.Equal(t, []any{nil, 0.0}, list(x.sent("renew_checkpoint"), "list")[0][7:9], "the data and its length")
}

// An autocommit INSERT is handled like a commit. A lost response means an unknown outcome (D8), and
// a deadlock is retried.
func TestEnqueue_AutocommitErrors(t *testing.T) {
	responses := map[string]func(r faketds.Request) faketds.Response{
		"enqueue_queues": always(rows([]string{"now", "queue_id", "max_attempts", "default_group"}, []any{fakeNow, int64(7), int32(3), false})),
	}
	store, x := openScripted(t, responses)
	p := storage.EnqueueParams{Messages: []storage.NewMessage{{QueueID: 7, Payload: []byte("one")}}}
	for name, c := range map[string]struct {
		first faketds.Response
		want  error
		tries int
	}{
		"dropped":              {faketds.Response{Drop: true}, storage.ErrOutcomeUnknown, 1},
		"deadlock":             {failing(errDeadlock, "deadlock"), nil, 2},
		"lock timeout":         {failing(errLockTimeout, "time out"), storage.ErrLocked, 1},
		"read-only":            {failing(errReadOnly, "read-only"), storage.ErrUnavailable, 1},
		"disk full":            {failing(errNoSpace, "filegroup is full"), storage.ErrDiskFull, 1},
		"disk full rolls back": {failing(errNoSpace, "filegroup is full"), storage.ErrUnavailable, 1},
		"log full":             {failing(errLogFull, "log is full"), storage.ErrDiskFull, 1},
		// Rows received before an error are discarded.
		"error after rows": {faketds.Response{
			Sets: []faketds.Set{faketds.Rows([]string{"id"}, []any{int64(10)})}, Error: faketds.Error{Number: errDeadlock, Message: "deadlock"},
		}, nil, 2},
	} {
		t.Run(name, func(t *testing.T) {
			x.drain()
			tries := 0
			x.on("message_insert", func(faketds.Request) faketds.Response {
				if tries++; tries == 1 {
					return c.first
				}
				return rows([]string{"id"}, []any{int64(12)})
			})
			res, err := store.Enqueue(t.Context(), p)
			require.ErrorIs(t, err, c.want)
			if c.want == nil {
				require.NoError(t, err)
				require.Equal(t, storage.Ref{QueueID: 7, Position: 24, Created: fakeNow.UnixMicro()}, res.Items[0].Ref)
			}
			x.drain() // takes the mutex, which makes reading tries safe
			require.Equal(t, c.tries, tries)
		})
	}
}

const declaredList = ": @list nvarchar(max)"

// Enqueue locks ordering keys first, then idempotency keys, then messages. It sends both
// kinds of key as base64-encoded bytes.
func TestEnqueue_WithKeysOnTheWire(t *testing.T) {
	made := false
	store, x := openScripted(t, map[string]func(r faketds.Request) faketds.Response{
		"enqueue_queues": always(rows([]string{"now", "queue_id", "max_attempts", "default_group"}, []any{fakeNow, int64(7), int32(3), false})),
		"key_ids": func(faketds.Request) faketds.Response {
			if !made {
				made = true
				return faketds.Response{}
			}
			return rows([]string{"key_id", "queue_id", "name"}, []any{int64(5), int64(7), []byte("k ")})
		},
		"key_lock":       always(rows([]string{"key_id"}, []any{int64(5)})),
		"enqueue_keys":   always(rows([]string{"key_id", "behind"}, []any{int64(5), false})),
		"message_insert": always(rows([]string{"id"}, []any{int64(10)})),
	})
	res, err := store.Enqueue(t.Context(), storage.EnqueueParams{Messages: []storage.NewMessage{
		{QueueID: 7, Payload: []byte("one"), OrderingKey: "k ", IdempotencyKey: "ä ", ContentHash: [32]byte{1}},
	}})
	require.NoError(t, err)
	require.Equal(t, storage.Ref{QueueID: 7, Position: 21, Created: fakeNow.UnixMicro()}, res.Items[0].Ref)
	require.Equal(t, []string{
		"begin", "key_ids" + declaredList, "key_add" + declaredList, "key_ids" + declaredList, "key_lock" + declaredList,
		"idempotency_try_lock" + declaredList + " + enqueue_queues" + declaredList, "enqueue_keys" + declaredList,
		"message_insert: @payloads varbinary(max), @list nvarchar(max)", "idempotency_add" + declaredList, "commit",
	}, x.drain())
	require.Equal(t, [][]any{{7.0, base64.StdEncoding.EncodeToString([]byte("k "))}}, list(x.sent("key_add"), "list"))
	require.Equal(t, [][]any{{7.0, base64.StdEncoding.EncodeToString([]byte("ä "))}}, list(x.sent("idempotency_try_lock"), "list"))
	row := list(x.sent("message_insert"), "list")[0]
	require.Equal(t, []any{5.0, base64.StdEncoding.EncodeToString([]byte("ä "))}, []any{row[7], row[12]})
}

// If enqueue_keys misses an ordering key's head (its one claimable message), the insert
// violates the unique index message_head. Enqueue must retry and park the new message behind the
// head.
//
// Rules: O1
func TestExchange_EnqueueRetriesSecondHead(t *testing.T) {
	reads := 0
	store, x := openScripted(t, map[string]func(r faketds.Request) faketds.Response{
		"enqueue_queues": always(rows([]string{"now", "queue_id", "max_attempts", "default_group"}, []any{fakeNow, int64(7), int32(3), false})),
		"key_ids":        always(rows([]string{"key_id", "queue_id", "name"}, []any{int64(5), int64(7), []byte("k")})),
		"key_lock":       always(rows([]string{"key_id"}, []any{int64(5)})),
		"enqueue_keys": func(faketds.Request) faketds.Response {
			reads++
			return rows([]string{"key_id", "behind"}, []any{int64(5), reads > 1})
		},
		"message_insert": func(faketds.Request) faketds.Response {
			if reads == 1 {
				return failing(errDuplicateIndex, "Cannot insert duplicate key row with unique index 'message_head'.")
			}
			return rows([]string{"id"}, []any{int64(10)})
		},
	})
	_, err := store.Enqueue(t.Context(), storage.EnqueueParams{Messages: []storage.NewMessage{{QueueID: 7, OrderingKey: "k"}}})
	require.NoError(t, err)
	require.EqualValues(t, 2, list(x.sent("message_insert"), "list")[0][2], "the stage must be parked")
}

func settleResponses() map[string]func(r faketds.Request) faketds.Response {
	return map[string]func(r faketds.Request) faketds.Response{
		"settle_lock": func(r faketds.Request) faketds.Response {
			var out [][]any
			for _, row := range list(r, "list") {
				i, id := int32(row[0].(float64)), int64(row[2].(float64)) //nolint:forcetypeassert // JSON numbers are float64.
				var key any
				if id == 11 {
					key = int64(5)
				}
				out = append(out, []any{i, fakeNow, fakeNow.Add(time.Second), fakeNow, false, false, int32(1), int32(3), key, nil, nil, int32(0), false})
			}
			return rows([]string{"i", "now", "lease_end", "ready_time", "cancel_requested", "expired", "attempt", "max_attempts", "key_id", "group_key", "flow", "waits_for", "replaced"}, out...)
		},
		"message_keys": always(rows([]string{"id", "key_id", "queue_id", "name"}, []any{int64(11), int64(5), int64(7), []byte("k")})),
		"key_lock":     always(rows([]string{"key_id"}, []any{int64(5)})),
		"key_status": always(rows([]string{"key_id", "queue_id", "blocked_by", "blocked", "head", "pending", "parked", "replacing"},
			[]any{int64(5), int64(7), nil, false, nil, false, int64(12), int32(0)})),
		"key_heads": always(rows([]string{"id", "stage", "free", "now", "lease_end", "group_key", "waits_for"},
			[]any{int64(12), int32(2), true, fakeNow, nil, nil, int32(3)})),
	}
}

func TestSettle_OnTheWire(t *testing.T) {
	token := storage.Token{0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15}
	settle := func(position int64, action storage.Action) storage.SettleParams {
		return storage.SettleParams{Items: []storage.Settlement{{
			Ref: storage.Ref{QueueID: 7, Position: position}, Token: token, Action: action, HasDelay: true, Result: []byte{0, 1},
		}}}
	}
	withError := func(action storage.Action) storage.SettleParams {
		p := settle(20, action)
		p.Items[0].Error = "e"
		return p
	}
	store, x := openScripted(t, settleResponses())
	const withNow = ": @now datetime2(6), @list nvarchar(max)"
	const completeBatch = "complete_copy" + withNow + " + message_delete" + declaredList
	for _, c := range []struct {
		name string
		p    storage.SettleParams
		want []string
	}{
		{"complete", settle(20, storage.ActionComplete), []string{
			"begin", "settle_lock" + declaredList, completeBatch, "commit",
		}},
		{"complete, with a key", settle(23, storage.ActionComplete), []string{
			"begin", "message_keys" + declaredList, "key_lock" + declaredList, "settle_lock" + declaredList, completeBatch,
			"key_status" + declaredList, "key_heads" + declaredList, "key_promote" + withNow, "commit",
		}},
		{"complete, with an error", withError(storage.ActionComplete), []string{
			"begin", "settle_lock" + declaredList, "settle_error" + declaredList + " + " + completeBatch, "commit",
		}},
		{"retry", withError(storage.ActionRetry), []string{
			"begin", "settle_lock" + declaredList, "settle_requeue" + withNow + " + settle_history" + withNow, "commit",
		}},
		{"dead-letter", withError(storage.ActionDeadLetter), []string{
			"begin", "settle_lock" + declaredList, "settle_dead" + withNow + " + settle_history" + withNow + " + message_delete" + declaredList, "commit",
		}},
	} {
		t.Run(c.name, func(t *testing.T) {
			x.drain()
			res, err := store.Settle(t.Context(), c.p)
			require.NoError(t, err)
			require.Equal(t, storage.ItemApplied, res.Items[0].Status)
			require.Equal(t, fakeNow, res.Items[0].SettleTime)
			require.Equal(t, c.want, x.drain())
		})
	}
	now, _ := x.sent("complete_copy").Param("now")
	require.Equal(t, "datetime2(7)", now.Type)
	require.Equal(t, "00010203-0405-0607-0809-0A0B0C0D0E0F", list(x.sent("complete_copy"), "list")[0][2])
	require.Equal(t, "0001", list(x.sent("complete_copy"), "list")[0][3])

	// If the write changes no row because the claim is no longer valid, the store rolls back and
	// retries the transaction (S2, S13).
	x.drain()
	tries := 0
	x.on("complete_copy", func(faketds.Request) faketds.Response {
		tries++
		return rows([]string{"changed"}, []any{int32(tries / 2)})
	})
	_, err := store.Settle(t.Context(), settle(20, storage.ActionComplete))
	require.NoError(t, err)
	require.Equal(t, []string{
		"begin", "settle_lock" + declaredList, completeBatch, "rollback",
		"begin", "settle_lock" + declaredList, completeBatch, "commit",
	}, x.drain())
}

// Rules: C15
func TestExchange_UnclaimOnTheWire(t *testing.T) {
	token := storage.Token{15: 1}
	store, x := openScripted(t, map[string]func(r faketds.Request) faketds.Response{
		"now": always(rows([]string{"now"}, []any{fakeNow})),
		"unclaim_lock": always(rows([]string{"ord", "lease_end", "key_id", "group_key", "flow", "waits_for", "replaced"},
			[]any{int32(0), fakeNow, nil, nil, nil, int32(0), false})),
	})
	res, err := store.Unclaim(t.Context(), storage.UnclaimParams{
		QueueID: 7, ClaimID: storage.ClaimID{1}, Claims: []storage.HeldClaim{{Ref: storage.Ref{QueueID: 7, Position: 20}, Token: token}},
	})
	require.NoError(t, err)
	require.Equal(t, 1, res.Unclaimed)
	require.Equal(t, []string{
		"begin", "now + claim_call_lock: @list nvarchar(max), @queue_id bigint + unclaim_lock" + declaredList,
		"unclaim" + declaredList + " + claim_call_drop: @list nvarchar(max), @queue_id bigint", "commit",
	}, x.drain())
	require.Equal(t, [][]any{{"01000000-0000-0000-0000-000000000000"}}, list(x.sent("claim_call_drop"), "list"))
}

// Rules: C20
func TestExchange_RefundOnTheWire(t *testing.T) {
	claimed, ref := fakeNow.UnixMicro(), storage.Ref{QueueID: 7, Position: 20}
	history := fmt.Sprintf(`[[1,2,5,6,"a","failed"],[2,1,%d,7,"b",""]]`, claimed)
	store, x := openScripted(t, map[string]func(r faketds.Request) faketds.Response{
		"now":          always(rows([]string{"now"}, []any{fakeNow})),
		"history_dead": always(rows([]string{"ord", "attempt_history"}, []any{int32(0), history})),
	})
	_, err := store.Unclaim(t.Context(), storage.UnclaimParams{
		QueueID: 7, Claims: []storage.HeldClaim{{Ref: ref, Token: storage.Token{1}}}, ClaimTimes: map[storage.Ref]time.Time{ref: fakeNow},
	})
	require.NoError(t, err)
	require.Equal(t, []string{
		"begin", "now + unclaim_lock" + declaredList, "history_live" + declaredList + " + history_dead" + declaredList,
		"refund_dead: @history nvarchar(max), @id bigint", "commit",
	}, x.drain())
	require.Equal(t, "[[1 2 5 6 a failed]]", fmt.Sprint(list(x.sent("refund_dead"), "history")))
}

// The lock timeout is shorter than the interval of SQL Server's deadlock monitor, so a deadlock can
// end as a timeout. The store rolls back and leaves the retry to its caller, as documented.
func TestExchange_DeadlockMayEndAsLockTimeout(t *testing.T) {
	responses := claimResponses()
	responses["claim_lease"] = always(failing(errLockTimeout, "Lock request time out period exceeded."))
	store, x := openScripted(t, responses)
	_, err := store.Claim(t.Context(), storage.ClaimParams{QueueID: 7, Calls: []storage.ClaimCall{{Max: 2, Lease: time.Second, WorkerID: "me"}}})
	require.ErrorIs(t, err, storage.ErrLocked)
	require.Equal(t, []string{declaredPoll, "begin", "applock + " + declaredLock, declaredLease}, x.drain())
	page, err := os.ReadFile("../../docs/reference/sqlserver.md")
	require.NoError(t, err)
	require.Regexp(t, `(?s)deadlock.*lock timeout`, string(page))
}
