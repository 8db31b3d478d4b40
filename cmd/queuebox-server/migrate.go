package main

import (
	"errors"
	"fmt"

	"github.com/queuebox/queuebox/internal/config"
	"github.com/queuebox/queuebox/storage/backends"
)

type migrateCmd struct {
	config.ConfigOption
	config.StorageOptions
	config.LogOptions
}

// Run migrates the schema and prints the resulting version.
func (c *migrateCmd) Run(a *app) error {
	if err := a.loader.Finish(&c.StorageOptions, nil); err != nil {
		return usageError{err}
	}
	if err := checkStorage(c.Storage, ""); err != nil {
		return usageError{err}
	}
	logger := newLogger(a.stderr, c.LogOptions)
	ctx, stop := untilSignal(logger)
	defer stop()
	result, err := backends.Migrate(ctx, c.Storage, backends.Options{
		AllowUnsafeDurability: c.AllowUnsafeDurability,
		Migrate:               true,
		Logger:                logger,
	})
	if err != nil && ctx.Err() != nil {
		return errors.New("migration interrupted; run it again to resume")
	}
	if err != nil {
		return explainStorage(c.Storage, "downgrades are not supported; use the QueueBox version that created this schema", err)
	}
	if result.From == result.To {
		_, err = fmt.Fprintf(a.stdout, "%s: schema version %d, nothing to do\n", config.MaskURL(c.Storage), result.To)
	} else {
		_, err = fmt.Fprintf(a.stdout, "%s: schema version %d -> %d\n", config.MaskURL(c.Storage), result.From, result.To)
	}
	return err
}
