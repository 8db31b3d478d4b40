package mongodb

import (
	"time"

	"go.mongodb.org/mongo-driver/v2/bson"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// collectionName is the only collection that QueueBox uses in its database.
const collectionName = "queuebox"

// catalogID is the queue id of the documents that belong to no queue: the shared records,
// and a placeholder queue document that holds the schema version. CreateQueue locks the
// placeholder, so that queues are created one at a time.
const catalogID int64 = 0

// Kinds of document, apart from [incoming] messages. Package mongotx depends on the layout of those,
// of queues and of messages, so changing it is an incompatible schema change.
const (
	kindQueue      = "queue"
	kindMessage    = "message"
	kindSettlement = "settlement"
	kindClaim      = "claim"
	kindRepair     = "repair"
	kindGroup      = "group"
	kindBatch      = "batch"
	kindRecord     = "record/" // followed by the kind of a storage.Record
)

// id is a document's _id. MongoDB compares its fields in this order.
type id[K any] struct {
	Queue int64  `bson:"queue"`
	Kind  string `bson:"kind"`
	Key   K      `bson:"key"`
}

func queueID(queue int64) id[int64] { return id[int64]{queue, kindQueue, 0} }

func messageID(ref storage.Ref) id[int64] { return id[int64]{ref.QueueID, kindMessage, ref.Position} }

// stage groups a queue's documents in the index named "work", for example into ready, leased and
// completed messages. Within a stage, the index sorts documents by their Rank, Due and ID.Key
// fields. Rank is zero except in stageReady and stageDeferred, and the meaning of Due depends on
// the stage. The stage values are stored in the database and must not change.
type stage int32

const (
	stageCompleted  stage = iota + 1 // due at the finish time
	stageDead                        // due at the finish time
	stageCancelled                   // due at the finish time
	stageSettlement                  // due at the settle time
	stageClaim                       // due at the claim time
	stageParked                      // waits for its ordering key or a batch; due at the ready time
	stageWaiting                     // a member that needs a slot of its group; due at the ready time
	stageDeferred                    // a member that was not due when last examined; due at the ready time
	stageDelayed                     // due at the ready time
	stageLeased                      // due at the lease end
	stageReady                       // due at the ready time; the rank is the negated priority
)

// rankRetrying is the rank in stageDeferred of the members that have had an attempt, so that spans
// count them apart from the scheduled ones.
const rankRetrying = 1

// place holds a document's Stage, Rank and Due fields, which locate it in indexWork.
type place struct {
	stage stage
	rank  int64
	due   time.Time
}

// Values of a document's "task" field. An index on this field lets one query find documents in all
// queues, such as those that need a maintenance task. The index sorts the documents that have the
// same value by their "at" field.
const (
	taskQueue   = "queue"   // a queue; sorted by name
	taskClear   = "clear"   // a deleted queue; sorted by delete time
	taskEnd     = "end"     // a message; sorted by when it becomes undeliverable
	taskFinish  = "finish"  // a message that an application's transaction has settled
	taskIngest  = "ingest"  // an incoming message; sorted by server timestamp
	taskRefused = "refused" // an incoming message that an operator must retry or discard
	taskRepair  = "repair"  // a [repair], sorted by last attempt, or a batch whose release is due
	taskGroup   = "group"   // a group; sorted at random
)

// queue is a queue's settings and bookkeeping. Writing it locks the queue.
type queue struct {
	ID    id[int64] `bson:"_id"`
	Queue int64     `bson:"queue"`
	Task  string    `bson:"task,omitempty"`
	At    any       `bson:"at,omitempty"`

	Name       string                `bson:"name,omitempty"`
	Version    int64                 `bson:"version"`
	CreateTime time.Time             `bson:"createTime"`
	Settings   storage.QueueSettings `bson:"settings"`

	// Now is the database time at which the queue was last locked, and Latest is the highest such
	// time. If Latest is after Now, the clock was set back (D20). CorrectTimes then repairs the
	// queue's messages and resets Latest.
	Now    time.Time `bson:"now"`
	Latest time.Time `bson:"latest"`
	// Enqueued counts the messages ever added to the queue. The next message's position, its sequence
	// number in the queue, is derived from this count.
	Enqueued int64          `bson:"enqueued"`
	Bucket   storage.Bucket `bson:"bucket"`
	Spans    spans          `bson:"spans"`
	// Requeued counts the messages in stageReady whose lease has expired (C9).
	Requeued int64 `bson:"requeued"`
	// Displaced counts the messages in stageParked or stageWaiting whose lease has expired (O7).
	Displaced int64 `bson:"displaced"`
	// Retries counts the messages in stageDelayed that have had an attempt.
	Retries int64 `bson:"retries"`
	// Regroup is set while SweepKeys applies changed group limits. It is storage.GroupPrefix followed
	// by the name of the next group.
	Regroup string `bson:"regroup,omitempty"`

	// Checksums is set only in the document of catalogID. It has one element per schema version.
	Checksums []string `bson:"checksums,omitempty"`
}

func (q *queue) exists() bool { return q != nil && q.Task == taskQueue }

func (q *queue) public() storage.Queue {
	return storage.Queue{QueueSettings: q.Settings, ID: q.Queue, Name: q.Name, CreateTime: q.CreateTime, Version: q.Version}
}

// message is a message in any state.
type message struct {
	ID    id[int64] `bson:"_id"`
	Queue int64     `bson:"queue"`

	// These fields are indexed. The method message.index computes all but Stage and Slot.
	Stage stage     `bson:"stage"`
	Rank  int64     `bson:"rank"`
	Due   time.Time `bson:"due"`
	Task  string    `bson:"task,omitempty"`
	At    time.Time `bson:"at,omitempty"`
	// Slot is empty or holds a one-letter prefix followed by the ordering key. The prefix says
	// whether the message is next to be delivered, is waiting, or is dead and blocks the key (see
	// ordering.go).
	Slot string `bson:"slot,omitempty"`
	// Role and Precedence place the message in indexRole (see roles.go).
	Role       string     `bson:"role,omitempty"`
	Precedence precedence `bson:"precedence,omitempty"`
	// Timed puts the message in indexDue. It is set if the message is delayed, or is leased and has a
	// positive priority. Other leases do without, so that a plain claim writes no further index.
	Timed bool `bson:"timed,omitempty"`

	CreateTime     time.Time `bson:"createTime"`
	Priority       int32     `bson:"priority"`
	OrderingKey    string    `bson:"orderingKey,omitempty"`
	GroupKey       string    `bson:"groupKey,omitempty"`
	InGroup        bool      `bson:"inGroup,omitempty"` // also set in the default group
	IdempotencyKey string    `bson:"idempotencyKey,omitempty"`
	ContentHash    []byte    `bson:"contentHash,omitempty"`
	ContentType    string    `bson:"contentType,omitempty"`
	// Attributes and Metadata are JSON, because their keys might not be valid field names.
	Attributes   string `bson:"attributes,omitempty"`
	Metadata     string `bson:"metadata,omitempty"`
	PayloadBytes int64  `bson:"payloadBytes"`
	WireBytes    int64  `bson:"wireBytes"`
	Payload      []byte `bson:"payload,omitempty"`
	// Preview repeats the start of a large payload, because MongoDB cannot return part of binary data.
	Preview []byte `bson:"preview,omitempty"`

	State           storage.State           `bson:"state"`
	Attempt         int32                   `bson:"attempt"`
	MaxAttempts     int32                   `bson:"maxAttempts"`
	ReadyTime       time.Time               `bson:"readyTime"`
	ExpireTime      time.Time               `bson:"expireTime,omitempty"`
	CancelRequested bool                    `bson:"cancelRequested,omitempty"`
	Token           []byte                  `bson:"token,omitempty"`
	WorkerID        string                  `bson:"workerId,omitempty"`
	ClaimTime       time.Time               `bson:"claimTime,omitempty"`
	LeaseEnd        time.Time               `bson:"leaseEnd,omitempty"`
	Lease           time.Duration           `bson:"lease,omitempty"`
	LastError       string                  `bson:"lastError,omitempty"`
	ReasonCode      string                  `bson:"reasonCode,omitempty"`
	FailedAttempts  []storage.FailedAttempt `bson:"failedAttempts,omitempty"`
	FinishTime      time.Time               `bson:"finishTime,omitempty"`
	DeadReason      storage.DeadReason      `bson:"deadReason,omitempty"`
	Result          []byte                  `bson:"result,omitempty"`
	FollowUps       []storage.Ref           `bson:"followUps,omitempty"`
	Flow            flow                    `bson:"flow,omitempty"`
	Progress        string                  `bson:"progress,omitempty"`
	Checkpoint      []byte                  `bson:"checkpoint,omitempty"`
	// InheritsLimit is set if the queue's limit applies to the attempts after attempt LimitBase. Each
	// claim then updates MaxAttempts (S17).
	InheritsLimit bool  `bson:"inheritsLimit,omitempty"`
	LimitBase     int32 `bson:"limitBase,omitempty"`
	// Sequence belongs to the last checkpoint that the current claim saved (CP2).
	Sequence int64 `bson:"sequence,omitempty"`
	// Action is the settlement or revocation that finished the message, if any.
	Action storage.Action `bson:"action,omitempty"`
	// Settlements counts the settlement documents ever written for the message, including those
	// deleted since.
	Settlements int32 `bson:"settlements,omitempty"`
	Mark        *mark `bson:"mark,omitempty"`
	// Replaced is set if CancelRequested is set only because a newer version has arrived. The worker
	// is not asked to stop, but any failure cancels the message (DB4).
	Replaced bool `bson:"replaced,omitempty"`
	// Superseding is set until the message has superseded all older versions, and keeps it parked.
	// RefusedBefore is the storage.Incoming.Seq below which refused versions may be left, or 0.
	Superseding   bool  `bson:"superseding,omitempty"`
	RefusedBefore int64 `bson:"refusedBefore,omitempty"`

	// stored is a copy of the message as it is in the database, and loaded as it was before the
	// transaction. Both are nil for a new message.
	stored, loaded *message
	// removed makes the transaction delete the message.
	removed bool
	// superseded is set once the transaction has called tx.supersede for the message, which has
	// then cancelled this number of pending messages.
	superseded bool
	cancelled  int
	// keepsPlace makes a replacement keep its ready time when it becomes its key's head, and takesSlot
	// also gives it the replaced member's slot (DB2).
	keepsPlace, takesSlot bool
}

type flow storage.Flow

// IsZero implements bson.Zeroer, which the omitempty option needs for a struct.
func (f flow) IsZero() bool { return f == flow{} }

// mark is a settlement that an application's transaction wrote into a message's document, for the
// store to apply later (E12). The result of a completion is not part of the mark: the application
// writes it directly to message.Result.
type mark struct {
	Action     storage.Action `bson:"action"`
	Time       time.Time      `bson:"time"`
	DelayMS    *int64         `bson:"delayMs,omitempty"`
	Error      string         `bson:"error,omitempty"`
	ReasonCode string         `bson:"reasonCode,omitempty"`
}

// settlement records how a claim ended, for example with a retry or a revocation (S5). No record is
// written for a completion or an expired lease. The key in ID is the message's position followed by
// the claim token.
type settlement struct {
	ID    id[[]byte] `bson:"_id"`
	Queue int64      `bson:"queue"`
	Stage stage      `bson:"stage"`
	Rank  int64      `bson:"rank"`
	Due   time.Time  `bson:"due"`

	Action        storage.Action     `bson:"action"`
	Outcome       storage.Outcome    `bson:"outcome"`
	DeadReason    storage.DeadReason `bson:"deadReason,omitempty"`
	AvailableTime time.Time          `bson:"availableTime,omitempty"`
}

// claimCall records the messages that one claim request leased, so that a retry of the request
// receives the same messages (C14). The key in ID is the request's claim id.
type claimCall struct {
	ID    id[[]byte] `bson:"_id"`
	Queue int64      `bson:"queue"`
	Stage stage      `bson:"stage"`
	Rank  int64      `bson:"rank"`
	Due   time.Time  `bson:"due"`

	WorkerID string `bson:"workerId"`
	Claims   []byte `bson:"claims"` // see core.EncodeClaims
	Replayed bool   `bson:"replayed,omitempty"`
}

// doc builds a document from alternating field names and values.
func doc(pairs ...any) bson.D {
	d := make(bson.D, 0, len(pairs)/2)
	for i := 0; i+1 < len(pairs); i += 2 {
		d = append(d, bson.E{Key: pairs[i].(string), Value: pairs[i+1]})
	}
	return d
}

// byIDs returns the filter for the given documents of one queue. The filter includes the queue id
// so that mongos sends the query only to that queue's shard.
func byIDs[K any](queue int64, ids ...id[K]) bson.D {
	return doc("queue", queue, "_id", doc("$in", ids))
}

// byQueueIDs returns the filter for the documents of the given queues themselves.
func byQueueIDs(queues []int64) bson.D {
	return doc("queue", doc("$in", queues), "_id", doc("$in", core.Map(queues, queueID)))
}

// tick is the resolution of a BSON date.
const tick = time.Millisecond

func ceil(d time.Duration) time.Duration { return (d + tick - 1).Truncate(tick) }
