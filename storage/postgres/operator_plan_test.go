package postgres_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// CheckClaims, Explain and Revoke use index lookups regardless of table statistics.
func TestOperatorPlan_OperatorsPlansArePinned(t *testing.T) {
	const rows = 5000
	d := newDatabase(t, false)
	q := queue(t, d.store, "plans")
	for _, at := range []string{"empty", "full", "all leased"} {
		t.Run("analysed "+at, func(t *testing.T) {
			d.exec(t, "TRUNCATE queuebox.message, queuebox.completed, queuebox.dead, queuebox.settlement")
			switch at {
			case "full":
				d.fill(t, q.ID, rows, pendingShape)
			case "all leased":
				d.fill(t, q.ID, rows, leasedShape)
			}
			d.exec(t, "VACUUM ANALYZE queuebox.message")
			d.exec(t, "ANALYZE queuebox.completed, queuebox.dead, queuebox.settlement, queuebox.queue")
			p := newPlanner(t, d)
			d.fill(t, q.ID, rows, pendingShape)
			d.fill(t, q.ID, rows, leasedShape)
			position := d.lines(t, "SELECT max(position)::text FROM queuebox.message WHERE queue_id = $1 AND state = 1", q.ID)[0]
			for _, n := range []int{1, 1000} {
				ids, positions, tokens := d.heldClaimArgs(t, q.ID, n)
				plan := p.explain(t, "check_claims", ids, positions, tokens)
				requireIndexPlan(t, "check_claims", plan)
				t.Logf("check claims: %d claims, %d buffers", n, plan.buffers())
				require.LessOrEqual(t, plan.buffers(), 5*n+10, "check_claims")
			}
			// Explain counts the messages ahead of the given one, so test both ends of the queue.
			for _, which := range []string{"min", "max"} {
				position := d.lines(t, "SELECT "+which+"(position)::text FROM queuebox.message WHERE queue_id = $1 AND state = 0", q.ID)[0]
				plan := p.explain(t, "explain", fmt.Sprint(q.ID), position)
				requireIndexPlan(t, "explain", plan)
				t.Logf("explain %s: %d buffers", which, plan.buffers())
				if which == "min" && at != "all leased" {
					require.LessOrEqual(t, plan.buffers(), 100, "explain")
				}
			}
			// SampleQueue must read only the requested number of rows.
			for name, args := range map[string][]string{"sample_ready": {"0", "10"}, "sample_delayed": {"10"}, "sample_keys": {"10"}} {
				plan := p.explain(t, name, append([]string{fmt.Sprint(q.ID)}, args...)...)
				requireIndexPlan(t, name, plan)
				require.LessOrEqual(t, plan.buffers(), 50, name)
			}
			for _, refund := range []string{"true", "false"} {
				created := d.lines(t, "SELECT quote_nullable(max(create_time)) FROM queuebox.message WHERE position = "+position)[0]
				d.exec(t, "UPDATE queuebox.message SET claim_time = create_time WHERE position = "+position)
				plan := p.explain(t, "revoke", fmt.Sprint(q.ID), position, refund, created, created)
				requireIndexPlan(t, "revoke", plan)
				require.LessOrEqual(t, plan.buffers(), 100, "revoke")
			}
		})
	}
}

// ListMessages does not scan a table that has no message in the requested states.
func TestOperatorPlan_ListMessagesSkipsTables(t *testing.T) {
	d := newDatabase(t, false)
	q := queue(t, d.store, "plans")
	d.fill(t, q.ID, 5000, pendingShape)
	d.exec(t, `INSERT INTO queuebox.dead (queue_id, position, create_time, ready_time, finish_time, state, action, dead_reason,
			priority, attempt, max_attempts, payload_bytes, wire_bytes, content_type, payload)
		SELECT queue_id, position + 1, now(), now(), now(), 4, 3, 1, 0, 1, 1, 100, 200, '', payload FROM queuebox.message`)
	p := newPlanner(t, d)
	for _, status := range []storage.Status{storage.StatusReady, storage.StatusCompleted, storage.StatusDead, storage.StatusCancelled} {
		rows := 5000
		if status == storage.StatusReady || status == storage.StatusDead {
			rows = 26 // the table that has such messages is read as far as the window reaches
		}
		for _, name := range []string{"message_find", "message_find_oldest"} {
			plan := p.explain(t, name, findArgs(q.ID, rows, status)...)
			requireIndexPlan(t, name, plan)
			require.LessOrEqual(t, plan.buffers(), 80, "%s: %s", name, status)
		}
	}
}
