package console

import (
	"cmp"
	"errors"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/queuebox/queuebox/internal/duration"
	"github.com/queuebox/queuebox/server/internal/admin"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/diagnosis"
	"github.com/queuebox/queuebox/storage"
)

// setting is one field of the settings form.
type setting struct {
	// Name is the field's path in the API.
	Name, Label, Help string
	// Unlimited is set only for settings in which zero means no limit. It is the text to display
	// instead of zero.
	Unlimited string
	// field points into a storage.QueueSettings.
	field any
}

func settingsOf(s *storage.QueueSettings) []setting {
	return []setting{
		{"default_lease_ms", "Lease", "Used when a worker does not request a duration.", "", &s.DefaultLease},
		{"min_lease_ms", "Minimum lease", "The shortest lease that a worker may request.", "", &s.MinLease},
		{"max_lease_ms", "Maximum lease", "The longest lease that a worker may request.", "", &s.MaxLease},
		{"max_attempts", "Maximum attempts", "Applies to every message that has no limit of its own.", "No limit", &s.MaxAttempts},
		{"max_attempt_duration_ms", "Maximum attempt duration", "A lease cannot be renewed beyond it.", "No limit", &s.MaxAttemptDuration},
		{"retry_policy.min_backoff_ms", "First retry delay", "The delay after the first failed attempt.", "", &s.Retry.Min},
		{"retry_policy.max_backoff_ms", "Maximum retry delay", "Longer delays are capped.", "", &s.Retry.Max},
		{"retry_policy.multiplier", "Retry multiplier", "The growth of the delay per attempt, from 1 to 10.", "", &s.Retry.Multiplier},
		{"retry_policy.jitter", "Retry jitter", "The random part of a delay, from 0 to 1.", "", &s.Retry.Jitter},
		{"max_in_flight", "In-flight limit", "Messages that may run at the same time.", "No limit", &s.MaxInFlight},
		{"max_claims_per_second", "Rate limit", "Claims per second across all replicas.", "No limit", &s.MaxClaimsPerSecond},
		{"max_in_flight_per_group", "Running per group", "Messages of one group that may run at the same time.", "No limit", &s.PerGroup.MaxInFlight},
		{"max_claims_per_second_per_group", "Claims per group", "Claims per second in each group.", "No limit", &s.PerGroup.MaxClaimsPerSecond},
		{"max_messages", "Backlog limit", "Enqueues fail at this many unfinished messages.", "No limit", &s.MaxMessages},
		{"completed_retention_ms", "Keep completed messages", "Idempotency keys last equally long.", "", &s.CompletedRetention},
		{"dead_retention_ms", "Keep dead letters", "Older dead letters are deleted.", "Forever", &s.DeadRetention},
		{"ordering_mode", "After a dead letter", "The effect on later messages with its ordering key.", "", &s.Ordering},
	}
}

// text returns the setting as it appears in the form. It is empty if there is no limit.
func (s *setting) text() (text string) {
	switch v := s.field.(type) {
	case *time.Duration:
		text = duration.Format(*v)
		if parsed, _ := duration.Parse(text); parsed != *v {
			text = v.String() // Format has rounded the value
		}
	case *int32:
		text = strconv.Itoa(int(*v))
	case *int64:
		text = strconv.FormatInt(*v, 10)
	case *float64:
		text = strconv.FormatFloat(*v, 'f', -1, 64)
	case *storage.OrderingMode:
		switch *v {
		case storage.OrderingSkipDead:
			text = "continue"
		case storage.OrderingBlockOnDead:
			text = "block"
		}
	}
	if s.Unlimited != "" && (text == "0" || text == "0s") {
		return ""
	}
	return text
}

// parse stores a submitted value in the setting's field.
func (s *setting) parse(text string) (err error) {
	if s.Unlimited != "" {
		text = cmp.Or(text, "0")
	}

	switch v := s.field.(type) {
	case *time.Duration:
		*v, err = duration.Parse(text)
	case *int32:
		var n int64
		n, err = strconv.ParseInt(text, 10, 32)
		*v = int32(n)
	case *int64:
		*v, err = strconv.ParseInt(text, 10, 64)
	case *float64:
		*v, err = strconv.ParseFloat(text, 64)
	case *storage.OrderingMode:
		switch text {
		case "continue":
			*v = storage.OrderingSkipDead
		case "block":
			*v = storage.OrderingBlockOnDead
		default:
			err = errors.New("expected continue or block")
		}
	}
	if _, ok := errors.AsType[*strconv.NumError](err); ok {
		return api.InvalidField(api.ReasonInvalidArgument, s.Name, "is %q, which is not a valid number for this setting", text)
	} else if err != nil {
		return api.InvalidField(api.ReasonInvalidArgument, s.Name, "%v", err)
	}
	return nil
}

type settingValue struct {
	setting

	Value string
	Owner api.Owner
}

func settingValues(s *storage.QueueSettings) []settingValue {
	fields := settingsOf(s)
	values := make([]settingValue, len(fields))
	owners := api.OwnersOf(s)
	for i, field := range fields {
		values[i] = settingValue{setting: field, Value: field.text(), Owner: owners[field.Name]}
	}
	return values
}

type settingsForm struct {
	Fields []settingValue
	// ETag makes the update fail if another user has changed the queue since the form was loaded.
	ETag string
	// PausedGroups holds the names of the paused groups, in order.
	PausedGroups []string
	// CanPauseDefault reports that the queue has a default group, which is not paused.
	CanPauseDefault bool
}

func newSettingsForm(q *storage.Queue, etag string) settingsForm {
	return settingsForm{
		Fields:          settingValues(&q.QueueSettings),
		ETag:            etag,
		PausedGroups:    diagnosis.PausedGroups(q),
		CanPauseDefault: api.LimitsGroups(&q.QueueSettings) && !q.GroupLimits()("").Paused,
	}
}

func (c *console) settings(r *request) error {
	q, err := c.Admin.GetQueue(r.ctx, r.caller, r.Queue)
	if err != nil {
		return err
	}
	return c.show(r, "settings", newSettingsForm(&q, admin.ETag(q)))
}

func (c *console) saveSettings(r *request) error {
	q, err := c.Admin.GetQueue(r.ctx, r.caller, r.Queue)
	if err != nil {
		return err
	}

	form := newSettingsForm(&q, r.Param("etag"))
	var changed []string
	for i := range form.Fields {
		f := &form.Fields[i]
		if text := strings.TrimSpace(r.Param(f.Name)); text != f.Value && r.http.Form.Has(f.Name) {
			f.Value = text
			changed = append(changed, f.Name)
			err = cmp.Or(err, f.parse(text))
		}
	}

	var reset []string
	for _, name := range r.http.Form["reset"] {
		if !slices.Contains(changed, name) { // a new value wins over the box
			reset = append(reset, name)
		}
	}

	if err == nil && len(changed)+len(reset) > 0 {
		spec := api.QueueSpec{Name: r.Queue, Settings: api.Pick(&q.QueueSettings, changed...), ETag: form.ETag}
		_, err = c.Admin.UpdateQueue(r.ctx, r.caller, spec, reset...)
	}
	if err != nil {
		return c.reject(r, err, "settings", form)
	}
	return c.finish(r, r.Queue, link("/queue", "queue", r.Queue, "done", "saved"))
}

// setGroupPaused changes the override of the group that the request names, and keeps the others.
func (c *console) setGroupPaused(paused bool) func(*request) error {
	done := "group-resumed"
	if paused {
		done = "group-paused"
	}
	return func(r *request) error {
		q, err := c.Admin.GetQueue(r.ctx, r.caller, r.Queue)
		if err != nil {
			return err
		}
		overrides := withPause(q.GroupOverrides, r.Param("group"), paused)
		spec := api.QueueSpec{Name: r.Queue, Settings: api.Settings{GroupOverrides: &overrides}, ETag: admin.ETag(q)}
		if _, err := c.Admin.UpdateQueue(r.ctx, r.caller, spec); err != nil {
			return c.reject(r, err, "settings", newSettingsForm(&q, admin.ETag(q)))
		}
		return c.finish(r, r.Queue, link("/settings", "queue", r.Queue, "done", done))
	}
}

func withPause(overrides storage.GroupOverrides, group string, paused bool) storage.GroupOverrides {
	edited := map[string]storage.GroupLimit{}
	maps.Copy(edited, overrides.Map())
	limit := edited[group]
	limit.Paused = paused
	edited[group] = limit
	if limit == (storage.GroupLimit{}) {
		delete(edited, group)
	}
	return storage.NewGroupOverrides(edited)
}

// Invalid reports whether the error of a rejected form concerns the named field.
func (r *request) Invalid(field string) bool {
	return r.Error != nil && strings.TrimPrefix(r.Error.Field, "queue.") == field
}
