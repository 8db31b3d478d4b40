package ops

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"google.golang.org/protobuf/encoding/protojson"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

type exportCmd struct {
	Queue string `arg:"" predictor:"queue" help:"Queue name."`
	File  string `arg:"" optional:"" default:"-" predictor:"file" help:"New file to write. It appears only if the export succeeds. Defaults to standard output."`
	filterFlags
	connection
}

func (*exportCmd) Help() string {
	return "The command needs the admin role. It writes one message on each line, oldest first, in the JSON " +
		"form of the API's Message type."
}

// Run writes the messages that match the filter, one on each line.
func (c *exportCmd) Run(e *Env) error {
	return c.withSession(e, func(ctx context.Context, s *session) error {
		filter, err := c.filter(ctx, s, c.Queue)
		if err != nil {
			return err
		}
		// Ask first, because a row that is ingested during the export is not part of it.
		outside, err := call(ctx, s, s.admin.ListRefusedMessages, &queueboxv1.ListRefusedMessagesRequest{Queue: c.Queue, PageSize: 1})
		if err != nil {
			return err
		}
		x := &export{session: s, queue: c.Queue, filter: filter, counts: map[queueboxv1.MessageStatus]int64{}}
		if c.File == "-" {
			err = x.writeTo(ctx, s.Stdout)
		} else {
			err = createFile(c.File, func(w io.Writer) error { return x.writeTo(ctx, w) })
		}
		if err != nil {
			return fmt.Errorf("export: %w", queueError(c.Queue, err))
		}
		x.report(outside)
		return nil
	})
}

// createFile creates a file that only its owner can read. The name appears once fill has succeeded
// and the data is on disk, so a file of that name is always complete.
func createFile(name string, fill func(io.Writer) error) error {
	if _, err := os.Lstat(name); err == nil {
		return UsageError{fmt.Errorf("%s already exists; remove it or choose another name", name)}
	}
	file, err := os.CreateTemp(filepath.Dir(name), filepath.Base(name)+".partial-*")
	if err != nil {
		return err
	}
	defer discard(file)
	if err := fill(file); err != nil {
		return err
	}
	if err := errors.Join(file.Sync(), file.Close()); err != nil {
		return err
	}
	return os.Rename(file.Name(), name)
}

// discard closes and removes a temporary file, if it still exists.
func discard(file *os.File) {
	_ = file.Close()
	_ = os.Remove(file.Name())
}

// export is the state of one export.
type export struct {
	*session

	queue  string
	filter *queueboxv1.MessageFilter
	counts map[queueboxv1.MessageStatus]int64
	// members and callbacks count the messages that an import would take out of their batch, or skip.
	members, callbacks int64
}

func (x *export) writeTo(ctx context.Context, w io.Writer) error {
	out := bufio.NewWriterSize(w, 1<<16)
	_, err := x.follow(ctx, x.newProgress("exported"), "", func(ctx context.Context, token string) (runResponse, error) {
		page, err := call(ctx, x.session, x.admin.ExportMessages, &queueboxv1.ExportMessagesRequest{Queue: x.queue, Filter: x.filter, ResumeToken: token})
		if err != nil {
			return nil, err
		}
		for _, m := range page.GetMessages() {
			if err := x.add(out, m); err != nil {
				return nil, err
			}
		}
		return page, out.Flush()
	})
	return err
}

// add writes the line of one message.
func (x *export) add(out io.Writer, m *queueboxv1.Message) error {
	raw, err := protojson.Marshal(m)
	if err != nil {
		return err
	}
	var line bytes.Buffer
	if err := json.Compact(&line, raw); err != nil {
		return err
	}
	line.WriteByte('\n')
	if needsBatch(m) {
		x.callbacks++
	} else if leavesBatch(m) {
		x.members++
	}
	x.counts[m.GetStatus()]++
	_, err = line.WriteTo(out)
	return err
}

// report prints the account, and warns of what a move would lose or repeat. It uses standard error,
// because standard output may hold the messages.
func (x *export) report(outside *queueboxv1.ListRefusedMessagesResponse) {
	var total int64
	parts := make([]string, 0, len(x.counts))
	for _, status := range slices.Sorted(maps.Keys(x.counts)) {
		total += x.counts[status]
		parts = append(parts, count(x.counts[status])+" "+plainName(statusPrefix, status.String()))
	}
	x.note("%s in queue %s %s exported%s", plural(total, "message"), escape(x.queue), wasOrWere(total),
		textIf(total > 0, ": "+strings.Join(parts, ", ")))
	if n := x.counts[queueboxv1.MessageStatus_MESSAGE_STATUS_RUNNING]; n > 0 {
		x.note("warning: %s %s running, and would run again after an import; stop the workers and export again", plural(n, "message"), wasOrWere(n))
	}
	if x.members+x.callbacks > 0 {
		x.note("warning: an import copies no batch, so it would skip %s and run %s without a batch; let the batches finish and export again",
			plural(x.callbacks, "callback"), plural(x.members, "member"))
	}
	if outside.GetAwaitingIngestion() {
		x.note("warning: client transactions have committed messages that were not ingested yet, and so not exported; stop the producers and export again")
	}
	if n := outside.GetMessageCounts()[x.queue]; n > 0 {
		x.note("warning: %s %s not exported; see 'refused list'", plural(n, "refused message"), wasOrWere(n))
	}
}
