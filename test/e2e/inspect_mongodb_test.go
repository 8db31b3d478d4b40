package e2e

import (
	"context"
	"encoding/hex"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
	"go.mongodb.org/mongo-driver/v2/mongo/readconcern"
	"go.mongodb.org/mongo-driver/v2/x/mongo/driver/connstring"

	"github.com/queuebox/queuebox/storage"
)

type mongoInspector struct {
	t          *testing.T
	db         *mongo.Database
	collection *mongo.Collection
}

// mongoMessage is the part of a message document that the tests read.
type mongoMessage struct {
	Payload, Token []byte
	State, Stage   int
	Attempt        int32
	IdempotencyKey string    `bson:"idempotencyKey"`
	OrderingKey    string    `bson:"orderingKey"`
	ClaimTime      time.Time `bson:"claimTime"`
	LeaseEnd       time.Time `bson:"leaseEnd"`
	FinishTime     time.Time `bson:"finishTime"`
}

func inspectMongoDB(t *testing.T, db *Database) mongoInspector {
	t.Helper()
	u, err := connstring.Parse(db.URL)
	require.NoError(t, err)
	client, err := mongo.Connect(options.Client().ApplyURI(db.URL))
	require.NoError(t, err)
	t.Cleanup(func() { _ = client.Disconnect(context.Background()) })
	database := client.Database(u.Database)
	return mongoInspector{t: t, db: database, collection: database.Collection("queuebox")}
}

// findAll reads from one snapshot, so that it sees each transaction entirely or not at all.
func findAll[T any](i mongoInspector, filter bson.M) (all []T) {
	snapshot := i.collection.Clone(options.Collection().SetReadConcern(readconcern.Snapshot()))
	cursor, err := snapshot.Find(i.t.Context(), filter, options.Find().SetSort(bson.M{"_id": 1}))
	require.NoError(i.t, err)
	require.NoError(i.t, cursor.All(i.t.Context(), &all))
	return all
}

func (i mongoInspector) messages(states ...storage.State) []mongoMessage {
	return findAll[mongoMessage](i, bson.M{"_id.kind": "message", "state": bson.M{"$in": states}})
}

func (i mongoInspector) run(command bson.D) bson.Raw {
	response, err := i.db.RunCommand(i.t.Context(), command).Raw()
	require.NoError(i.t, err)
	return response
}

func (i mongoInspector) dump() string {
	var out strings.Builder
	for _, document := range findAll[bson.Raw](i, bson.M{}) {
		// The history of earlier calls is written at any time.
		if text := document.String(); !strings.Contains(text, "history-") {
			out.WriteString(text + "\n")
		}
	}
	return out.String()
}

func (i mongoInspector) live() int {
	return len(i.messages(storage.StatePending, storage.StateProcessing, storage.StateSettling))
}

func (i mongoInspector) completed() (all []completedMessage) {
	for _, m := range i.messages(storage.StateCompleted) {
		all = append(all, completedMessage{m.IdempotencyKey, string(m.Payload), m.Attempt, hex.EncodeToString(m.Token)})
	}
	return all
}

func (i mongoInspector) completedWithKeys() (all []keyedMessage) {
	for _, m := range i.messages(storage.StateCompleted) {
		if m.OrderingKey != "" {
			all = append(all, keyedMessage{m.OrderingKey, m.IdempotencyKey, m.FinishTime.UnixMilli()})
		}
	}
	return all
}

func (i mongoInspector) setSchemaVersion(version int) (restore func()) {
	set := func(version int64) int64 {
		var old struct{ Version int64 }
		require.NoError(i.t, i.collection.FindOneAndUpdate(i.t.Context(),
			bson.M{"queue": int64(0), "_id.kind": "queue"}, bson.M{"$set": bson.M{"version": version}}).Decode(&old))
		return old.Version
	}
	old := set(int64(version))
	return func() { set(old) }
}

func (i mongoInspector) dropIndex() string {
	require.NoError(i.t, i.collection.Indexes().DropOne(i.t.Context(), "slot"))
	return "slot"
}

// The validator's error quotes the rejected payload.
func (i mongoInspector) breakEnqueue() {
	i.run(bson.D{{Key: "collMod", Value: i.collection.Name()}, {Key: "validator", Value: bson.M{"payload": nil}}})
}

func (i mongoInspector) killSessions() {
	admin := i.db.Client().Database("admin")
	cursor, err := admin.Aggregate(i.t.Context(), bson.A{
		bson.M{"$currentOp": bson.M{"idleSessions": true}},
		bson.M{"$match": bson.M{"appName": "queuebox:" + i.db.Name(), "lsid": bson.M{"$exists": true}}},
		bson.M{"$project": bson.M{"id": "$lsid.id"}},
	})
	require.NoError(i.t, err)
	var sessions []bson.Raw
	require.NoError(i.t, cursor.All(i.t.Context(), &sessions))
	// An empty list would select every session on the server.
	if len(sessions) > 0 {
		require.NoError(i.t, admin.RunCommand(i.t.Context(), bson.M{"killSessions": sessions}).Err())
	}
}

// newUser creates a user with the given password and returns its name.
func (i mongoInspector) newUser(password string) string {
	i.run(bson.D{{Key: "createUser", Value: "app"}, {Key: "pwd", Value: password}, {Key: "roles", Value: bson.A{"dbOwner"}}})
	i.t.Cleanup(func() { _ = i.db.RunCommand(context.Background(), bson.M{"dropUser": "app"}).Err() })
	return "app"
}

// startAudit uses a change stream where the SQL engines use a trigger.
func (i mongoInspector) startAudit() audit {
	var start bson.Timestamp
	start.T, start.I = i.run(bson.D{
		{Key: "collMod", Value: i.collection.Name()}, {Key: "changeStreamPreAndPostImages", Value: bson.M{"enabled": true}},
	}).Lookup("operationTime").Timestamp()
	return func() map[string][]change {
		ctx := callContext(i.t)
		// The insertion of this document marks the end of the history.
		last, err := i.collection.InsertOne(ctx, bson.M{"queue": int64(-1)})
		require.NoError(i.t, err)
		wanted := bson.A{bson.M{"operationType": "update", "documentKey._id.kind": "message"}, bson.M{"documentKey._id": last.InsertedID}}
		stream, err := i.collection.Watch(ctx, bson.A{bson.M{"$match": bson.M{"$or": wanted}}}, options.ChangeStream().
			SetStartAtOperationTime(&start).SetFullDocument(options.Required).SetFullDocumentBeforeChange(options.Required))
		require.NoError(i.t, err)
		defer func() { _ = stream.Close(ctx) }()
		all := map[string][]change{}
		for stream.Next(ctx) {
			var event struct {
				OperationType string       `bson:"operationType"`
				WallTime      time.Time    `bson:"wallTime"`
				Old           mongoMessage `bson:"fullDocumentBeforeChange"`
				New           mongoMessage `bson:"fullDocument"`
			}
			require.NoError(i.t, stream.Decode(&event))
			old, m, at := event.Old, event.New, event.WallTime
			switch {
			case event.OperationType == "insert":
				return all
			case m.State == int(storage.StateProcessing) && !slices.Equal(m.Token, old.Token):
				at = m.ClaimTime // the event has the later time of the commit
			case m.Stage == old.Stage && m.LeaseEnd.Equal(old.LeaseEnd) && m.Attempt == old.Attempt:
				continue // a transaction only locked the message
			}
			all[m.IdempotencyKey] = append(all[m.IdempotencyKey], change{
				at: at.UnixMilli(), leaseEnd: m.LeaseEnd.UnixMilli(), state: m.State, attempt: m.Attempt, oldAttempt: old.Attempt,
				token: hex.EncodeToString(m.Token), before: hex.EncodeToString(old.Token),
			})
		}
		require.FailNow(i.t, "the change stream ended early", "%v", stream.Err())
		return nil
	}
}

// copyQueue creates 5,000 empty queues with the settings of queue "q".
func (i mongoInspector) copyQueue() {
	original := findAll[bson.M](i, bson.M{"_id.kind": "queue", "name": "q"})[0]
	var copies []bson.M
	for id := int64(101); id <= 5100; id++ {
		name := fmt.Sprint("empty-", id)
		copies = append(copies, bson.M{
			"_id":   bson.D{{Key: "queue", Value: id}, {Key: "kind", Value: "queue"}, {Key: "key", Value: int64(0)}},
			"queue": id, "task": "queue", "at": name, "name": name, "version": id, "settings": original["settings"],
		})
	}
	_, err := i.collection.InsertMany(i.t.Context(), copies, options.InsertMany().SetOrdered(false))
	require.NoError(i.t, err)
}
