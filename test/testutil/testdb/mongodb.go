package testdb

import (
	"testing"

	"go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
)

// MongoDB returns the URL of an empty database on the deployment in [EnvMongoDB]. The database is
// dropped when the test ends.
func MongoDB(t testing.TB) string {
	t.Helper()
	u := server(t, "mongodb", EnvMongoDB, " or use scripts/with-mongodb")
	name := newName()
	u.Path = "/" + name
	// The MongoDB backend's default server selection timeout, 3 seconds, can be too short on a busy
	// machine.
	if query := u.Query(); !query.Has("serverSelectionTimeoutMS") {
		query.Set("serverSelectionTimeoutMS", "30000")
		u.RawQuery = query.Encode()
	}
	t.Cleanup(func() {
		if err := dropMongoDB(u.String(), name); err != nil {
			t.Errorf("drop the test database: %v", err)
		}
	})
	return u.String()
}

func dropMongoDB(url, name string) error {
	ctx, cancel := adminContext()
	defer cancel()
	client, err := mongo.Connect(options.Client().ApplyURI(url))
	if err != nil {
		return err
	}
	defer func() { _ = client.Disconnect(ctx) }()
	return client.Database(name).Drop(ctx)
}
