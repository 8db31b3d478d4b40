package redact_test

import (
	"encoding/json"
	"fmt"
	"log/slog"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/internal/redact"
)

// Rules: A12
func TestRedact_LearnedInputsAreMasked(t *testing.T) {
	for input, want := range map[string]string{
		"":                                     "",
		"127.0.0.1:7420":                       "127.0.0.1:7420",
		"sqlite:///var/lib/q.db":               "sqlite:///var/lib/q.db",
		"postgres://[::1]:5432/q":              "postgres://[::1]:5432/q",
		"mongodb://a:1,b:2/q":                  "mongodb://a:1,b:2/q",
		"postgres://u:hunter2@db:5432/q":       "postgres://u:***@db:5432/q",
		"postgres://u:hunter2@db/q?a=b":        "postgres://u:***@db/q?***",
		"postgres://u:hun@t/er 2#@db/q":        "postgres://u:***@db/q",
		"postgres://u:1?user=x@db/q":           "postgres://u:***",
		"postgres://db:1?password=hun@ter2":    "postgres://db:***",
		"postgres://db/q?anything=hunter2":     "postgres://db/q?***",
		"postgres://db/q&password=hunter2":     "postgres://db/q&password=***",
		"postgres://u:hunter2":                 "postgres://u:***",
		"postgres:u:hunter2@db/q":              "postgres:***@db/q",
		"nats://hunter2@broker:4222":           "nats://***@broker:4222",
		"u:hunter2@tcp(db:3306)/q":             "u:***@tcp(db:3306)/q",
		"host=db password='hun ter2'":          "host=***",
		"Server=db,1433;Pwd={hun:t@er2}":       "Server=***",
		"jdbc:sqlserver://db;password=hunter2": "jdbc:sqlserver://db;password=***",
		`{"card": "hunter2"}`:                  "{***",
	} {
		var s redact.Secrets
		s.Learn(input)
		assert.Equal(t, "got "+want+": no", s.Text("got "+input+": no"))
	}
}

// Rules: A12
func TestRedact_CredentialsAreRecognizedByTheirForm(t *testing.T) {
	for text, want := range map[string]string{
		"token qbx_" + strings.Repeat("0a", 32) + ".":   "token ***.",
		"jwt=eyJhbGciOiJFUzI1NiJ9.eyJzdWIiOiJhIn0.c2ln": "jwt=***",
		`dial "amqp://u:hunter2@broker/": refused`:      `dial "amqp://u:***@broker/": refused`,
		"GET https://h/a?sig=hunter2: refused":          "GET https://h/a?***: refused",
	} {
		assert.Equal(t, want, redact.Text(text))
	}
	for _, text := range []string{
		"want sqlserver://user:password@host:port?database=name", "want amqp://HOST:PORT/VHOST", "http://127.0.0.1:7421/metrics, ann@example.com", "qbx_jobs",
	} {
		assert.Equal(t, text, redact.Text(text))
	}
}

func TestRedact_OnlyALongPasswordIsMaskedOutsideItsURL(t *testing.T) {
	var s redact.Secrets
	s.Learn("postgres://queuebox:queuebox@db/q?sslmode=disable")
	s.Learn("postgres://u:correct-horse@db/q")
	require.Equal(t, "queuebox-server: sslmode=disable, ***", s.Text("queuebox-server: sslmode=disable, correct-horse"))
}

// Rules: A12
func TestRedact_WriterMasksQuotedInputAndKeepsJSONValid(t *testing.T) {
	const input = `postgres://"u":a"b\hunter2@db/q`
	var s redact.Secrets
	s.Learn(input)
	var out strings.Builder
	slog.New(slog.NewJSONHandler(s.Writer(&out), nil)).Info("failed", "url", input, "error", fmt.Errorf("open %q", input))
	var record map[string]string
	require.NoError(t, json.Unmarshal([]byte(out.String()), &record))
	require.Equal(t, `postgres://"u":***@db/q`, record["url"])
	require.Equal(t, `open "postgres://\"u\":***@db/q"`, record["error"])
}

// A caller could otherwise make a log collector discard the audit records of its own actions.
func TestRedact_MaskingKeepsEscapeSequencesWhole(t *testing.T) {
	var s redact.Secrets
	var out strings.Builder
	const name = "\x1eyJhbGciOiJFUzI1NiJ9.eyJzdWIiOiJhIn0.c2ln" // a control character, whose escape ends with "e"
	slog.New(slog.NewJSONHandler(s.Writer(&out), nil)).Info("audit", "queue", name)
	assert.True(t, json.Valid([]byte(out.String())), out.String())
	assert.Equal(t, `"\x1e***"`, redact.Text(fmt.Sprintf("%q", name)))
}

func TestRedact_DottedNamesAreNotMistakenForJWTs(t *testing.T) {
	for _, name := range []string{"surveyJobResults.production.high", "journeyJobScheduler.europe-west1.dead"} {
		assert.False(t, redact.HasCredential(name), name)
		assert.Equal(t, name, redact.Text(name))
	}
}
