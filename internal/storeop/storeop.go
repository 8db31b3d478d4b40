// Package storeop lists the operations of a store, with the traits that determine how the server
// admits and measures each of them.
package storeop

// Op is a storage operation. The zero Op is not an operation.
type Op uint8

// Each operation stands for the storage.Store method of the same name, unless noted.
const (
	Now Op = iota + 1
	Ready

	Enqueue
	Claim
	ClaimAlone      // a claim statement that serves only one queue
	FindUnconfirmed // storage.ClaimResult.FindUnconfirmed
	Unclaim
	Renew
	Settle
	CheckClaims
	ProbeReady
	QuietQueues

	CreateQueue
	GetQueue
	GetQueueByID
	ListQueues
	UpdateQueue
	SetPaused
	DeleteQueue

	GetMessage
	FindByKey
	HasPending
	Unfinished
	ListMessages
	Explain
	SampleQueue
	LargestGroups
	QueueStats // with storage.CountOptions.Completed
	LiveStats  // QueueStats without it

	Import
	Cancel
	Revoke
	Redrive
	Purge
	Reschedule
	CancelMessages

	GetBatch
	DecideBatch

	Sweep
	CorrectTimes
	SweepKeys
	Retain
	ClearDeleted
	Maintain

	Notify
	Listen

	PutRecord
	GetRecords
	ListRecords
	CountRecords
	RecordVersions

	Ingest
	ListIncoming
	CountRefused
	ResolveRefused
	ApplyMarks

	end
)

// Trait is a property of an operation.
type Trait uint16

const (
	// Step marks a part of another operation. It waits for a connection, but hooks do not see it.
	Step Trait = 1 << iota
	// Endless marks an operation that runs as long as the server, so its duration means nothing.
	Endless

	// Ungated marks an operation that does not wait for a share of the database connections.
	Ungated
	// SharesCommit marks a write that is ungated on an engine with a single writer, where
	// concurrent writes share one connection and one commit.
	SharesCommit
	// ActsOnLease marks an operation that may use the reserved connections, whether it serves a
	// worker or the server itself.
	ActsOnLease
	// LeaseLookup marks a read that may use the reserved connections only if it serves a renewal or
	// a settlement.
	LeaseLookup
	// AlwaysScan marks an operation that counts as a scan, whichever request it serves.
	AlwaysScan
	// NeverScan marks a read that must not wait behind scans, because enqueues share its result.
	NeverScan
	// Abandonable marks a scan whose result has no other user, so it is skipped if its caller left.
	Abandonable

	// RunsDuringFault marks an operation that runs even while the schema is unusable.
	RunsDuringFault
	// TakesExpired marks an operation that takes over messages whose leases have expired. It is
	// rejected until the replicas have undone their unconfirmed claims (C20).
	TakesExpired
)

var table = [end]struct {
	name   string
	traits Trait
}{
	Now:   {"Now", Ungated},
	Ready: {"Ready", Ungated | RunsDuringFault},

	Enqueue:         {"Enqueue", SharesCommit},
	Claim:           {"Claim", Ungated | TakesExpired}, // ClaimAlone takes a connection if one is needed
	ClaimAlone:      {"ClaimAlone", Step},
	FindUnconfirmed: {"FindUnconfirmed", Step | AlwaysScan},
	Unclaim:         {"Unclaim", 0},
	Renew:           {"Renew", SharesCommit | ActsOnLease},
	Settle:          {"Settle", SharesCommit | ActsOnLease},
	CheckClaims:     {"CheckClaims", ActsOnLease},
	ProbeReady:      {"ProbeReady", 0},
	QuietQueues:     {"QuietQueues", 0},

	CreateQueue:  {"CreateQueue", 0},
	GetQueue:     {"GetQueue", LeaseLookup | NeverScan},
	GetQueueByID: {"GetQueueByID", NeverScan},
	ListQueues:   {"ListQueues", 0},
	UpdateQueue:  {"UpdateQueue", 0},
	SetPaused:    {"SetPaused", 0},
	DeleteQueue:  {"DeleteQueue", 0},

	GetMessage:    {"GetMessage", LeaseLookup},
	FindByKey:     {"FindByKey", 0},
	HasPending:    {"HasPending", 0},
	Unfinished:    {"Unfinished", 0},
	ListMessages:  {"ListMessages", AlwaysScan | Abandonable},
	Explain:       {"Explain", 0},
	SampleQueue:   {"SampleQueue", Abandonable},
	LargestGroups: {"LargestGroups", 0},
	QueueStats:    {"QueueStats", AlwaysScan},
	LiveStats:     {"LiveStats", NeverScan},

	Import:         {"Import", 0},
	Cancel:         {"Cancel", SharesCommit},
	Revoke:         {"Revoke", SharesCommit},
	Redrive:        {"Redrive", Abandonable},
	Purge:          {"Purge", Abandonable},
	Reschedule:     {"Reschedule", Abandonable},
	CancelMessages: {"CancelMessages", Abandonable},

	GetBatch:    {"GetBatch", 0},
	DecideBatch: {"DecideBatch", 0},

	Sweep:        {"Sweep", TakesExpired},
	CorrectTimes: {"CorrectTimes", 0},
	SweepKeys:    {"SweepKeys", 0},
	Retain:       {"Retain", 0},
	ClearDeleted: {"ClearDeleted", 0},
	Maintain:     {"Maintain", Ungated}, // runs short statements and sleeps between them

	Notify: {"Notify", Ungated},
	Listen: {"Listen", Endless | Ungated | RunsDuringFault},

	PutRecord:      {"PutRecord", SharesCommit},
	GetRecords:     {"GetRecords", 0},
	ListRecords:    {"ListRecords", 0},
	CountRecords:   {"CountRecords", 0},
	RecordVersions: {"RecordVersions", 0},

	Ingest:         {"Ingest", SharesCommit},
	ListIncoming:   {"ListIncoming", 0},
	CountRefused:   {"CountRefused", 0},
	ResolveRefused: {"ResolveRefused", 0},
	ApplyMarks:     {"ApplyMarks", 0},
}

// String returns the operation's name, for metric labels and messages.
func (op Op) String() string { return table[op].name }

// Has reports whether the operation has the trait.
func (op Op) Has(t Trait) bool { return table[op].traits&t != 0 }

// All returns every operation.
func All() []Op {
	ops := make([]Op, 0, end)
	for op := Op(1); op < end; op++ {
		ops = append(ops, op)
	}
	return ops
}
