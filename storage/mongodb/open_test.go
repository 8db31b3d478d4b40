package mongodb

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/bson"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/doctor"
	"github.com/queuebox/queuebox/test/testutil/dbserver"
	"github.com/queuebox/queuebox/test/testutil/testdb"
)

func TestOpen_URL(t *testing.T) {
	for url, want := range map[string]string{
		"mongodb://a:1,b:2/jobs?replicaSet=rs0&w=majority&tls=true": "",
		"mongodb+srv://user:secret@cluster.example/jobs":            "",
		"mongodb://user:secret@host":                                "a database name must follow",
		"mongodb://user:a/secret@host/jobs":                         "percent-encode",
		"mongodb://user:secret@host/admin":                          "not be admin",
		"mongodb://user:secret@host/jobs?readPreference=nearest":    "reads only from the primary",
		"mongodb://user:secret@host/jobs?appName=x":                 "",
		"mongodb://user:secret@host/jobs?w=0":                       "remove w=0",
		"mongodb://user:secret@host/jobs?replicaSett=rs0":           `unsupported parameter "replicaSett"`,
	} {
		if err := CheckURL(url); want == "" {
			require.NoError(t, err, url)
		} else {
			require.ErrorContains(t, err, want, url)
			require.NotContains(t, err.Error(), "secret")
		}
	}
}

func TestOpen_ServersThatAreRefused(t *testing.T) {
	for want, response := range map[string]bson.D{
		"FerretDB":          doc("ferretdb", doc("version", "v2.0.0")),
		"Azure Cosmos DB":   doc("internal", doc("documentdb_versions", bson.A{"0.100"})),
		"Amazon DocumentDB": doc("me", "a.b.eu-west-1.docdb.amazonaws.com:27017"),
		"7.0.2 is too old":  doc("version", "7.0.2", "versionArray", bson.A{7, 0, 2}),
	} {
		data, err := bson.Marshal(response)
		require.NoError(t, err)
		info, startup := serverInfo{SetName: "rs0", Writable: true, VersionArray: []int32{8}}, doctor.Startup{}
		require.NoError(t, bson.Unmarshal(data, &info))
		info.faults(&startup)
		require.ErrorContains(t, startup.Err(true), want)
	}
}

func faults(t *testing.T, url string) (text string) {
	t.Helper()
	findings, err := Diagnose(t.Context(), Config{URL: url})
	require.NoError(t, err)
	for _, f := range findings {
		if f.Severity != storage.SeverityOK {
			text += fmt.Sprintf("%s %s: %s; %s\n", f.Check, f.Severity, f.Problem, f.Remedy)
		}
	}
	return text
}

func TestStandaloneServer_IsRefused(t *testing.T) {
	t.Parallel()
	testdb.MongoDB(t) // run only together with the other MongoDB tests
	url := dbserver.StartMongoDB(t, dbserver.Options{}).URL("test")
	_, err := Open(t.Context(), Config{URL: url + slowConnect, Migrate: true, AllowUnsafeDurability: true})
	require.ErrorContains(t, err, "restart it with --replSet")
	require.Contains(t, faults(t, url+slowConnect), "settings fault: the server is a standalone mongod")
	// Open gives this advice only if a second connection succeeds within a second.
	require.EventuallyWithT(t, func(c *assert.CollectT) {
		_, err := Open(t.Context(), Config{URL: url + "?replicaSet=rs0&serverSelectionTimeoutMS=200"})
		assert.ErrorContains(c, err, "restart it with --replSet")
	}, time.Minute, 10*time.Millisecond)
}

func withParameter(url, parameter string) string {
	if strings.Contains(url, "?") {
		return url + "&" + parameter
	}
	return url + "?" + parameter
}

func TestOpen_OtherBuildIsRefused(t *testing.T) {
	t.Parallel()
	cfg := Config{URL: testdb.MongoDB(t), Migrate: true}
	s, err := Open(t.Context(), cfg)
	require.NoError(t, err)
	defer func() { require.NoError(t, s.Close()) }()
	catalog := byIDs(catalogID, queueID(catalogID))
	update := func(change bson.D) {
		_, err := s.collection.UpdateOne(t.Context(), catalog, change)
		require.NoError(t, err)
	}
	update(doc("$set", doc("version", 2), "$push", doc("checksums", "newer")))
	require.NoError(t, s.Ready(t.Context()), "a newer schema of the same series")

	require.NoError(t, s.collection.Indexes().DropOne(t.Context(), indexSlot)) // give Migrate something to repair
	for _, change := range []bson.D{doc("$set", doc("checksums.0", "other")), doc("$set", doc("version", 1), "$unset", doc("checksums", ""))} {
		update(change)
		before, err := s.inspectSchema(t.Context())
		require.NoError(t, err)
		_, openErr := Open(t.Context(), cfg)
		_, _, migrateErr := Migrate(t.Context(), cfg)
		_, scriptErr := MigrationSQL(t.Context(), cfg)
		for _, err := range []error{s.Ready(t.Context()), openErr, migrateErr, scriptErr} {
			require.ErrorIs(t, err, storage.ErrSchema)
			require.Regexp(t, "development build.*an empty database", storage.Advice(err))
		}
		require.Contains(t, faults(t, cfg.URL), "schema fault: the schema was created by another development build")
		after, err := s.inspectSchema(t.Context())
		require.NoError(t, err)
		require.Equal(t, before, after)
	}
}

// Rules: D9
func TestOpen_Startup(t *testing.T) {
	t.Parallel()
	url := testdb.MongoDB(t)
	_, err := Open(t.Context(), Config{URL: url})
	require.ErrorIs(t, err, storage.ErrNoSchema)
	require.Contains(t, faults(t, url), "schema fault: the database has no QueueBox schema")
	script, err := MigrationSQL(t.Context(), Config{URL: url})
	require.NoError(t, err)
	require.Contains(t, script, `"createIndexes"`)
	checksum, err := schemaChecksum()
	require.NoError(t, err)
	require.Contains(t, script, `"checksums":["`+checksum+`"]`)

	db := migrated(t, url)
	require.Empty(t, faults(t, url))
	script, err = MigrationSQL(t.Context(), Config{URL: url})
	require.NoError(t, err)
	require.Empty(t, script)

	for _, parameter := range []string{"w=1", "journal=false"} {
		unsafe := withParameter(url, parameter)
		_, err = Open(t.Context(), Config{URL: unsafe})
		require.ErrorIs(t, err, storage.ErrUnsafeDurability)
		require.ErrorContains(t, err, parameter)
		require.Contains(t, faults(t, unsafe), "remove that parameter")
	}

	// Imitate a backup that has a queue's messages, but an earlier version of its document.
	q := newQueue(t, db.Store, "restored")
	q.enqueue(t, 3, storage.NewMessage{})
	_, err = db.collection.UpdateOne(t.Context(), doc("queue", q.id, "_id", queueID(q.id)), doc("$unset", doc("spans", 1, "enqueued", 1)))
	require.NoError(t, err)
	require.NoError(t, db.collection.Indexes().DropOne(t.Context(), indexSlot))
	require.ErrorContains(t, db.Ready(t.Context()), "missing index slot; run queuebox-server migrate")
	var restored []string
	_, _, err = Migrate(t.Context(), Config{URL: url, OnRestore: func(object string) { restored = append(restored, object) }})
	require.NoError(t, err)
	require.Equal(t, []string{"index slot", "the counts of queue restored"}, restored)
	require.NoError(t, db.Ready(t.Context()))
	q.enqueue(t, 1, storage.NewMessage{})
	q.claim(t, 4, time.Hour)

	_, err = db.collection.UpdateOne(t.Context(), doc("queue", catalogID, "_id", queueID(catalogID)), doc("$set", doc("version", 100)))
	require.NoError(t, err)
	require.ErrorContains(t, db.Ready(t.Context()), "upgrade queuebox-server")
}
