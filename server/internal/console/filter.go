package console

import (
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/storage"
)

// filterField is a URL parameter that adds a condition to the filter.
type filterField struct {
	Name string
	// Label names the field in the filter form. A field without one has no input there.
	Label, Placeholder string
	// condition precedes the value in the description of the filter.
	condition string
	// set adds the condition to a filter. It returns advice if the value is invalid.
	set func(f *api.Filter, value string) string
}

func filterFields() []filterField {
	text := func(field func(*api.Filter) *string) func(*api.Filter, string) string {
		return func(f *api.Filter, value string) string {
			*field(f) = value
			return ""
		}
	}
	instant := func(field func(*api.Filter) *time.Time) func(*api.Filter, string) string {
		return func(f *api.Filter, value string) string {
			*field(f) = parseTime(value)
			if field(f).IsZero() {
				return "a UTC time such as 2026-01-31 12:00"
			}
			return ""
		}
	}

	const clock = "YYYY-MM-DD hh:mm"
	return []filterField{
		{"search", "", "", "mentions", text(func(f *api.Filter) *string { return &f.Search })},
		{"task", "Task", "", "task is", text(func(f *api.Filter) *string { return &f.Task })},
		{"key", "Ordering key", "", "ordering key is", text(func(f *api.Filter) *string { return &f.OrderingKey })},
		{"group", "Group", "", "group is", text(func(f *api.Filter) *string { return &f.GroupKey })},
		{"batch", "Member of batch", "", "batch is", text(func(f *api.Filter) *string { return &f.BatchKey })},
		{"batch_queue", "Batch's home queue", "Any queue", "batch's home queue is", text(func(f *api.Filter) *string { return &f.BatchQueue })},
		{"after_batch", "Callback of batch", "", "callback of batch", text(func(f *api.Filter) *string { return &f.AfterBatch })},
		{"error", "Error contains", "", "error contains", text(func(f *api.Filter) *string { return &f.ErrorContains })},
		{"worker", "Worker", "", "worker is", text(func(f *api.Filter) *string { return &f.WorkerID })},
		{"attribute", "Attribute", "name=value", "has the attribute", setAttribute},
		{"since", "Enqueued since (UTC)", clock, "enqueued since", instant(func(f *api.Filter) *time.Time { return &f.MinCreateTime })},
		{"before", "Enqueued before (UTC)", clock, "enqueued before", instant(func(f *api.Filter) *time.Time { return &f.MaxCreateTime })},
		{"finished_since", "Finished since (UTC)", clock, "finished since", instant(func(f *api.Filter) *time.Time { return &f.MinFinishTime })},
		{"finished_before", "Finished before (UTC)", clock, "finished before", instant(func(f *api.Filter) *time.Time { return &f.MaxFinishTime })},
		{"error_group", "", "", "error group is", text(func(f *api.Filter) *string { return &f.ErrorGroup })},
	}
}

func setAttribute(f *api.Filter, entry string) string {
	name, value, ok := strings.Cut(entry, "=")
	if !ok {
		return "the form name=value"
	}
	f.Attributes = map[string]string{name: value}
	return ""
}

// parseTime accepts RFC 3339 and the times that the console shows, with or without their end. It
// returns the zero time for other text.
func parseTime(text string) time.Time {
	for _, layout := range []string{time.RFC3339, time.DateTime + " UTC", time.DateTime, "2006-01-02 15:04", time.DateOnly} {
		t, err := time.Parse(layout, strings.TrimSpace(text))
		if err == nil {
			return t
		}
	}
	return time.Time{}
}

// filterParams lists the URL parameters that parseFilter reads.
func filterParams() []string {
	fields := filterFields()
	names := make([]string, 0, len(fields)+2)
	names = append(names, "status", "id")
	for _, field := range fields {
		names = append(names, field.Name)
	}
	return names
}

// parseStatus returns the status with the given name, or 0 if there is none.
func parseStatus(name string) storage.Status {
	for _, s := range storage.Statuses() {
		if s.String() == name {
			return s
		}
	}
	return 0
}

// parseFilter converts URL parameters to a filter. It also returns a description of each condition
// other than the status. It refuses an empty parameter, because ignoring it would widen the filter.
func parseFilter(v url.Values) (f api.Filter, conditions []string, _ error) {
	for _, name := range filterParams() {
		if slices.Contains(v[name], "") {
			return f, nil, api.InvalidField(api.ReasonInvalidArgument, name, "is empty; give it a value or omit it")
		}
	}

	if v.Has("status") {
		status := parseStatus(v.Get("status"))
		if status == 0 {
			return f, nil, api.InvalidField(api.ReasonInvalidArgument, "status", "is %q; use one of %v", v.Get("status"), storage.Statuses())
		}
		f.Statuses = []storage.Status{status}
	}

	f.MessageIDs = v["id"]
	if len(f.MessageIDs) > 0 {
		conditions = append(conditions, plural(len(f.MessageIDs), "selected message"))
	}

	for _, field := range filterFields() {
		value := v.Get(field.Name)
		if value == "" {
			continue
		}
		advice := field.set(&f, value)
		if advice != "" {
			return f, nil, api.InvalidField(api.ReasonInvalidArgument, field.Name, "is %q; use %s", value, advice)
		}
		conditions = append(conditions, field.condition+" “"+value+"”")
	}
	return f, conditions, nil
}

// filter parses the request's filter. A search covers the payloads if the user may read them.
func (r *request) filter() (api.Filter, []string, error) {
	f, conditions, err := parseFilter(r.http.Form)
	f.SearchPayload = f.Search != "" && r.CanManage(r.Queue)
	return f, conditions, err
}

// FilterLink returns a URL for path that keeps the request's queue and filter parameters. pairs
// holds alternating names and values of parameters to add or replace.
func (r *request) FilterLink(path string, pairs ...any) string {
	query := url.Values{"queue": {r.Queue}}
	for _, name := range append(filterParams(), "list") {
		if r.Param(name) != "" {
			query[name] = r.http.Form[name]
		}
	}
	return withQuery(path, query, pairs)
}

// unlessEdited returns the value that a text field was filled with, unless the user has changed
// it. Browsers remove line breaks from such fields.
func unlessEdited(filled, submitted string) string {
	if submitted != "" && submitted == strings.NewReplacer("\r", "", "\n", "").Replace(filled) {
		return filled
	}
	return submitted
}

// ListQuery returns the query of a filtered list, or "" if the list has no filter. A message's page
// passes it on to its actions in the parameter "list".
func (r *request) ListQuery() string {
	address := r.FilterLink("", "queue", "", "list", "")
	return strings.TrimPrefix(address, "?")
}

// ListLink returns the address of the list from which the user came to an action.
func (r *request) ListLink() string {
	query, err := url.ParseQuery(r.Param("list"))
	if err != nil || len(query) == 0 {
		return r.FilterLink("/messages", "id", "", "list", "")
	}
	return withQuery("/messages", query, []any{"queue", r.Queue})
}
