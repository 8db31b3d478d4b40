package postgres

import (
	"database/sql"
	"encoding/json"
	"math"
	"slices"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// version is the newest message with ReplacePending of a locked ordering key. The column
// ordering_key.replacement stores its exported fields.
type version struct {
	Key string      `json:"key"`
	Ref storage.Ref `json:"ref"`

	// message is nil unless this transaction has inserted the version. index is then its 1-based index
	// into the new positions, and seq follows those of the refused rows that it supersedes.
	message *storage.NewMessage
	index   int32
	seq     int64

	readyTime, now time.Time
	old            []replaceLockRow
}

// takesSlot reports whether a new version replaces an admitted member of its own group.
func (v *version) takesSlot() bool {
	return v.message.InGroup() && slices.ContainsFunc(v.old, func(old replaceLockRow) bool {
		return old.Kind == supersededPending && old.Stage == stageReady && old.GroupKey == groupColumn(v.message)
	})
}

// replacer is the result for a new message that has replaced pending ones.
type replacer struct {
	readyTime time.Time
	replaced  int
}

// supersededKind says where replace_lock has found an older version.
type supersededKind int

const (
	supersededPending supersededKind = iota + 1
	supersededRunning
	supersededDead
	supersededRefused
)

type replaceLockArgs struct {
	keyNamesArgs
	Indexes         []int32
	Positions, Seqs []int64
	Limit           int64
}

// replaceLockRow holds a version, and one of the older ones that it supersedes.
type replaceLockRow struct {
	Ord                              int
	NewPosition                      int64
	NewCreateTime, NewReadyTime, Now time.Time

	Kind                  supersededKind
	Position              int64 // the Seq of a refused row; 0 if the message is left for later
	XID, Flow             string
	CreateTime, ReadyTime time.Time
	Stage                 int16
	GroupKey              sql.NullString
	Delivered             bool
}

// replaceOlder returns the steps that follow the insert of messages and apply their ReplacePending
// (DB1, DB2), or none if no message has it. positions must be nil if enqueue_new_keys assigned
// them. seqs must be nil unless the messages come from the incoming table.
func (t *transaction) replaceOlder(messages []storage.NewMessage, positions, seqs []int64) []step {
	var versions []*version
	seen := map[core.Key]bool{}
	for i := len(messages) - 1; i >= 0; i-- {
		m := &messages[i]
		key := core.Key{QueueID: m.QueueID, Name: m.OrderingKey}
		if !m.Replaces() || seen[key] {
			continue
		}
		seen[key] = true

		v := &version{
			Key:     m.OrderingKey,
			Ref:     storage.Ref{QueueID: m.QueueID},
			message: m,
			index:   int32(i + 1),
			seq:     math.MaxInt64,
		}
		if seqs != nil {
			v.seq = seqs[i]
		}
		versions = append(versions, v)
	}

	return t.supersede(versions, positions)
}

// resumeReplacements returns a step that finishes the replacements that earlier transactions
// postponed for the locked ordering keys.
func (t *transaction) resumeReplacements() step {
	var (
		versions  []*version
		positions []int64
	)
	resume := t.sql.ReplaceResume.each(none{}, nil, func(stored *string) error {
		v := &version{index: int32(len(versions) + 1)}
		err := json.Unmarshal([]byte(*stored), v)
		versions = append(versions, v)
		positions = append(positions, v.Ref.Position)
		return err
	})
	return resume.andThen(func() []step { return t.supersede(versions, positions) })
}

// supersede returns the steps, if any, that lock and change what the versions supersede.
func (t *transaction) supersede(versions []*version, positions []int64) []step {
	if len(versions) == 0 {
		return nil
	}

	args := replaceLockArgs{Positions: positions, Limit: core.MaxReplaced}
	for _, v := range versions {
		args.QueueIDs = append(args.QueueIDs, v.Ref.QueueID)
		args.Names = append(args.Names, v.Key)
		args.Indexes = append(args.Indexes, v.index)
		args.Seqs = append(args.Seqs, v.seq)
	}

	lock := t.sql.ReplaceLock.each(args, nil, func(row *replaceLockRow) error {
		v := versions[row.Ord-1]
		if v.message != nil {
			v.Ref.Position = row.NewPosition
			v.Ref.Created = row.NewCreateTime.UnixMicro()
		}
		v.readyTime = row.NewReadyTime
		v.now = row.Now
		v.old = append(v.old, *row)
		return nil
	})

	return []step{lock.andThen(func() []step {
		r := replacement{transaction: t}
		for _, v := range versions {
			r.add(v)
		}
		return r.steps()
	})}
}

// flowsArgs lists messages with their new flows.
type flowsArgs struct {
	refsArgs
	Flows []string
}

func (a *flowsArgs) set(queueID, position int64, flow storage.Flow) {
	a.add(queueID, position)
	a.Flows = append(a.Flows, flow.Encode())
}

type setFlowsArgs struct {
	flowsArgs
	ReadyTimes []time.Time
}

type replacePlaceArgs struct {
	refsArgs
	ReadyTimes []time.Time
	TakeSlots  []bool
}

type replaceRefusedArgs struct {
	rowIDsArgs
	Flows []string
}

type replacePostponeArgs struct {
	keyNamesArgs
	Replacements []string
}

// replacement collects the arguments of the statements that supersede older versions.
type replacement struct {
	*transaction

	updated       setFlowsArgs
	removed       refsArgs
	running, dead flowsArgs
	refusedRows   replaceRefusedArgs
	placed        replacePlaceArgs
	postponed     replacePostponeArgs
	// placedGroups holds the group of each message in placed.
	placedGroups []core.Key
}

func (r *replacement) add(v *version) {
	var (
		pending    []core.Replaced
		live, dead int
	)
	queueID := v.Ref.QueueID
	for _, old := range v.old {
		if old.Position == 0 {
			continue
		}

		before := storage.DecodeFlow(old.Flow)
		flow := core.Superseded(before, v.Ref)
		switch old.Kind {
		case supersededPending:
			live++
			r.updated.set(queueID, old.Position, flow)
			r.updated.ReadyTimes = append(r.updated.ReadyTimes, old.ReadyTime)
			r.removed.add(queueID, old.Position)
			pending = append(pending, core.Replaced{
				Flow:       before,
				CreateTime: old.CreateTime,
				ReadyTime:  old.ReadyTime,
				Ready:      old.Stage == stageReady || old.Stage == stageWaiting,
				Delivered:  old.Delivered,
			})
		case supersededRunning:
			live++
			r.running.set(queueID, old.Position, flow)
		case supersededDead:
			dead++
			r.dead.set(queueID, old.Position, flow)
		case supersededRefused:
			r.refusedRows.XIDs = append(r.refusedRows.XIDs, old.XID)
			r.refusedRows.Seqs = append(r.refusedRows.Seqs, old.Position)
			r.refusedRows.Flows = append(r.refusedRows.Flows, flow.Encode())
		}
	}

	full := max(live, dead) == core.MaxReplaced
	r.more = r.more || full
	if full || slices.ContainsFunc(v.old, func(old replaceLockRow) bool { return old.Position == 0 }) {
		stored, _ := json.Marshal(v) // cannot fail for these types
		r.postponed.QueueIDs = append(r.postponed.QueueIDs, queueID)
		r.postponed.Names = append(r.postponed.Names, v.Key)
		r.postponed.Replacements = append(r.postponed.Replacements, string(stored))
	}

	if v.message != nil && len(pending) > 0 {
		r.inherit(v, pending)
	}
}

// inherit gives a new version the window and the place of the pending messages that it replaces.
func (r *replacement) inherit(v *version, pending []core.Replaced) {
	next := core.Replace(v.message.Flow(), v.readyTime, v.now, pending)
	put(&r.replacers, v.Ref.Position, replacer{readyTime: next.ReadyTime, replaced: len(pending)})
	if v.message.InGroup() {
		r.notePending(v.Ref.QueueID, v.message.GroupKey, next.ReadyTime)
	}

	if next.KeepsPlace {
		r.placed.add(v.Ref.QueueID, v.Ref.Position)
		r.placed.ReadyTimes = append(r.placed.ReadyTimes, next.ReadyTime)
		r.placed.TakeSlots = append(r.placed.TakeSlots, v.takesSlot())
		r.placedGroups = append(r.placedGroups, groupKey(v.Ref.QueueID, v.message.GroupKey))
		next.ReadyTime = time.UnixMicro(v.Ref.Created) // "promote" treats this time as no delay
	}

	r.updated.set(v.Ref.QueueID, v.Ref.Position, next.Flow)
	r.updated.ReadyTimes = append(r.updated.ReadyTimes, next.ReadyTime)
}

// steps returns the steps that change the older versions and choose their keys' new heads.
func (r *replacement) steps() (steps []step) {
	if len(r.running.Positions) > 0 {
		steps = append(steps, r.sql.ReplaceRunning.exec(r.running))
	}
	if len(r.refusedRows.Seqs) > 0 {
		steps = append(steps, r.sql.ReplaceRefused.exec(r.refusedRows))
	}
	if len(r.postponed.Names) > 0 {
		steps = append(steps, r.sql.ReplacePostpone.exec(r.postponed))
	}

	if len(r.dead.Positions) > 0 {
		steps = append(steps, r.sql.ReplaceDead.exec(r.dead))
	}
	if len(r.removed.Positions) > 0 {
		steps = append(steps, r.sql.SetFlows.exec(r.updated), r.sql.ReplaceCancel.exec(r.removed))
	}
	if len(r.dead.Positions)+len(r.removed.Positions) > 0 {
		steps = append(steps, r.promote())
	}

	if len(r.placed.Positions) > 0 {
		steps = append(steps, r.sql.ReplacePlace.each(r.placed, nil, func(ord *int) error {
			if r.placed.TakeSlots[*ord-1] {
				r.groups[r.placedGroups[*ord-1]]-- // replace_cancel reports the slot as freed
			}
			return nil
		}))
	}
	return steps
}
