package stress

import "github.com/queuebox/queuebox/test/e2e"

// queries holds one engine's SQL for inspecting the database.
type queries struct {
	// The conflicts query finds ordering keys that have two unblocked messages or two unexpired
	// leases. The stuck query finds messages that can never be claimed. countLive and listLive
	// count and list the unfinished messages. finalStates returns every message's state and finish
	// time.
	conflicts, stuck, countLive, listLive, finalStates string
	// dead is a query for a random sample of dead letters and their finish times.
	dead string
	// deadlocks is a query for the cumulative deadlock count. It is empty if the test does not
	// count deadlocks on this engine.
	deadlocks string
	// serverWide is true if the deadlock count includes other databases, and thus other tests.
	serverWide bool
	// messagesPerDeadlock sets the tolerated deadlock rate: 500 allows one deadlock per 500
	// messages. If it is zero, any deadlock fails the test.
	messagesPerDeadlock int
}

var queriesByEngine = map[string]queries{
	e2e.EnginePostgres: {
		conflicts: `SELECT 'two heads', key_id, array_agg(position)::text FROM queuebox.message WHERE stage < 2 AND key_id IS NOT NULL GROUP BY key_id HAVING count(*) > 1
				UNION ALL
				SELECT 'two leases', key_id, array_agg(position)::text FROM queuebox.message WHERE key_id IS NOT NULL AND state = 1 AND lease_end > clock_timestamp() GROUP BY key_id HAVING count(*) > 1`,
		stuck: `SELECT 'no head', k.key_id, count(*) FROM queuebox.ordering_key k JOIN queuebox.message m ON m.key_id = k.key_id
				WHERE NOT EXISTS (SELECT 1 FROM queuebox.dead d WHERE d.queue_id = k.queue_id AND d.position = k.blocked_by AND d.state = 4)
				GROUP BY k.key_id HAVING count(*) FILTER (WHERE m.stage < 2) <> 1
				UNION ALL
				SELECT 'parked without a key', position, 1 FROM queuebox.message WHERE stage = 2 AND key_id IS NULL
				UNION ALL
				SELECT 'delayed past its time', position, 1 FROM queuebox.message WHERE state = 0 AND stage < 2 AND attempt >= max_attempts`,
		countLive: `SELECT count(*) FROM queuebox.message`,
		listLive: `SELECT m.position, m.stage, m.state, m.attempt, m.max_attempts, m.ready_time, m.lease_end, m.cancel_requested, k.name, k.blocked_by
				FROM queuebox.message m LEFT JOIN queuebox.ordering_key k ON k.key_id = m.key_id ORDER BY k.name, m.position LIMIT 40`,
		finalStates: `SELECT queue_id, (extract(epoch FROM create_time) * 1000000)::bigint, position, state::bigint, 0::double precision FROM queuebox.message
				UNION ALL SELECT queue_id, (extract(epoch FROM create_time) * 1000000)::bigint, position, 2, extract(epoch FROM finish_time)::double precision FROM queuebox.completed
				UNION ALL SELECT queue_id, (extract(epoch FROM create_time) * 1000000)::bigint, position, state, extract(epoch FROM finish_time)::double precision FROM queuebox.dead`,
		dead:      `SELECT queue_id, (extract(epoch FROM create_time) * 1000000)::bigint, position, extract(epoch FROM finish_time)::double precision FROM queuebox.dead WHERE state = 4 ORDER BY random() LIMIT 20`,
		deadlocks: `SELECT deadlocks FROM pg_stat_database WHERE datname = current_database()`,
	},
	e2e.EngineSQLite: {
		conflicts: `SELECT 'two heads', key_id, group_concat(id) FROM message WHERE stage < 2 AND key_id IS NOT NULL GROUP BY key_id HAVING count(*) > 1
			UNION ALL
			SELECT 'two leases', key_id, group_concat(id) FROM message WHERE key_id IS NOT NULL AND state = 1 AND lease_end > unixepoch('subsec') * 1000 GROUP BY key_id HAVING count(*) > 1`,
		stuck: `SELECT 'no head', k.key_id, count(*) FROM ordering_key k JOIN message m ON m.key_id = k.key_id
			WHERE NOT EXISTS (SELECT 1 FROM dead d WHERE d.queue_id = k.queue_id AND d.id = k.blocked_by / 2 AND d.state = 4)
			GROUP BY k.key_id HAVING count(*) FILTER (WHERE m.stage < 2) <> 1
			UNION ALL
			SELECT 'parked without a key', id, 1 FROM message WHERE stage = 2 AND key_id IS NULL
			UNION ALL
			SELECT 'delayed past its time', id, 1 FROM message WHERE state = 0 AND stage < 2 AND attempt >= max_attempts`,
		countLive: `SELECT count(*) FROM message`,
		listLive: `SELECT m.id, m.stage, m.state, m.attempt, m.max_attempts, m.ready_time, m.lease_end, m.cancel_requested, k.name, k.blocked_by
			FROM message m LEFT JOIN ordering_key k ON k.key_id = m.key_id ORDER BY k.name, m.id LIMIT 40`,
		finalStates: `SELECT queue_id, 1000 * create_time, id * 2 + (key_id IS NOT NULL), state, 0.0 FROM message
			UNION ALL SELECT queue_id, 1000 * create_time, id * 2 + (ordering_key <> ''), 2, finish_time / 1000.0 FROM completed
			UNION ALL SELECT queue_id, 1000 * create_time, id * 2 + (ordering_key <> ''), state, finish_time / 1000.0 FROM dead`,
		dead: `SELECT queue_id, 1000 * create_time, id * 2 + (ordering_key <> ''), finish_time / 1000.0 FROM dead WHERE state = 4 ORDER BY random() LIMIT 20`,
	},
	e2e.EngineMySQL: {
		conflicts: `SELECT 'two heads', key_id, group_concat(id) FROM message WHERE stage < 2 AND key_id IS NOT NULL GROUP BY key_id HAVING count(*) > 1
			UNION ALL
			SELECT 'two leases', key_id, group_concat(id) FROM message WHERE key_id IS NOT NULL AND state = 1 AND lease_end > sysdate(6) GROUP BY key_id HAVING count(*) > 1`,
		stuck: `SELECT 'no head', k.key_id, count(*) FROM ordering_key k JOIN message m ON m.key_id = k.key_id
			WHERE NOT EXISTS (SELECT 1 FROM dead d WHERE d.queue_id = k.queue_id AND d.id = k.blocked_by DIV 2 AND d.state = 4)
			GROUP BY k.key_id HAVING sum(m.stage < 2) <> 1
			UNION ALL
			SELECT 'parked without a key', id, 1 FROM message WHERE stage = 2 AND key_id IS NULL
			UNION ALL
			SELECT 'delayed past its time', id, 1 FROM message WHERE state = 0 AND stage < 2 AND attempt >= max_attempts`,
		countLive: `SELECT count(*) FROM message`,
		listLive: `SELECT m.id, m.stage, m.state, m.attempt, m.max_attempts, m.ready_time, m.lease_end, m.cancel_requested, k.name, k.blocked_by
			FROM message m LEFT JOIN ordering_key k ON k.key_id = m.key_id ORDER BY k.name, m.id LIMIT 40`,
		finalStates: `SELECT queue_id, timestampdiff(MICROSECOND, '1970-01-01', create_time), id * 2 + (key_id IS NOT NULL), state, 0e0 FROM message
			UNION ALL SELECT queue_id, timestampdiff(MICROSECOND, '1970-01-01', create_time), id * 2 + (ordering_key <> ''), 2, timestampdiff(MICROSECOND, '1970-01-01', finish_time) / 1e6 FROM completed
			UNION ALL SELECT queue_id, timestampdiff(MICROSECOND, '1970-01-01', create_time), id * 2 + (ordering_key <> ''), state, timestampdiff(MICROSECOND, '1970-01-01', finish_time) / 1e6 FROM dead`,
		dead:       `SELECT queue_id, timestampdiff(MICROSECOND, '1970-01-01', create_time), id * 2 + (ordering_key <> ''), timestampdiff(MICROSECOND, '1970-01-01', finish_time) / 1e6 FROM dead WHERE state = 4 ORDER BY rand() LIMIT 20`,
		deadlocks:  `SELECT count FROM information_schema.innodb_metrics WHERE name = 'lock_deadlocks'`,
		serverWide: true,
		// InnoDB locks adjacent entries when it checks a unique index. Transactions that unblock
		// messages of adjacent ordering keys therefore deadlock occasionally and are retried (D2).
		// A wrong lock order would cause hundreds of deadlocks.
		messagesPerDeadlock: 500,
	},
	e2e.EngineMSSQL: {
		conflicts: `SELECT 'two heads', key_id, string_agg(CAST(id AS varchar(20)), ',') FROM queuebox.message WHERE stage < 2 AND key_id IS NOT NULL GROUP BY key_id HAVING count(*) > 1
			UNION ALL
			SELECT 'two leases', key_id, string_agg(CAST(id AS varchar(20)), ',') FROM queuebox.message WHERE key_id IS NOT NULL AND state = 1 AND lease_end > sysutcdatetime() GROUP BY key_id HAVING count(*) > 1`,
		stuck: `SELECT 'no head', k.key_id, count(*) FROM queuebox.ordering_key k JOIN queuebox.message m ON m.key_id = k.key_id
			WHERE NOT EXISTS (SELECT 1 FROM queuebox.dead d WHERE d.queue_id = k.queue_id AND d.id = k.blocked_by / 2 AND d.state = 4)
			GROUP BY k.key_id HAVING sum(CASE WHEN m.stage < 2 THEN 1 ELSE 0 END) <> 1
			UNION ALL
			SELECT 'parked without a key', id, 1 FROM queuebox.message WHERE stage = 2 AND key_id IS NULL
			UNION ALL
			SELECT 'delayed past its time', id, 1 FROM queuebox.message WHERE state = 0 AND stage < 2 AND attempt >= max_attempts`,
		countLive: `SELECT count(*) FROM queuebox.message`,
		listLive: `SELECT TOP (40) m.id, m.stage, m.state, m.attempt, m.max_attempts, m.ready_time, m.lease_end, m.cancel_requested, k.name, k.blocked_by
			FROM queuebox.message m LEFT JOIN queuebox.ordering_key k ON k.key_id = m.key_id ORDER BY k.name, m.id`,
		finalStates: `SELECT queue_id, datediff_big(MICROSECOND, '1970-01-01', create_time), id * 2 + CASE WHEN key_id IS NULL THEN 0 ELSE 1 END, CAST(state AS bigint), 0e0 FROM queuebox.message
			UNION ALL SELECT queue_id, datediff_big(MICROSECOND, '1970-01-01', create_time), id * 2 + CASE WHEN datalength(ordering_key) = 0 THEN 0 ELSE 1 END, 2, datediff_big(MICROSECOND, '1970-01-01', finish_time) / 1e6 FROM queuebox.completed
			UNION ALL SELECT queue_id, datediff_big(MICROSECOND, '1970-01-01', create_time), id * 2 + CASE WHEN datalength(ordering_key) = 0 THEN 0 ELSE 1 END, state, datediff_big(MICROSECOND, '1970-01-01', finish_time) / 1e6 FROM queuebox.dead`,
		dead: `SELECT TOP (20) queue_id, datediff_big(MICROSECOND, '1970-01-01', create_time), id * 2 + CASE WHEN datalength(ordering_key) = 0 THEN 0 ELSE 1 END, datediff_big(MICROSECOND, '1970-01-01', finish_time) / 1e6 FROM queuebox.dead WHERE state = 4 ORDER BY newid()`,
	},
}

func (r *run) sql() queries { return queriesByEngine[r.engine.Name] }
