package ops

import (
	"context"
	"errors"
	"fmt"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/internal/duration"
)

// timeFlag is a flag value that specifies a time. It is either an RFC 3339 timestamp or an offset,
// such as 2h, from the database's current time.
type timeFlag struct {
	text   string
	at     time.Time
	offset time.Duration
	// isOffset tells the forms apart, because zero is a valid value of both.
	isOffset bool
}

// UnmarshalText implements encoding.TextUnmarshaler.
func (p *timeFlag) UnmarshalText(text []byte) error {
	p.text = string(text)
	if d, err := duration.Parse(p.text); err == nil {
		if d < 0 {
			return fmt.Errorf("want a duration without a sign, got %q", p.text)
		}
		p.offset = d
		p.isOffset = true
		return nil
	}
	t, err := time.Parse(time.RFC3339Nano, p.text)
	if err != nil {
		return fmt.Errorf("want a time such as 2026-11-30T07:00:00Z or a duration such as 90s, 2h or 7d, got %q", p.text)
	}
	p.at = t
	p.isOffset = false
	return nil
}

// ago returns the flag's timestamp or, if the flag is a duration, now minus that duration.
func (p *timeFlag) ago(now time.Time) *timestamppb.Timestamp {
	if p.relative() {
		return timestamppb.New(now.Add(-p.offset))
	}
	return p.absolute()
}

// ahead returns the flag's timestamp or, if the flag is a duration, now plus that duration.
func (p *timeFlag) ahead(now time.Time) *timestamppb.Timestamp {
	if p.relative() {
		return timestamppb.New(now.Add(p.offset))
	}
	return p.absolute()
}

func (p *timeFlag) absolute() *timestamppb.Timestamp {
	if p == nil {
		return nil
	}
	return timestamppb.New(p.at)
}

// relative reports whether the flag was given as a duration.
func (p *timeFlag) relative() bool { return p != nil && p.isOffset }

// databaseTime fetches the current database time from the server.
func (s *session) databaseTime(ctx context.Context) (time.Time, error) {
	info, err := call(ctx, s, s.admin.GetServerInfo, &queueboxv1.GetServerInfoRequest{})
	if err != nil {
		return time.Time{}, err
	}
	return info.GetServerTime().AsTime(), nil
}

// milliseconds validates a duration flag and converts it to milliseconds.
func milliseconds(flag string, d time.Duration) (int64, error) {
	if d < 0 {
		return 0, UsageError{fmt.Errorf("--%s: must not be negative", flag)}
	}
	if d%time.Millisecond != 0 {
		return 0, UsageError{errors.New("--" + flag + ": want whole milliseconds")}
	}
	return d.Milliseconds(), nil
}
