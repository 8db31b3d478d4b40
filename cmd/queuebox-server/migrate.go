package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/queuebox/queuebox/internal/config"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/backends"
)

const migrateSchemaHint = "check --storage, or run queuebox-server doctor"

type migrateCmd struct {
	config.ConfigOption
	config.StorageOptions
	config.LogOptions
	DryRun bool `help:"Print the SQL, or for MongoDB a mongosh script, instead of running it."`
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
	if c.DryRun {
		return c.printSQL(ctx, a)
	}

	var restored []string
	result, err := backends.Migrate(ctx, storage.Config{
		URL:                   c.Storage,
		AllowUnsafeDurability: c.AllowUnsafeDurability,
		Migrate:               true,
		Adopt:                 true,
		OnRestore:             func(object string) { restored = append(restored, object) },
		Logger:                logger,
	})
	if err != nil && ctx.Err() != nil {
		return errors.New("migration interrupted; run it again to resume")
	}
	if err != nil {
		return explainStorage(c.Storage, migrateSchemaHint, err)
	}

	change := ", nothing to do"
	if result.From != result.To {
		change = fmt.Sprintf(" -> %d", result.To)
	} else if len(restored) > 0 {
		change = ", restored " + strings.Join(restored, ", ")
	}
	_, err = fmt.Fprintf(a.stdout, "%s: schema version %d%s\n", c.Storage, result.From, change)
	return err
}

// printSQL prints the migration as a script for the database's command-line client.
func (c *migrateCmd) printSQL(ctx context.Context, a *app) error {
	script, err := backends.MigrationSQL(ctx, storage.Config{URL: c.Storage})
	if err != nil {
		return explainStorage(c.Storage, migrateSchemaHint, err)
	}
	comment := "--"
	if strings.HasPrefix(c.Storage, "mongodb") {
		comment = "//"
	}
	_, err = fmt.Fprint(a.data, cmp.Or(script, comment+" The schema is up to date.\n"))
	return err
}
