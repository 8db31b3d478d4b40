package sqlite

import (
	"context"
	"slices"
	"strings"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
	"github.com/queuebox/queuebox/storage/internal/schema"
)

// contents describes who owns the objects in a file. SQLite has no schemas, so QueueBox shares one
// set of names with an application that enqueues in its own transactions.
type contents struct {
	// installed reports that the file has QueueBox's version table.
	installed bool
	// matching lists the objects with a name that QueueBox uses, such as "table Message".
	matching []string
	// others counts the remaining objects.
	others int
}

// objectName identifies an object as SQLite does. Triggers have names of their own, whereas tables,
// views and indexes share theirs.
type objectName struct {
	trigger   bool
	lowerCase string
}

func readContents(ctx context.Context, q core.Query, expected *schema.Schema) (contents, error) {
	ours := map[objectName]bool{{lowerCase: schema.VersionTable}: true}
	for _, o := range expected.Objects {
		if slices.Contains([]string{"table", "view", "index", "trigger"}, o.Kind) {
			ours[objectName{trigger: o.Kind == "trigger", lowerCase: o.Name}] = true
		}
	}
	rows, err := q(ctx, checkSQL("objects"))
	var c contents
	for _, row := range rows {
		kind := row[0]
		name := row[1]
		if kind == "table" && name == schema.VersionTable {
			c.installed = true
		}
		if ours[objectName{trigger: kind == "trigger", lowerCase: row[2]}] {
			c.matching = append(c.matching, kind+" "+name)
		} else {
			c.others++
		}
	}
	return c, err
}

// obstacle says why QueueBox's schema cannot be added to the file, and what to do. It returns empty
// strings if nothing prevents that, or if the file already has the schema.
func (c contents) obstacle(share bool) (problem, remedy string) {
	switch {
	case c.installed:
		return "", ""
	case len(c.matching) > 0:
		return "another program or an earlier development build already uses names that QueueBox needs: " + strings.Join(c.matching, ", "),
			"rename those objects, or give QueueBox an empty database"
	case c.others > 0 && !share:
		return "the file has tables from another program and no QueueBox schema",
			"check --storage; to add QueueBox's tables to this file, run queuebox-server migrate"
	}
	return "", ""
}

// check returns the file's obstacle as an error that wraps [storage.ErrSchema], or nil.
func (c contents) check(share bool) error {
	problem, remedy := c.obstacle(share)
	if problem == "" {
		return nil
	}
	return &storage.CauseError{Cause: problem + "; " + remedy, Err: storage.ErrSchema}
}
