package diagnosis

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/dustin/go-humanize"
	"github.com/dustin/go-humanize/english"

	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/storage"
)

// This file diagnoses a queue from the dead letters that it holds. The history plays no part,
// so the problem survives a restart, and ends as soon as they are redriven or purged.

const (
	// Dead letters are a problem if manyDead of them died within deadSpan, in the last deadMemory.
	manyDead   = 10
	deadSpan   = time.Hour
	deadMemory = 24 * time.Hour
	// deadSample is enough to decide: so many deaths in deadMemory always include manyDead in one
	// deadSpan.
	deadSample = manyDead * int(deadMemory/deadSpan)
	// deadPages limits the search among older dead letters.
	deadPages = 4
)

// findDead samples the dead letters of the last deadMemory, and describes them if they are a problem.
func (dg *Diagnoser) findDead(ctx context.Context, d *diagnosis) error {
	if d.keepsRejected {
		return nil
	}

	recent, err := dg.sampleDead(ctx, d)
	if err != nil {
		return err
	}
	d.recentDead = len(recent)
	crowd := worstSpan(recent)
	if len(crowd) < manyDead {
		return nil
	}

	group := mainGroup(crowd)
	members := 0
	for i := range recent {
		if recent[i].ErrorGroup() == group {
			members++
		}
	}

	total := "at least " + humanize.Comma(int64(len(recent)))
	if st, err := dg.catalog.Counts.Recount(ctx, d.queue); err == nil && st.Dead >= int64(len(recent)) {
		total = humanize.Comma(st.Dead)
		if st.Estimated.Has(storage.StatusDead) {
			total = "about " + total
		}
	}

	d.dead = QueueFinding{
		Cause:   api.CauseDeadLettersGrowing,
		Problem: true,
		Command: d.command(fmt.Sprintf("redrive --error-group=%s --finished-since=24h", group.ID())),
		Description: fmt.Sprintf("The queue has %s dead letters.%s%s It accounts for %d of %d recent ones. Fix the cause and redrive them, or purge them.",
			total, naming("The main error is", cmp.Or(group.Pattern, group.Code, api.DeadReasonName(group.Reason))), naming("Its task is", group.Task), members, len(recent)),
	}
	return nil
}

// sampleDead returns up to deadSample dead letters of the last deadMemory, in the order of their deaths.
func (dg *Diagnoser) sampleDead(ctx context.Context, d *diagnosis) (dead []storage.Message, _ error) {
	call, cancel := dg.db.Statement(ctx)
	defer cancel()
	p := storage.ListMessagesParams{QueueID: d.queue.ID, States: []storage.State{storage.StateDead}, MinFinishTime: d.Now.Add(-deadMemory), Bounded: true}
	for range deadPages {
		p.Limit = deadSample - len(dead)
		page, err := dg.db.ListMessages(call, p)
		if err != nil {
			return nil, err
		}
		dead = append(dead, page.Messages...)
		p.Before = page.Next
		if page.Next == 0 || len(dead) == deadSample {
			break
		}
	}
	slices.SortFunc(dead, func(a, b storage.Message) int { return a.FinishTime.Compare(b.FinishTime) })
	return dead, nil
}

// worstSpan returns the most dead letters that died within deadSpan. dead is sorted by finish time.
func worstSpan(dead []storage.Message) (worst []storage.Message) {
	first := 0
	for last := range dead {
		for dead[last].FinishTime.Sub(dead[first].FinishTime) > deadSpan {
			first++
		}
		if last+1-first >= len(worst) {
			worst = dead[first : last+1]
		}
	}
	return worst
}

// mainGroup returns the largest error group among dead.
func mainGroup(dead []storage.Message) (largest storage.ErrorGroup) {
	sizes := map[storage.ErrorGroup]int{}
	for i := range dead {
		g := dead[i].ErrorGroup()
		sizes[g]++
		if sizes[g] >= sizes[largest] {
			largest = g
		}
	}
	return largest
}

// explainEmpty describes a queue without unfinished messages. They may all have died.
func (d *diagnosis) explainEmpty() {
	if d.recentDead == 0 {
		d.add(QueueFinding{Cause: api.CauseEmpty, Command: d.command("messages list")}, "The queue has no unfinished messages.")
		return
	}
	d.add(QueueFinding{Cause: api.CauseEmpty, Command: d.command("messages errors")},
		"The queue has no unfinished messages. It has %s from the last 24 hours.", english.Plural(d.recentDead, "dead letter", ""))
}
