package enginetest

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/queuebox/queuebox/internal/wireid"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/sqlengine"
)

// Database is a migrated database for [Exercise].
type Database struct {
	// Engine returns an engine whose clock is ahead of the database's by the given number of seconds.
	Engine func(seconds int) *sqlengine.Engine
	// Server is the pool of the stores, and Client that of client transactions.
	Server, Client *sql.DB
	// Enqueue returns a call of the routine enqueue with the given optional arguments.
	Enqueue func(queue string, options map[string]any) (text string, args []any)
}

// Failure is the first problem of one scene of [Exercise].
type Failure struct {
	// Statement is the last statement that the scene prepared before the problem.
	Scene, Statement string
	Err              error
}

// laterSeconds is longer than every lease, delay and retention period in the scenes.
const laterSeconds = 8 * 24 * 60 * 60

// Exercise calls a store and the SQL interface so that every statement runs. It returns the names of
// the statements that ran. It checks only the results that later calls depend on, and leaves its rows
// behind.
func Exercise(ctx context.Context, d Database) (ran map[string]bool, failures []Failure) {
	x := &exercise{db: d, ran: map[string]bool{}, hooks: map[string]func(){}}
	x.now = x.open(0)
	x.later = x.open(laterSeconds)
	if x.err != nil {
		return nil, []Failure{{Scene: "open", Err: x.err}}
	}
	for _, s := range scenes() {
		x.err = nil
		s.run(x, ctx, x.createQueue(ctx, s.name))
		if x.err != nil {
			failures = append(failures, Failure{Scene: s.name, Statement: x.failedAt, Err: x.err})
		}
	}
	return x.ran, failures
}

// exercise is the state of [Exercise]. After a problem, its methods return zero values, so that a
// scene needs no checks to reach its end.
type exercise struct {
	db Database
	// now and later use the same tables. The clock of later is ahead by laterSeconds.
	now, later storage.Store
	err        error
	failedAt   string

	mu    sync.Mutex
	ran   map[string]bool
	last  string
	hooks map[string]func()
}

// open returns a store that reports its statements to x.
func (x *exercise) open(seconds int) storage.Store {
	e := x.db.Engine(seconds)
	texts, err := e.Render()
	x.check(err)
	names := map[string][]string{}
	for name, text := range texts {
		names[text] = append(names[text], name)
	}
	compile := e.Compile
	e.Compile = func(text string) (string, func([]sqlengine.Arg) []any, error) {
		compiled, bind, err := compile(text)
		return compiled, func(args []sqlengine.Arg) []any {
			for _, name := range names[text] {
				x.record(name)
			}
			return bind(args)
		}, err
	}
	insert := e.Insert
	e.Insert = func(ctx context.Context, q sqlengine.Querier, st sqlengine.Statement, rows []sqlengine.MessageRow) ([]int64, error) {
		x.record("message_insert")
		return insert(ctx, q, st, rows)
	}
	s, err := sqlengine.New(x.db.Server, e, sqlengine.Options{}, storage.Config{}.Log())
	x.check(err)
	return s
}

func (x *exercise) record(statement string) {
	x.mu.Lock()
	x.ran[statement] = true
	x.last = statement
	hook := x.hooks[statement]
	delete(x.hooks, statement)
	x.mu.Unlock()
	if hook != nil {
		hook()
	}
}

// before calls hook once, just before the statement next runs.
func (x *exercise) before(statement string, hook func()) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.hooks[statement] = hook
}

// check records err if it is the scene's first problem, and reports whether it is nil.
func (x *exercise) check(err error) bool {
	x.mu.Lock()
	defer x.mu.Unlock()
	if err != nil && x.err == nil {
		x.err = err
		x.failedAt = x.last
	}
	return err == nil
}

// do checks the error of a call whose result is not needed.
func (x *exercise) do(_ any, err error) { x.check(err) }

func (x *exercise) expect(what string, got, want any) {
	if got != want {
		x.check(fmt.Errorf("%s: got %v, want %v", what, got, want))
	}
}

func (x *exercise) createQueue(ctx context.Context, name string) storage.Queue {
	q, err := x.now.CreateQueue(ctx, name, storage.QueueSettings{
		DefaultLease: time.Hour, MinLease: time.Second, MaxLease: time.Hour, MaxAttempts: 5,
		Retry:    storage.RetryPolicy{Min: time.Minute, Max: time.Hour, Multiplier: 2},
		Ordering: storage.OrderingBlockOnDead, CompletedRetention: time.Hour, DeadRetention: time.Hour,
	}, 1000)
	x.check(err)
	return q
}

// update stores the settings of q.
func (x *exercise) update(ctx context.Context, q storage.Queue) {
	x.do(x.now.UpdateQueue(ctx, q.Name, q.QueueSettings, 0))
}

// prepared completes m as the server would.
func prepared(q storage.Queue, m storage.NewMessage) storage.NewMessage {
	m.QueueID = q.ID
	m.Payload = []byte("\x00\xff payload")
	m.ContentHash = storage.ContentHash(&m)
	return m
}

func (x *exercise) enqueue(ctx context.Context, q storage.Queue, messages ...storage.NewMessage) []storage.Ref {
	for i, m := range messages {
		messages[i] = prepared(q, m)
	}
	res, err := x.now.Enqueue(ctx, storage.EnqueueParams{Messages: messages})
	x.check(err)
	refs := make([]storage.Ref, len(messages))
	for i, item := range res.Items {
		refs[i] = item.Ref
	}
	return refs
}

func plain(n int) []storage.NewMessage { return make([]storage.NewMessage, n) }

// claim claims exactly n messages.
func (x *exercise) claim(ctx context.Context, s storage.Store, q storage.Queue, n int) []storage.Claimed {
	return x.claimAs(ctx, s, q, storage.ClaimCall{Max: n})
}

func (x *exercise) claimAs(ctx context.Context, s storage.Store, q storage.Queue, call storage.ClaimCall) []storage.Claimed {
	call.Lease = time.Hour
	call.WorkerID = "worker \U0001d11e"
	claims := make([]storage.Claimed, call.Max)
	res, err := s.Claim(ctx, storage.ClaimParams{QueueID: q.ID, Calls: []storage.ClaimCall{call}})
	if x.check(err) {
		x.expect("claimed messages", copy(claims, res.Calls[0].Messages), call.Max)
	}
	return claims
}

// claimAny claims a message if one is ready.
func (x *exercise) claimAny(ctx context.Context, s storage.Store, q storage.Queue) {
	x.do(s.Claim(ctx, storage.ClaimParams{QueueID: q.ID, Calls: []storage.ClaimCall{{Max: 1, Lease: time.Hour}}}))
}

func (x *exercise) settleAs(ctx context.Context, c storage.Claimed, s storage.Settlement, want storage.ItemStatus) {
	s.Ref = c.Message.Ref
	s.Token = c.Token
	res, err := x.now.Settle(ctx, storage.SettleParams{Items: []storage.Settlement{s}})
	if x.check(err) {
		x.expect("status of a settlement", res.Items[0].Status, want)
	}
}

func (x *exercise) settle(ctx context.Context, c storage.Claimed, action storage.Action) {
	x.settleAs(ctx, c, storage.Settlement{Action: action, Error: "\"\u00fc\"\n", ReasonCode: "code"}, storage.ItemApplied)
}

func (x *exercise) renew(ctx context.Context, c storage.Claimed, saved storage.Checkpoint, want storage.ItemStatus) {
	item := storage.Renewal{Ref: c.Message.Ref, Token: c.Token, Lease: time.Hour, MaxLease: time.Hour, Checkpoint: saved}
	res, err := x.now.Renew(ctx, storage.RenewParams{Items: []storage.Renewal{item}})
	if x.check(err) {
		x.expect("status of a renewal", res.Items[0].Status, want)
	}
}

// unclaim undoes a claim.
func (x *exercise) unclaim(ctx context.Context, c storage.Claimed, id storage.ClaimID) {
	ref := c.Message.Ref
	x.do(x.now.Unclaim(ctx, storage.UnclaimParams{
		QueueID: ref.QueueID, ClaimID: id, Claims: []storage.HeldClaim{{Ref: ref, Token: c.Token}},
		ClaimTimes: map[storage.Ref]time.Time{ref: c.Message.ClaimTime},
	}))
}

// list returns the first messages that are in one of the states.
func (x *exercise) list(ctx context.Context, q storage.Queue, states ...storage.State) []storage.Message {
	res, err := x.now.ListMessages(ctx, storage.ListMessagesParams{QueueID: q.ID, States: states, OldestFirst: true, Limit: 100, Payload: true})
	x.check(err)
	return res.Messages
}

func (x *exercise) redrive(ctx context.Context, q storage.Queue) {
	x.do(x.now.Redrive(ctx, storage.RedriveParams{QueueID: q.ID, Messages: x.list(ctx, q, storage.StateDead)}))
}

func (x *exercise) sweepKeys(ctx context.Context, s storage.Store) {
	x.do(s.SweepKeys(ctx, storage.SweepKeysParams{Limit: 100}))
}

// enqueueSQL commits a call of the routine enqueue.
func (x *exercise) enqueueSQL(ctx context.Context, queue string, options map[string]any) {
	text, args := x.db.Enqueue(queue, options)
	x.record("enqueue")
	x.do(x.db.Client.ExecContext(ctx, text, args...))
}

// ingest ingests up to limit rows. It refuses them all if refusal is set.
func (x *exercise) ingest(ctx context.Context, limit int, refusal string) {
	x.do(x.now.Ingest(ctx, storage.IngestParams{
		Rows: storage.IncomingFilter{Limit: limit}, MaxPayloadBytes: 1 << 20,
		Validate: func(storage.Incoming) string { return refusal },
	}))
}

// begin runs a statement of GetTransactionSql for c in a new transaction, and returns the function
// that ends the transaction.
func (x *exercise) begin(ctx context.Context, q storage.Queue, name string, c storage.Claimed) (end func(commit bool)) {
	texts, err := x.now.TransactionSQL(q.Name)
	if !x.check(err) {
		return func(bool) {}
	}
	tx, err := x.db.Client.BeginTx(ctx, nil)
	if !x.check(err) {
		return func(bool) {}
	}

	s := texts.Statements[slices.IndexFunc(texts.Statements, func(s storage.TransactionStatement) bool { return s.Name == name })]
	args := make([]any, len(s.Parameters))
	if name == storage.TransactionEnqueue {
		args[0] = []byte("payload")
	} else {
		args[0] = wireid.Message(c.Message.Ref)
		args[1] = wireid.Token(c.Token)
	}

	x.record("client/" + name)
	if name == storage.TransactionOutcome {
		// A settlement that matches no claim is no error, but it leaves no outcome.
		x.check(requireRow(ctx, tx, s.SQL, args))
	} else {
		x.do(tx.ExecContext(ctx, s.SQL, args...))
	}

	return func(commit bool) {
		finish := tx.Rollback
		if commit {
			finish = tx.Commit
		}
		if err := finish(); !errors.Is(err, sql.ErrTxDone) {
			x.check(err)
		}
	}
}

// requireRow fails unless the query returns a row.
func requireRow(ctx context.Context, tx *sql.Tx, query string, args []any) error {
	rows, err := tx.QueryContext(ctx, query, args...)
	if err != nil {
		return err
	}
	defer func() { _ = rows.Close() }()
	if rows.Next() {
		return nil
	}
	return cmp.Or(rows.Err(), sql.ErrNoRows)
}
