package schema_test

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage/internal/schema"
)

func TestParse_LaterMigrationsChangeExpectedObjects(t *testing.T) {
	files := fstest.MapFS{
		"migrations/00001_first.sql": {Data: []byte(`-- +goose Up
CREATE TABLE q.kept (
    id   int PRIMARY KEY,
    -- a comment;
    old  int
);
CREATE UNIQUE INDEX kept_old ON q.kept (old);
CREATE TABLE q.dropped (
    id int
);
CREATE INDEX dropped_id ON q.dropped (id);`)},
		"migrations/00002_second.sql": {Data: []byte(`-- +goose Up
DROP TABLE q.dropped;
DROP INDEX q.kept_old;
ALTER TABLE q.kept DROP COLUMN old;
ALTER TABLE q.kept ADD COLUMN added text;
-- +goose StatementBegin
CREATE OR REPLACE PROCEDURE q.run() BEGIN
    SELECT 1;
    INSERT INTO q.kept (id) VALUES (1);
END
-- +goose StatementEnd
-- +goose Down
DROP TABLE q.kept;`)},
	}
	s, err := schema.Load(files, schema.Dialect{Prefix: "q."})
	require.NoError(t, err)
	require.Equal(t, "[table kept primary key of kept column kept.id column kept.added procedure run]", fmt.Sprint(s.Objects))

	// A database that has the first migration needs the second one and its row.
	first := schema.Checksum(string(files["migrations/00001_first.sql"].Data))
	q := func(_ context.Context, text string) ([][]string, error) {
		if strings.HasPrefix(text, "SELECT version_id") {
			return [][]string{{"0", first}, {"1", first}}, nil
		}
		return [][]string{{"table queuebox_version"}, {"column queuebox_version.checksum"}}, nil
	}
	state, err := s.Inspect(t.Context(), q)
	require.NoError(t, err)
	p, err := s.Plan(t.Context(), q, state)
	require.NoError(t, err)
	require.Len(t, p.Statements, 6)
	require.Equal(t, "DROP TABLE q.dropped;", p.Statements[0])
	second := schema.Checksum(string(files["migrations/00002_second.sql"].Data))
	require.Equal(t, "INSERT INTO q.queuebox_version (version_id, checksum) VALUES (2, '"+second+"');", p.Statements[5])
}

func TestParse_Checksum(t *testing.T) {
	const text = "CREATE TABLE queuebox.t (\n    a text DEFAULT '-- a\n b'\n);\n"
	// recorded returns the last statement of the plan, which records the checksum.
	recorded := func(text string, rewrite func(string) string) string {
		s, err := schema.Load(fstest.MapFS{"migrations/00001_schema.sql": {Data: []byte(text)}}, schema.Dialect{Rewrite: rewrite})
		require.NoError(t, err)
		p, err := s.Plan(t.Context(), nil, schema.State{})
		require.NoError(t, err)
		return p.Statements[len(p.Statements)-1]
	}
	want := recorded(text, nil)
	require.Equal(t, want, recorded(text, strings.NewReplacer("queuebox", "staging").Replace))
	for old, same := range map[string]string{
		"\n": "\r\n", "    ": "\t", "CREATE": "-- It's a table.\nCREATE", "(\n": "( -- a comment\n", "text": "/* two\nlines */ text",
	} {
		require.Equal(t, want, recorded(strings.ReplaceAll(text, old, same), nil), same)
	}
	for old, changed := range map[string]string{"text": "int", "-- a": "-- c", " b": "  b", "a text": "atext"} {
		require.NotEqual(t, want, recorded(strings.ReplaceAll(text, old, changed), nil), changed)
	}
}

// Databases store the checksum, so its definition must never change.
func TestChecksum_HashesTheTokensOfEachMigration(t *testing.T) {
	token := regexp.MustCompile(`(?s)--[^\n]*|/\*.*?\*/|('[^']*'|\w+|\S)`)
	paths, err := filepath.Glob("../../*/migrations/*.sql")
	require.NoError(t, err)
	require.NotEmpty(t, paths)
	for _, path := range paths {
		text, err := os.ReadFile(path)
		require.NoError(t, err)
		var tokens []string
		for _, match := range token.FindAllStringSubmatch(string(text), -1) {
			if match[1] != "" {
				tokens = append(tokens, match[1])
			}
		}
		sum := sha256.Sum256([]byte(strings.Join(tokens, " ")))
		require.Equal(t, hex.EncodeToString(sum[:8]), schema.Checksum(string(text)), path)
	}
}
