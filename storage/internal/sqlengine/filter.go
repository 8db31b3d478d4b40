package sqlengine

import (
	"encoding/json"
	"fmt"

	"github.com/queuebox/queuebox/storage"
)

// filterArgs returns the arguments for the {{filter}} SQL fragments. The states and dead_reasons
// arguments are bit sets; an empty set matches every message.
func filterArgs(v Values, p storage.ListMessagesParams) ([]Arg, error) {
	codes, err := rowList(p.ReasonCodes)
	if err != nil {
		return nil, fmt.Errorf("reason codes: %w", err)
	}
	return args(
		arg("queue_id", p.QueueID),
		arg("states", bits(p.States)),
		arg("dead_reasons", bits(p.DeadReasons)),
		arg("ordering_key", v.Name(storage.JoinKey(p.OrderingKey, p.GroupKey))),
		arg("reason_codes", v.List(codes)),
		arg("error_contains", v.Text(p.ErrorContains)),
		arg("worker_id", v.Text(p.WorkerID)),
		arg("min_create_time", v.Time(p.MinCreateTime)),
		arg("max_create_time", v.Time(p.MaxCreateTime)),
	), nil
}

// bits returns a bit set containing the listed values.
func bits[T ~int16](list []T) int32 {
	var set int32
	for _, n := range list {
		set |= 1 << n
	}
	return set
}

// rowList encodes values as a JSON list of one-column rows, or returns nil if there are none.
func rowList[T any](list []T) ([]byte, error) {
	if len(list) == 0 {
		return nil, nil
	}
	rows := make([][1]T, len(list))
	for i, v := range list {
		rows[i][0] = v
	}
	return json.Marshal(rows)
}
