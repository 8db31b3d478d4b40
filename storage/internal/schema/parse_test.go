package schema_test

import (
	"fmt"
	"testing"
	"testing/fstest"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage/internal/schema"
)

func TestLaterMigrationsChangeExpectedObjects(t *testing.T) {
	s, err := schema.Load(fstest.MapFS{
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
	}, schema.Dialect{Prefix: "q.", VersionTable: "version"})
	require.NoError(t, err)
	require.Equal(t, "[table kept primary key of kept column kept.id column kept.added procedure run]", fmt.Sprint(s.Objects))

	p, err := s.Plan(t.Context(), nil, schema.State{Versioned: true, Version: 1})
	require.NoError(t, err)
	require.Len(t, p.Statements, 6)
	require.Equal(t, "DROP TABLE q.dropped;", p.Statements[0])
	require.Equal(t, "INSERT INTO q.version (version_id, is_applied) VALUES (2, '1');", p.Statements[5])
}
