package clienttx

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"math"
	"regexp"
	"strings"
	"time"

	queuebox "github.com/queuebox/queuebox/client/go"
	"github.com/queuebox/queuebox/client/go/internal/decision"
	"github.com/queuebox/queuebox/client/go/internal/errtext"
)

// The dialects have the names that the server reports for its engines.
const (
	Postgres  = "postgres"
	MySQL     = "mysql"
	SQLServer = "mssql"
	SQLite    = "sqlite"
)

// The actions that settle a claim.
const (
	actionComplete   = "complete"
	actionRetry      = "retry"
	actionDeadLetter = "dead_letter"
)

// Schema says where the SQL interface (docs/reference/sql.md) is installed. Its methods build the
// calls of that interface.
type Schema struct {
	Dialect string
	// Name is a schema, or a database on MySQL. It is empty for the default.
	Name string
}

// Statement is SQL text with its arguments.
type Statement struct {
	SQL  string
	Args []any
}

// identifier matches the names that need no escaping inside any dialect's quotes.
var identifier = regexp.MustCompile(`^[A-Za-z0-9_-]{0,128}$`)

func (s Schema) check(op string) error {
	switch {
	case s.Dialect != Postgres && s.Dialect != MySQL && s.Dialect != SQLServer && s.Dialect != SQLite:
		return InvalidArgument(op, "dialect", fmt.Sprintf("is %q; use a constant such as sqltx.Postgres", s.Dialect))
	case !identifier.MatchString(s.Name):
		return InvalidArgument(op, "schema", fmt.Sprintf("is %q; use at most 128 letters, digits, underscores and hyphens", s.Name))
	case s.Dialect == SQLite && s.Name != "":
		return InvalidArgument(op, "schema", "cannot be set on SQLite")
	}
	return nil
}

// call returns the start of a statement that calls a routine.
func (s Schema) call(routine string) string {
	switch {
	case s.Dialect == Postgres:
		return `SELECT * FROM "` + cmp.Or(s.Name, "queuebox") + `".` + routine
	case s.Dialect == SQLServer:
		return "EXEC [" + cmp.Or(s.Name, "queuebox") + "]." + routine
	case s.Name != "":
		return "CALL `" + s.Name + "`.queuebox_" + routine
	default:
		return "CALL queuebox_" + routine
	}
}

// Executor runs statements, all or none if they commit on their own, and discards their results.
type Executor func(ctx context.Context, statements []Statement) error

// Outbox implements [queuebox.Tx] with the SQL interface.
type Outbox struct {
	Schema  Schema
	Execute Executor
}

// Insert implements [queuebox.Tx].
func (o Outbox) Insert(ctx context.Context, queue string, ms []queuebox.NewMessage) error {
	if err := o.Schema.check("enqueue"); err != nil {
		return err
	}
	statements := make([]Statement, len(ms))
	for i := range ms {
		statements[i] = o.Schema.enqueue(queue, &ms[i])
	}
	return o.Schema.translate("enqueue", o.Execute(ctx, statements))
}

func (s Schema) enqueue(queue string, m *queuebox.NewMessage) Statement {
	payload := m.Payload
	if payload == nil {
		payload = []byte{} // drivers send a nil slice as NULL
	}

	if s.Dialect == MySQL {
		return Statement{s.call("enqueue") + "(?, ?, ?, @queuebox_reference)", []any{queue, payload, s.mysqlOptions(m)}}
	}

	args := []any{
		queue, payload, m.ContentType, jsonObject(m.Attributes), jsonObject(m.Metadata), m.IdempotencyKey, m.OrderingKey,
		int64(m.Priority), milliseconds(m.Delay), s.instant(m.AvailableTime), orNull(m.MaxAttempts), s.instant(m.ExpireTime),
		m.GroupKey,
	}
	if s.Dialect == Postgres {
		return Statement{s.call("enqueue") + `(queue => $1::text, payload => $2::bytea, content_type => $3::text,
			attributes => $4::text::jsonb, metadata => $5::text::jsonb, idempotency_key => $6::text, ordering_key => $7::text,
			priority => $8::bigint, delay_ms => $9::bigint, available_time => $10::timestamptz, max_attempts => $11::bigint,
			expire_time => $12::timestamptz, group_key => $13::text, options => $14::text::jsonb)`, append(args, postgresOptions(m))}
	}

	f := flowOf(m)
	args = append(args, f.BatchKey, f.BatchQueue, f.AfterBatch, f.RequireSuccess, f.ReplacePending, f.MaxDelay, f.GroupInherited, f.BatchInherited)
	if s.Dialect == SQLServer {
		return Statement{s.call("enqueue") + ` @queue = @p1, @payload = @p2, @content_type = @p3, @attributes = @p4,
			@metadata = @p5, @idempotency_key = @p6, @ordering_key = @p7, @priority = @p8, @delay_ms = @p9,
			@available_time = @p10, @max_attempts = @p11, @expire_time = @p12, @group_key = @p13, @batch_key = @p14,
			@batch_queue = @p15, @after_batch = @p16, @require_success = @p17, @replace_pending = @p18, @max_delay_ms = @p19,
			@group_inherited = @p20, @batch_inherited = @p21`, args}
	}
	return Statement{`INSERT INTO incoming (queue, payload, content_type, attributes, metadata, idempotency_key, ordering_key,
		priority, delay_ms, available_time, max_attempts, expire_time, group_key, batch_key, batch_queue, after_batch,
		require_success, replace_pending, max_delay_ms, group_inherited, batch_inherited)
		VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?)`, args}
}

// flowOptions holds the options that both PostgreSQL and MySQL take as JSON.
type flowOptions struct {
	BatchKey       string `json:"batch_key,omitempty"`
	BatchQueue     string `json:"batch_queue,omitempty"`
	AfterBatch     string `json:"after_batch,omitempty"`
	RequireSuccess bool   `json:"require_success,omitempty"`
	ReplacePending bool   `json:"replace_pending,omitempty"`
	MaxDelay       any    `json:"max_delay_ms,omitempty"`
	GroupInherited bool   `json:"group_inherited,omitempty"`
	BatchInherited bool   `json:"batch_inherited,omitempty"`
}

func flowOf(m *queuebox.NewMessage) flowOptions {
	group, batch := m.Inherited()
	return flowOptions{m.BatchKey, m.BatchQueue, m.AfterBatch, m.RequireSuccess, m.ReplacePending, milliseconds(m.MaxDelay), group, batch}
}

func postgresOptions(m *queuebox.NewMessage) any {
	options := flowOf(m)
	if options == (flowOptions{}) {
		return nil
	}
	return encode(options)
}

func (s Schema) mysqlOptions(m *queuebox.NewMessage) string {
	return encode(struct {
		flowOptions

		ContentType    string            `json:"content_type,omitempty"`
		Attributes     map[string]string `json:"attributes,omitempty"`
		Metadata       map[string]string `json:"metadata,omitempty"`
		IdempotencyKey string            `json:"idempotency_key"`
		OrderingKey    string            `json:"ordering_key,omitempty"`
		Priority       int32             `json:"priority,omitempty"`
		Delay          any               `json:"delay_ms,omitempty"`
		AvailableTime  any               `json:"available_time,omitempty"`
		MaxAttempts    int32             `json:"max_attempts,omitempty"`
		ExpireTime     any               `json:"expire_time,omitempty"`
		GroupKey       string            `json:"group_key,omitempty"`
	}{
		flowOf(m), m.ContentType, m.Attributes, m.Metadata, m.IdempotencyKey, m.OrderingKey,
		m.Priority, milliseconds(m.Delay), s.instant(m.AvailableTime), m.MaxAttempts, s.instant(m.ExpireTime), m.GroupKey,
	})
}

// claim identifies a claim in the SQL interface.
type claim struct{ queue, id, token string }

// Mark describes how to settle a claim.
type Mark struct {
	action              string
	result              []byte
	delay               time.Duration
	reasonCode, errText string
}

// Complete completes a message. [Settle] adds the handle's result.
func Complete() Mark { return Mark{action: actionComplete} }

// Retry schedules a message for redelivery.
func Retry(d decision.Decision) Mark {
	return Mark{action: actionRetry, delay: d.Delay, errText: errtext.OfFailure(d.Text)}
}

// DeadLetter dead-letters a message.
func DeadLetter(reasonCode, errText string) Mark {
	return Mark{action: actionDeadLetter, reasonCode: reasonCode, errText: errtext.OfFailure(errText)}
}

// settle returns the statement that settles a claim. Except on SQLite, it returns the outcome row.
func (s Schema) settle(c claim, m Mark) Statement {
	// A nil result stays a []byte, because SQL Server does not convert a text NULL to varbinary.
	all := []any{c.queue, m.action, c.id, c.token, milliseconds(m.delay), m.reasonCode, m.errText, m.result}
	switch s.Dialect {
	case MySQL:
		return Statement{s.call("settle") + "(?, ?, ?, ?, ?, ?, ?, ?)", all}
	case SQLServer:
		return Statement{s.call("settle") + ` @queue = @p1, @action = @p2, @message_id = @p3, @claim_token = @p4,
			@delay_ms = @p5, @reason_code = @p6, @error = @p7, @result = @p8`, all}
	}

	var args []any
	var postgres, sqlite string
	switch m.action {
	case actionComplete:
		args = []any{m.result}
		postgres = "$4::bytea"
		sqlite = "result) VALUES (?, ?, ?, ?)"
	case actionRetry:
		args = []any{milliseconds(m.delay), m.errText}
		postgres = "$4::bigint, $5::text"
		sqlite = "delay_ms, error) VALUES (?, ?, ?, ?, ?)"
	default:
		args = []any{m.reasonCode, m.errText}
		postgres = "$4::text, $5::text"
		sqlite = "reason_code, error) VALUES (?, ?, ?, ?, ?)"
	}

	args = append([]any{c.queue, c.id, c.token}, args...)
	if s.Dialect == Postgres {
		return Statement{s.call(m.action) + "($1::text, $2::text, $3::text, " + postgres + ")", args}
	}
	return Statement{"INSERT INTO queuebox_" + m.action + " (queue, message_id, claim_token, " + sqlite, args}
}

// outcome returns the query for a claim's recorded outcome.
func (s Schema) outcome(c claim) Statement {
	args := []any{c.queue, c.id, c.token}
	switch s.Dialect {
	case Postgres:
		return Statement{s.call("outcome") + "($1::text, $2::text, $3::text)", args}
	case MySQL:
		return Statement{s.call("outcome") + "(?, ?, ?)", args}
	case SQLServer:
		return Statement{s.call("outcome") + " @queue = @p1, @message_id = @p2, @claim_token = @p3", args}
	default:
		// A view has no parameters, so the query decodes the message ID to use the primary keys.
		return Statement{`WITH claim AS (SELECT ? AS name, ? AS message_id, ? AS token)
			SELECT outcome, dead_reason, settle_time, available_time FROM queuebox_outcome
			WHERE queue = (SELECT name FROM claim) AND token_prefix = (SELECT substr(token, 1, 26) FROM claim) AND id = (
				SELECT sum((instr('0123456789abcdefghjkmnpqrstvwxyz', substr(message_id, 25 - value, 1)) - 1) << 5 * value) / 2
				FROM claim, json_each('[0,1,2,3,4,5,6,7,8,9,10,11]'))
			LIMIT 1`, args}
	}
}

// instant converts t to an argument: a timestamptz on PostgreSQL, and Unix milliseconds on other
// engines, whose drivers handle time zones inconsistently.
func (s Schema) instant(t time.Time) any {
	switch {
	case t.IsZero():
		return nil
	case s.Dialect == Postgres:
		return t
	default:
		return t.UnixMilli()
	}
}

// milliseconds converts a delay to an argument, rounding up. Zero becomes NULL, which selects the
// default delay.
func milliseconds(d time.Duration) any {
	if d == 0 {
		return nil
	}
	return (min(max(d, 0), math.MaxInt64-time.Millisecond) + time.Millisecond - 1).Milliseconds()
}

func orNull(n int32) any {
	if n == 0 {
		return nil
	}
	return int64(n)
}

func jsonObject(m map[string]string) any {
	if len(m) == 0 {
		return nil
	}
	return encode(m)
}

func encode(v any) string {
	var text strings.Builder
	encoder := json.NewEncoder(&text)
	encoder.SetEscapeHTML(false)
	_ = encoder.Encode(v) //nolint:errchkjson // v holds only strings, integers and booleans
	return strings.TrimSuffix(text.String(), "\n")
}
