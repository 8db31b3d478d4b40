package mssql_test

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"os"
	"os/exec"
	"os/signal"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	mssqldb "github.com/microsoft/go-mssqldb"

	"github.com/queuebox/queuebox/internal/wireid"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/sqlfile"
	"github.com/queuebox/queuebox/storage/mssql"
	"github.com/queuebox/queuebox/test/testutil/testdb"
)

// TestPreflight is "make smoke-sqlserver". It looks for the faults that would
// make most other tests fail, and prints a report for a bug.
func TestPreflight(t *testing.T) {
	p := &preflight{admin: testdb.MSSQLServer(t), batches: batchesToCompile(t, mssql.DeclaredTypes(t))}
	commit, _ := exec.CommandContext(t.Context(), "git", "describe", "--tags", "--always", "--dirty").Output()
	// After Ctrl-C, the remaining checks fail at once, and the preflight removes what it created.
	ctx, stop := signal.NotifyContext(t.Context(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	// This leaves time to clean up before the default timeout of "go test".
	ctx, cancel := context.WithTimeout(ctx, 7*time.Minute)
	defer cancel()
	fmt.Printf("\nQueueBox %s (%s, %s/%s)\n%s\n", strings.TrimSpace(string(commit)), runtime.Version(), runtime.GOOS, runtime.GOARCH, p.run(ctx))
	if p.failed {
		t.Error("the preflight failed; attach the report above to a bug report")
	}
}

// preflight examines a server. It works in a temporary schema if the URL names a database, and
// otherwise in a temporary database.
type preflight struct {
	admin   *url.URL
	batches map[string]string // the statements to compile, by name

	existing bool // whether the URL names a database
	schema   sqlfile.Schema
	logins   logins
	report   strings.Builder
	failed   bool
	skipped  int
}

// step records the result of a step and returns whether it succeeded.
func (p *preflight) step(name string, problems ...error) bool {
	problems = slices.DeleteFunc(problems, func(err error) bool { return err == nil })
	if len(problems) == 0 {
		fmt.Fprintf(&p.report, "ok    %s\n", name)
		return true
	}
	p.failed = true
	fmt.Fprintf(&p.report, "FAIL  %s\n", name)
	for _, err := range problems {
		fmt.Fprintf(&p.report, "        %.400s\n", strings.Join(strings.Fields(p.describe(err)), " "))
	}
	return false
}

// skip records a check that did not run.
func (p *preflight) skip(name, reason string) {
	p.skipped++
	fmt.Fprintf(&p.report, "skip  %s\n        not run: %.400s\n", name, p.describe(plainError(reason)))
}

// plainError is a problem that the report shows in its own words.
type plainError string

func (e plainError) Error() string { return string(e) }

// namedError is the failure of one statement or assumption.
type namedError struct {
	name string
	err  error
}

func (e namedError) Error() string { return e.name + ": " + e.err.Error() }

// describe formats err without the URL's host, login and password. Unlike the store, it shows every
// error of a response in full, because the database holds only the preflight's own data.
func (p *preflight) describe(err error) string {
	if e, ok := errors.AsType[namedError](err); ok {
		return e.name + ": " + p.describe(e.err)
	}
	text := err.Error()
	_, plain := errors.AsType[plainError](err)
	if e, ok := errors.AsType[mssqldb.Error](err); ok {
		text = ""
		for _, one := range e.All {
			text += fmt.Sprintf("error %d, %s: %s ", one.Number, strings.TrimSpace(fmt.Sprint(one.ProcName, " line ", one.LineNo)), one.Message)
		}
		text = cmp.Or(text, e.Message)
	} else if !plain && storage.Advice(err) == "" { // an error with advice is already redacted
		text = mssql.Redact(err).Error()
	}
	password, _ := p.admin.User.Password()
	for _, secret := range []string{password, p.logins.password} {
		if secret != "" {
			text = strings.ReplaceAll(text, secret, "***")
		}
	}
	for _, name := range []string{p.admin.User.Username(), p.admin.Hostname()} {
		if name != "" {
			text = regexp.MustCompile(`(?i)\b`+regexp.QuoteMeta(name)+`\b`).ReplaceAllString(text, "***")
		}
	}
	return text
}

// run performs every step that the earlier ones allow, and returns the report.
func (p *preflight) run(ctx context.Context) string {
	query := url.Values{}
	for name, values := range p.admin.Query() {
		query[strings.ToLower(name)] = values
	}
	p.existing = query.Has("database")
	p.schema = sqlfile.DefaultSchema // which the documented grants name
	if p.existing {
		p.schema = sqlfile.Schema(cmp.Or(query.Get("schema"), smokeSchema))
		query.Set("schema", string(p.schema))
	} else {
		query.Del("schema")
	}
	source := *p.admin
	source.RawQuery = query.Encode()
	if p.existing {
		p.examine(ctx, source.String())
	} else if database, drop, err := testdb.CreateMSSQL(&source); p.step("create a database", err) {
		p.logins, _ = newLogins(database) // CreateMSSQL built the URL
		p.examine(ctx, database)
		p.step("drop the logins and the database", p.logins.drop(), drop())
	}
	return p.report.String() + p.verdict()
}

func (p *preflight) verdict() string {
	switch {
	case p.failed:
		return "The preflight failed.\n"
	case p.skipped > 0:
		return fmt.Sprintf("The checks that ran passed. Not run: %d.\n", p.skipped)
	}
	return "The preflight passed.\n"
}

func (p *preflight) examine(ctx context.Context, database string) {
	db, err := mssql.OpenPool(database) // it also validates the schema's name
	if err != nil {
		p.step("parse the URL", plainError(err.Error()))
		return
	}
	defer func() { _ = db.Close() }()
	db.SetMaxIdleConns(0) // so that no session setting outlives its step
	version, err := describeServer(ctx, db)
	p.step("identify the server"+version, err)
	if p.existing {
		p.inSchema(ctx, db, database)
	} else {
		p.withLogins(ctx, db, database)
	}
}

func migrate(ctx context.Context, database string) error {
	_, _, err := mssql.Migrate(ctx, mssql.Config{URL: database})
	return err
}

// withLogins examines a temporary database with the documented restricted logins. If those fail,
// it continues as the administrator to find the other faults.
func (p *preflight) withLogins(ctx context.Context, db *sql.DB, database string) {
	restricted := p.step("create the documented logins", p.logins.create()) &&
		p.step("migrate as migrator", migrate(ctx, p.logins.url("migrator")))
	if !restricted && !p.step("migrate as the administrator", migrate(ctx, database)) {
		return
	}
	if restricted && p.step("grant the documented privileges", p.logins.grant()) {
		p.check(ctx, db, p.logins.url("server"), p.logins.url("worker"))
	} else {
		p.check(ctx, db, database, database)
	}
}

// check examines the migrated schema. The store connects to server, and client transactions to
// worker.
func (p *preflight) check(ctx context.Context, db *sql.DB, server, worker string) {
	p.compile(ctx, db)
	p.doctor(ctx, server)
	works := p.step("reject a stalled worker", stalledWorkerOn(ctx, server, worker))
	p.step(fmt.Sprintf("check %d assumptions", len(assumptions)), checkAssumptions(ctx, db, p.schema)...)
	// This step is last because its messages would take the ids that the assumptions use.
	if works {
		p.step("run every statement", p.exercise(ctx, server, worker)...)
	} else {
		p.skip("run every statement", "a simpler case has failed")
	}
}

func (p *preflight) compile(ctx context.Context, db *sql.DB) {
	var problems []error
	compiled := 0
	for _, name := range slices.Sorted(maps.Keys(p.batches)) {
		if p.existing && strings.Contains(p.batches[name], "sys.dm_") {
			p.skip("compile "+name, "it reads a server-level view")
			continue
		}
		compiled++
		plan, err := showPlan(ctx, db, p.schema.Rewrite(p.batches[name]))
		if err != nil {
			problems = append(problems, namedError{name, err})
		} else if slow := checkComputedSeek(p.batches[name], plan); slow != nil {
			fmt.Fprintf(&p.report, "warn  %s: %v\n", name, slow)
		}
	}
	p.step(fmt.Sprintf("compile %d statements", compiled), problems...)
}

// describeServer returns indented lines with the server's version and the database's settings.
func describeServer(ctx context.Context, db *sql.DB) (string, error) {
	var version, settings string
	err := db.QueryRowContext(ctx, `SELECT @@VERSION AS version, CONCAT(d.collation_name, N', compatibility level ', d.compatibility_level,
			N', READ_COMMITTED_SNAPSHOT ', d.is_read_committed_snapshot_on, N', ALLOW_SNAPSHOT_ISOLATION ', d.snapshot_isolation_state,
			N', OPTIMIZED_LOCKING ', COALESCE(CAST(DATABASEPROPERTYEX(DB_NAME(), 'IsOptimizedLockingOn') AS int), 0)) AS settings
		FROM sys.databases AS d WHERE d.name = DB_NAME()`).Scan(&version, &settings)
	var text strings.Builder
	for line := range strings.Lines(version + "\n" + settings) {
		if line = strings.TrimSpace(line); line != "" && !strings.HasPrefix(line, "Copyright") {
			text.WriteString("\n        " + line)
		}
	}
	return text.String(), err
}

func (p *preflight) doctor(ctx context.Context, database string) {
	findings, err := mssql.Diagnose(ctx, mssql.Config{URL: database})
	problems := []error{err}
	for _, f := range findings {
		if f.Severity == storage.SeverityFault {
			problems = append(problems, namedError{f.Check, plainError(f.Problem)})
		}
	}
	p.step("run doctor", problems...)
	for _, f := range findings {
		if f.Severity == storage.SeveritySkipped {
			p.skip("doctor's check "+f.Check, f.Problem)
		}
	}
}

func stalledWorkerOn(ctx context.Context, server, worker string) error {
	store, err := mssql.Open(ctx, mssql.Config{URL: server})
	if err != nil {
		return err
	}
	defer func() { _ = store.Close() }()
	db, err := mssql.OpenPool(worker)
	if err != nil {
		return err
	}
	defer func() { _ = db.Close() }()
	return stalledWorker(ctx, store, db)
}

// stalledWorker runs case 1 of the contract. Worker A outlives its lease and worker B claims the
// message. Neither the store nor a client transaction on db may then accept A's token.
func stalledWorker(ctx context.Context, store storage.Store, db *sql.DB) error {
	q, err := store.CreateQueue(ctx, "preflight", storage.QueueSettings{
		DefaultLease: time.Hour, MinLease: time.Millisecond, MaxLease: time.Hour, Ordering: storage.OrderingSkipDead, CompletedRetention: time.Hour,
	}, 0)
	if err != nil {
		return namedError{"create a queue", err}
	}
	if _, err := store.Enqueue(ctx, storage.EnqueueParams{Messages: []storage.NewMessage{{QueueID: q.ID, Payload: []byte("x")}}}); err != nil {
		return namedError{"enqueue", err}
	}
	a, err := awaitClaim(ctx, store, q.ID, 100*time.Millisecond)
	if err != nil {
		return namedError{"A claims", err}
	}
	b, err := awaitClaim(ctx, store, q.ID, time.Hour)
	if err != nil {
		return namedError{"B claims", err}
	}
	ref := a.Message.Ref
	if b.Message.Ref != ref || b.Token == a.Token || b.Message.ClaimTime.Before(a.Message.LeaseEnd) {
		return unexpected("B claims", nil, "want A's message with a new token, after A's lease has ended")
	}
	renewed, err := store.Renew(ctx, storage.RenewParams{Items: []storage.Renewal{{Ref: ref, Token: a.Token, Lease: time.Hour}}})
	if err != nil || renewed.Items[0].Status != storage.ItemLost {
		return unexpected("A renews", err, "the claim is not reported as lost")
	}
	settled, err := store.Settle(ctx, storage.SettleParams{Items: []storage.Settlement{{Ref: ref, Token: a.Token, Action: storage.ActionComplete}}})
	if err != nil || settled.Items[0].Status != storage.ItemLost {
		return unexpected("A completes", err, "the claim is not reported as lost")
	}
	if done, err := completeInTransaction(ctx, store, db, q.Name, a); err != nil || done {
		return unexpected("A completes in a transaction", err, "accepted")
	}
	if done, err := completeInTransaction(ctx, store, db, q.Name, b); err != nil || !done {
		return unexpected("B completes in a transaction", err, "refused")
	}
	if finished, err := store.ApplyMarks(ctx, storage.ApplyMarksParams{Limit: 10}); err != nil || len(finished.Finished) != 1 {
		return unexpected("apply B's completion", err, "not found")
	}
	if m, err := store.GetMessage(ctx, ref, true); err != nil || m.State != storage.StateCompleted || m.Attempt != 2 {
		return unexpected("read the message", err, "it is not completed at attempt 2")
	}
	return nil
}

// unexpected describes an action that failed with err or, if err is nil, had the wrong result.
func unexpected(action string, err error, result string) error {
	if err == nil {
		err = errors.New(result)
	}
	return namedError{action, err}
}

func awaitClaim(ctx context.Context, store storage.Store, queueID int64, lease time.Duration) (storage.Claimed, error) {
	for began := time.Now(); time.Since(began) < 30*time.Second; time.Sleep(20 * time.Millisecond) {
		res, err := store.Claim(ctx, storage.ClaimParams{QueueID: queueID, Calls: []storage.ClaimCall{{Max: 1, Lease: lease}}})
		if err != nil {
			return storage.Claimed{}, err
		}
		if got := res.Calls[0].Messages; len(got) > 0 {
			return got[0], nil
		}
	}
	return storage.Claimed{}, errors.New("no message arrived in 30 s")
}

// completeInTransaction reports whether a client transaction completed the claim.
func completeInTransaction(ctx context.Context, store storage.Store, db *sql.DB, queue string, c storage.Claimed) (bool, error) {
	texts, err := store.TransactionSQL(queue)
	if err != nil {
		return false, err
	}
	tx, err := db.BeginTx(ctx, nil)
	if err != nil {
		return false, err
	}
	defer func() { _ = tx.Rollback() }()
	var outcome []map[string]string
	for _, s := range texts.Statements {
		if s.Name != storage.TransactionComplete {
			continue
		}
		rows, err := tx.QueryContext(ctx, s.SQL, wireid.Message(c.Message.Ref), wireid.Token(c.Token), nil)
		if err != nil {
			return false, err
		}
		if outcome, err = collect(rows); err != nil {
			return false, err
		}
	}
	return len(outcome) > 0, tx.Commit()
}
