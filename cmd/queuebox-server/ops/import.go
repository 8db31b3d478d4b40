package ops

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/encoding/protojson"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

const (
	// maxLineBytes fits the largest payload and the largest result, in base64.
	maxLineBytes = 96 << 20
	// A request ends once it has importLines messages or their lines have importBytes.
	importLines = 500
	importBytes = 2 << 20
)

type importCmd struct {
	Queue string `arg:"" predictor:"queue" help:"Queue to add the messages to."`
	File  string `arg:"" optional:"" default:"-" predictor:"file" help:"File that 'export' wrote. Defaults to standard input."`
	connection
}

func (*importCmd) Help() string {
	return "The command needs the admin role. It skips the messages that the queue already has. " +
		"Import only what 'export' wrote. The output of 'messages list' lacks payloads by default, and its order " +
		"would reverse the messages, even those of one ordering key."
}

// Run imports the lines in order, up to the first that fails. It skips the callbacks that may still
// run, and then fails at the end.
func (c *importCmd) Run(e *Env) error {
	in := e.Stdin
	if c.File != "-" {
		file, err := os.Open(c.File)
		if err != nil {
			return UsageError{fmt.Errorf("import: %w", err)}
		}
		defer func() { _ = file.Close() }()
		in = file
	} else if !e.Piped {
		return UsageError{errors.New("import: name a file, or pipe the messages in")}
	}
	return c.withSession(e, func(ctx context.Context, s *session) error {
		job := &importJob{session: s, queue: c.Queue, progress: s.newProgress("imported"), shown: time.Now()}
		err := job.read(ctx, in)
		job.progress.end()
		if err != nil {
			err = fmt.Errorf("import: %w; the earlier lines are stored, so fix the cause and run the command again", err)
		}
		if job.callbacks > 0 {
			err = errors.Join(err, fmt.Errorf("import: %s %s skipped, because batches are not imported; enqueue what is still needed once the members have finished",
				plural(job.callbacks, "callback"), wasOrWere(job.callbacks)))
		}
		return errors.Join(err, job.report())
	})
}

// importJob is the state of one import.
type importJob struct {
	*session

	queue                string
	imported, duplicates int64
	members, callbacks   int64 // as in export
	progress             *progress
	shown                time.Time // when progress was last shown
}

// importLine is a message and the number of its line.
type importLine struct {
	number  int
	message *queueboxv1.Message
}

// read imports the lines of in. If it fails, it has stored every line before the one that its error
// names.
func (j *importJob) read(ctx context.Context, in io.Reader) error {
	var (
		batch        []importLine
		number, size int
	)
	// stop stores the good lines that precede the end of the input, or a line that cannot be read.
	stop := func(cause error) error {
		if err := j.store(ctx, batch); err != nil || cause == nil {
			return err
		}
		return fmt.Errorf("line %d: %w", number, cause)
	}

	lines := bufio.NewScanner(in)
	lines.Buffer(make([]byte, 1<<16), maxLineBytes)
	for number = 1; lines.Scan(); number++ {
		text := bytes.TrimSpace(lines.Bytes())
		if len(text) == 0 {
			continue
		}
		m := &queueboxv1.Message{}
		if err := protojson.Unmarshal(text, m); err != nil {
			return stop(parseError(err))
		}

		if needsBatch(m) {
			j.skipCallback(number, m)
			continue
		}
		if leavesBatch(m) {
			j.members++
		}

		batch = append(batch, importLine{number: number, message: m})
		size += len(text)
		if len(batch) < importLines && size < importBytes {
			continue
		}
		if err := j.store(ctx, batch); err != nil {
			return err
		}
		batch = nil
		size = 0
	}

	if errors.Is(lines.Err(), bufio.ErrTooLong) {
		return stop(errors.New("is longer than any message; each line must hold one message"))
	}
	return stop(lines.Err())
}

func (j *importJob) skipCallback(line int, m *queueboxv1.Message) {
	j.callbacks++
	j.progress.end()
	j.note("line %d: skipped the callback of batch %s", line, escape(m.GetAfterBatch()))
}

// parseError rewords an error of protojson, which takes every line for line 1.
func parseError(err error) error {
	text := strings.TrimSpace(strings.TrimPrefix(err.Error(), "proto:"))
	return fmt.Errorf("is not a valid message: %s", escape(strings.Replace(text, "line 1:", "column ", 1)))
}

// store imports a batch. If the server refuses it because of some of its messages, store imports the
// halves in turn, which stores the lines before the first such message and finds its number.
func (j *importJob) store(ctx context.Context, batch []importLine) error {
	if len(batch) == 0 {
		return nil
	}
	err := j.send(ctx, batch)
	if err == nil {
		return nil
	}
	if len(batch) == 1 || !dependsOnMessages(err) {
		text := strings.ReplaceAll(queueError(j.queue, err).Error(), "messages[0].", "")
		return fmt.Errorf("line %d: %s", batch[0].number, strings.Replace(text, ", index=0", "", 1))
	}
	half := len(batch) / 2
	if err := j.store(ctx, batch[:half]); err != nil {
		return err
	}
	return j.store(ctx, batch[half:])
}

// dependsOnMessages reports whether a request with only some of the messages might have succeeded.
func dependsOnMessages(err error) bool {
	e, ok := errors.AsType[*rpcError](err)
	if !ok || temporary(err) {
		return false
	}
	return e.code == codes.InvalidArgument || e.code == codes.AlreadyExists || e.code == codes.ResourceExhausted
}

// send imports a batch with one request, which is safe to retry.
func (j *importJob) send(ctx context.Context, batch []importLine) error {
	req := &queueboxv1.ImportMessagesRequest{Queue: j.queue}
	for _, line := range batch {
		req.Messages = append(req.Messages, line.message)
	}
	err := j.retry(ctx, j.progress, func(ctx context.Context) error {
		resp, err := call(ctx, j.session, j.admin.ImportMessages, req)
		j.imported += resp.GetImportedCount()
		j.duplicates += resp.GetDuplicateCount()
		return err
	})
	if err == nil && time.Since(j.shown) >= time.Second {
		j.shown = time.Now()
		j.progress.print(fmt.Sprintf("imported %s, already present %s", count(j.imported), count(j.duplicates)))
	}
	return err
}

func (j *importJob) report() error {
	if j.members > 0 {
		j.note("warning: batches are not imported, so no callback waits for %s", plural(j.members, "former member"))
	}
	if j.json {
		return j.print(&queueboxv1.ImportMessagesResponse{ImportedCount: j.imported, DuplicateCount: j.duplicates})
	}
	return j.printLine("%s %s imported into queue %s; %s %s already present",
		plural(j.imported, "message"), wasOrWere(j.imported), escape(j.queue), count(j.duplicates), wasOrWere(j.duplicates))
}
