package store

import (
	"context"
	"crypto/sha256"
	"fmt"
	"time"

	"github.com/queuebox/queuebox/storage"
)

// A mark is a small record that all replicas share. The mark purgeMark dates the latest purge.
const (
	markKind  = "marks"
	purgeMark = "purge"
)

// SwapMark stores a short text under a name that all replicas share, unless it is already stored. It
// returns the previous record, which is empty at first. The name must come from the configuration,
// because marks are never deleted.
func (db *DB) SwapMark(ctx context.Context, name, text string) (previous storage.Record, _ error) {
	ctx, cancel := db.Statement(ctx)
	defer cancel()
	p := storage.PutRecordParams{Kind: markKind, Name: fmt.Sprintf("%x", sha256.Sum256([]byte(name))), Body: []byte(text), IfVersion: storage.AnyVersion}
	found, err := db.GetRecords(ctx, p.Kind, []string{p.Name})
	if len(found) > 0 {
		previous = found[0]
	}
	if err == nil && string(previous.Body) != text {
		err = db.PutRecord(ctx, p)
	}
	return previous, err
}

// MarkPurge records that messages of some queue have just been purged. The record is only a hint,
// so a failure is ignored.
func (db *DB) MarkPurge(ctx context.Context) {
	call, cancel := db.Statement(ctx)
	defer cancel()
	_ = db.PutRecord(call, storage.PutRecordParams{Kind: markKind, Name: purgeMark, Body: []byte{1}, IfVersion: storage.AnyVersion})
}

// LastPurge returns the database time of the latest MarkPurge, or zero if it is unknown.
func (db *DB) LastPurge(ctx context.Context) time.Time {
	marks, _ := db.GetRecords(ctx, markKind, []string{purgeMark})
	if len(marks) == 0 {
		return time.Time{}
	}
	return marks[0].WriteTime
}
