package mongodb

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// groupBatch limits the groups in one transaction of SweepKeys, because each can have thousands of
// members to read.
const groupBatch = 16

// woken holds the fields that the documents of a [repair], a [group] and a [batchRecord] share.
type woken struct {
	ID   id[string] `bson:"_id"`
	Wake time.Time  `bson:"wake"`
}

// SweepKeys implements storage.Maintenance. The work that is due has a document with a "wake" field.
// There are no unused keys to delete, because ordering keys have no documents on MongoDB.
func (s *Store) SweepKeys(ctx context.Context, p storage.SweepKeysParams) (res storage.SweepKeysResult, err error) {
	if res.Now, err = s.Now(ctx); err != nil {
		return res, err
	}

	limit := min(max(p.Limit, 1), maintenanceBatch)
	due := doc("wake", doc("$lte", res.Now))
	// One query finds both the work that is due and the time of the next.
	found, complete, err := search[woken](ctx, s, query{index: indexWake, filter: doc("wake", doc("$exists", true)), sort: doc("wake", 1), limit: limit})
	if err != nil {
		return res, classify("find ordering keys", err)
	}
	if i := slices.IndexFunc(found, func(w *woken) bool { return w.Wake.After(res.Now) }); i >= 0 {
		res.NextWake = found[i].Wake
		found = found[:i]
	}

	full := len(found) == limit
	var (
		first time.Time
		errs  []error
	)
	if full {
		first = found[0].Wake
		// The earliest documents may all belong to one queue, so read on from the last turn too.
		turn := query{index: indexTurn, filter: due, sort: doc("queue", 1, "wake", 1), limit: limit}
		if !complete {
			// The records of batches stay due until all shards are back, and must not fill this page too.
			turn = turn.where("_id.kind", doc("$ne", kindBatch))
		}

		others, _, err := search[woken](ctx, s, turn.where("queue", doc("$gt", s.lastWoken.Load())))
		errs = append(errs, stepError("keys", 0, classify("find ordering keys", err)))
		s.lastWoken.Store(0)
		if len(others) == limit {
			s.lastWoken.Store(others[limit-1].ID.Queue)
		}
		found = append(others, found...)
	}

	continues := s.wakeRound.Continues(res.Now, first, full)
	errs = append(errs, s.sweepWoken(ctx, found, continues, &res), s.sweepClaimed(ctx, p.Claimed, &res))
	if !p.SkipScan {
		repairs, _, err := search[woken](ctx, s, tasks(taskRepair, maintenanceBatch, "wake", doc("$gt", res.Now)))
		errs = append(errs, stepError("keys", 0, classify("find ordering keys", err)))
		errs = append(errs, s.sweepWoken(ctx, repairs, false, &res), s.sweepGroups(ctx, p.After, &res))
	}

	return res, errors.Join(errs...)
}

// sweepWoken does the work that the documents ask for. continues reports that more may be due.
func (s *Store) sweepWoken(ctx context.Context, found []*woken, continues bool, res *storage.SweepKeysResult) error {
	var (
		errs    []error
		records []core.Key
	)
	for id, indexes := range byQueue(found, func(w *woken) storage.Ref { return storage.Ref{QueueID: w.ID.Queue} }) {
		var keys, groups []string
		for _, i := range indexes {
			switch w := found[i].ID; {
			case w.Kind == kindBatch:
				records = append(records, core.Key{QueueID: id, Name: w.Key})
			case w.Kind == kindGroup:
				groups = append(groups, storage.GroupPrefix+w.Key)
			case storage.IsGroup(w.Key):
				groups = append(groups, w.Key)
			default:
				keys = append(keys, w.Key)
			}
		}

		batches := slices.Collect(slices.Chunk(groups, groupBatch))
		if len(keys) > 0 {
			batches = slices.Insert(batches, 0, keys)
		}
		for _, batch := range batches {
			more, err := s.sweepKeys(ctx, id, res, func(t *tx, q *queue) error { return t.repair(q, batch) })
			res.More = res.More || (continues && err == nil)
			errs = append(errs, stepError("keys", id, err))
			if (more && storage.IsGroup(batch[0])) || err != nil {
				break
			}
		}
	}

	err := s.examineBatches(ctx, core.SortKeys(records), res)
	res.More = res.More || (continues && len(records) > 0 && err == nil)
	return errors.Join(append(errs, err)...)
}

// sweepClaimed examines those of the groups that have a rate, or whose limits are being changed.
func (s *Store) sweepClaimed(ctx context.Context, claimed []storage.GroupRef, res *storage.SweepKeysResult) error {
	var errs []error
	for id, indexes := range byQueue(claimed, func(g storage.GroupRef) storage.Ref { return storage.Ref{QueueID: g.QueueID} }) {
		groups := core.Map(indexes, func(i int) storage.GroupRef { return claimed[i] })
		q, err := s.readQueue(ctx, id)
		if err == nil {
			limits := q.Settings.GroupLimits()
			groups = slices.DeleteFunc(groups, func(g storage.GroupRef) bool { return q.Regroup == "" && limits(g.Name).MaxClaimsPerSecond <= 0 })
			err = s.examineGroups(ctx, q, core.Map(groups, func(g storage.GroupRef) string { return g.Name }), false, res)
		}
		if err = stepError("keys", id, classify("examine groups", err)); err != nil {
			res.Retry = append(res.Retry, groups...)
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}

// sweepGroups examines a page of all groups, as a last resort. It also corrects their numbers of
// admitted members, and deletes the documents of idle groups.
func (s *Store) sweepGroups(ctx context.Context, after int64, res *storage.SweepKeysResult) error {
	found, _, err := search[group](ctx, s, tasks(taskGroup, maintenanceBatch, "at", doc("$gte", after)))
	if len(found) == maintenanceBatch {
		res.Next = found[len(found)-1].At + 1
	}
	errs := append(make([]error, 0, 1+len(found)), stepError("keys", 0, classify("find groups", err)))
	for id, indexes := range byQueue(found, func(g *group) storage.Ref { return storage.Ref{QueueID: g.Queue} }) {
		q, err := s.readQueue(ctx, id)
		if err == nil {
			err = s.examineGroups(ctx, q, core.Map(indexes, func(i int) string { return found[i].ID.Key }), true, res)
		}
		errs = append(errs, stepError("keys", id, classify("examine groups", err)))
	}
	return errors.Join(errs...)
}

// examineGroups updates the named groups. It locks the queue only if a dry run shows that one of
// them needs a change.
func (s *Store) examineGroups(ctx context.Context, q *queue, names []string, recount bool, res *storage.SweepKeysResult) error {
	q.Now = res.Now
	for batch := range slices.Chunk(names, groupBatch) {
		examine := func(t *tx, _ *queue) error {
			t.recountsGroups = recount
			for _, name := range batch {
				t.groups.Note(q.Queue, name, false)
			}
			return nil
		}
		var dry tx
		dry.begin(ctx, s)
		dry.queues[q.Queue] = q
		err := cmp.Or(examine(&dry, q), dry.updateGroups())
		if err == nil && (dry.changedBytes > 0 || len(dry.writes) > 0) {
			_, err = s.sweepKeys(ctx, q.Queue, res, examine)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// sweepKeys runs one transaction of SweepKeys, and adds its result to res. It returns tx.more.
func (s *Store) sweepKeys(ctx context.Context, id int64, res *storage.SweepKeysResult, fn func(*tx, *queue) error) (bool, error) {
	last, err := s.transactIn(ctx, "repair keys", scope{queues: []int64{id}}, withQueue(id, fn))
	if err != nil {
		return false, err
	}
	last.report(res)
	return last.more, nil
}

// report adds the result of a committed transaction to res.
func (t *tx) report(res *storage.SweepKeysResult) {
	res.Ready = core.Union(res.Ready, t.ready...)
	res.More = res.More || t.more
	res.NextWake = core.Earlier(res.NextWake, t.nextWake)
}

// repair carries out the requests with the given names (see [repair]), and deletes the document of
// each that it completes.
func (t *tx) repair(q *queue, names []string) error {
	var roles []string
	t.repairs = map[core.Key]bool{}
	for _, name := range names {
		k := core.Key{QueueID: q.Queue, Name: name}
		t.repairs[k] = true
		if name != "" && !storage.IsGroup(name) {
			t.keys[k] = true
			roles = append(roles, roleSuperseding+name)
		}
	}

	if len(roles) > 0 {
		// updateHeads continues the work of these messages.
		err := each(t.ctx, t.store, inRoles(q.Queue, doc("$in", roles), 0), func(m *message) bool { return t.track(m) != nil })
		if err != nil {
			return err
		}
	}

	all := core.Key{QueueID: q.Queue}
	moreBlockers := false
	if t.repairs[all] && !q.blocksOnDead() {
		blockers, err := find[message](t.ctx, t.store, inSlots(q.Queue, slotBlocker, maintenanceBatch))
		if err != nil {
			return err
		}
		moreBlockers = len(blockers) == maintenanceBatch
		for _, m := range blockers {
			t.keys[core.Key{QueueID: q.Queue, Name: m.OrderingKey}] = true
		}
	}

	if err := t.updateHeads(); err != nil {
		return err
	}

	if t.repairs[all] {
		if err := t.regroup(q); err != nil {
			return err
		}
		if moreBlockers || q.Regroup != "" {
			t.more = true
			t.requestRepair(all, q.Now)
		}
	}

	var done []id[string]
	for k := range t.repairs {
		done = append(done, id[string]{q.Queue, kindRepair, k.Name})
		if name, ok := strings.CutPrefix(k.Name, storage.GroupPrefix); ok {
			t.groups.Note(q.Queue, name, false)
		}
	}
	if len(done) > 0 {
		t.writes = append(t.writes, deleteAll(q.Queue, done))
	}
	return nil
}
