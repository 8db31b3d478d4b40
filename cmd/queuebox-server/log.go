package main

import (
	"context"
	"io"
	"log/slog"

	"github.com/queuebox/queuebox/internal/config"
)

// allLevels ignores the level of the handler that it wraps, so that --log-level cannot silence the
// audit log. Loggers derived with With or WithGroup use the original level again.
type allLevels struct{ slog.Handler }

func (allLevels) Enabled(context.Context, slog.Level) bool { return true }

func newLogger(w io.Writer, o config.LogOptions) *slog.Logger {
	var level slog.Level
	// UnmarshalText cannot fail, because kong has already validated --log-level.
	_ = level.UnmarshalText([]byte(o.LogLevel))
	options := &slog.HandlerOptions{Level: level}
	if o.LogFormat == "json" {
		return slog.New(slog.NewJSONHandler(w, options))
	}
	return slog.New(slog.NewTextHandler(w, options))
}
