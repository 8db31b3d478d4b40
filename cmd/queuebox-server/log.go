package main

import (
	"io"
	"log/slog"

	"github.com/queuebox/queuebox/internal/config"
)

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
