package main

import (
	"bufio"
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/test/e2e"
	"github.com/queuebox/queuebox/test/testutil/need"
)

// pageBlock is a code block from a Markdown document, holding shell commands or their expected
// output. An HTML comment that starts with "clitest" marks each block to be tested.
type pageBlock struct {
	mark, kind, text string
}

func markedBlocks(page string) []pageBlock {
	var blocks []pageBlock
	for _, m := range regexp.MustCompile("(?s)<!-- clitest(?:: ([a-z ]+))? -->\n```([a-z]+)\n(.*?)```\n").FindAllStringSubmatch(page, -1) {
		blocks = append(blocks, pageBlock{mark: m[1], kind: m[2], text: m[3]})
	}
	return blocks
}

// The commands in docs/reference/cli.md, run in order in one shell, must print the output that the
// page shows.
func TestCLIReferenceCommands(t *testing.T) {
	page, err := os.ReadFile("../../docs/reference/cli.md")
	require.NoError(t, err)
	blocks := markedBlocks(string(page))
	require.Len(t, blocks, strings.Count(string(page), "```\n"), "every code block needs a clitest marker")
	runBlocks(t, blocks)
}

func TestGuideCommands(t *testing.T) {
	for _, guide := range []string{"dead-letters", "retries", "troubleshoot", "queue-settings", "groups", "batches", "ordering", "schedules"} {
		t.Run(guide, func(t *testing.T) {
			page, err := os.ReadFile("../../docs/guides/" + guide + ".md")
			require.NoError(t, err)
			blocks := markedBlocks(string(page))
			require.NotEmpty(t, blocks)
			runBlocks(t, blocks)
		})
	}
}

func runBlocks(t *testing.T, blocks []pageBlock) {
	t.Helper()
	server := e2e.Start(t, e2e.Options{Storage: "sqlite://" + filepath.Join(t.TempDir(), "queuebox.db")})
	dir := t.TempDir()
	require.NoError(t, os.Symlink(e2e.Binary(t), filepath.Join(dir, "queuebox-server")))

	// Print a separator before each command so that the output can be split afterwards.
	const mark = "##### "
	var script strings.Builder
	var commands []string
	for _, b := range blocks {
		if b.kind != "sh" {
			continue
		}
		if b.mark != "" {
			script.WriteString("echo '" + b.mark + "' >&3; read -r _ <&4\n")
		}
		for line := range strings.Lines(b.text) {
			script.WriteString("echo '" + mark + "'\n" + line)
			commands = append(commands, strings.TrimSpace(line))
		}
	}
	cmd := exec.CommandContext(t.Context(), need.Program(t, "bash"), "-e", "-o", "pipefail", "-c", script.String())
	cmd.Dir = dir
	cmd.Env = slices.DeleteFunc(os.Environ(), func(v string) bool { return strings.HasPrefix(v, "QUEUEBOX_") })
	cmd.Env = append(cmd.Env, "QUEUEBOX_SERVER="+server.Addr, "PATH="+dir+string(os.PathListSeparator)+os.Getenv("PATH"))
	var stderr strings.Builder
	cmd.Stderr = &stderr
	serveSetup(t, cmd, server.Client(t))
	out, err := cmd.Output()
	require.NoError(t, err, "%s%s", out, stderr.String())
	outputs := strings.Split(string(out), mark+"\n")[1:]
	require.Len(t, outputs, len(commands))

	last, first := -1, -1
	for _, b := range blocks {
		if b.kind == "sh" {
			n := strings.Count(b.text, "\n")
			first, last = last+1, last+n
			continue
		}
		at := last
		if strings.Contains(b.mark, "first") {
			at = first
		}
		require.Equal(t, normalize(b.text), normalize(outputs[at]), "%s", commands[at])
	}
}

// serveSetup runs setup steps, such as claiming a message, when the shell script requests them. A
// code block's clitest comment names the step that it needs. The script writes that name to file
// descriptor 3, then waits for a line on descriptor 4.
func serveSetup(t *testing.T, cmd *exec.Cmd, c *e2e.Client) {
	t.Helper()
	requestR, requestW, err := os.Pipe()
	require.NoError(t, err)
	responseR, response, err := os.Pipe()
	require.NoError(t, err)
	cmd.ExtraFiles = []*os.File{requestW, responseR}
	done := make(chan struct{})
	go func() {
		defer close(done)
		lines := bufio.NewScanner(requestR)
		for lines.Scan() {
			if err := runSetup(t.Context(), c, lines.Text()); err != nil {
				t.Errorf("%s: %v", lines.Text(), err)
			}
			_, _ = response.WriteString("\n")
		}
	}()
	t.Cleanup(func() {
		_ = requestW.Close()
		<-done
		for _, f := range []*os.File{requestR, responseR, response} {
			_ = f.Close()
		}
	})
}

func runSetup(ctx context.Context, c *e2e.Client, step string) error {
	claim := func(n int) ([]*queueboxv1.ClaimedMessage, error) {
		for range n {
			if _, err := c.Enqueue(ctx, &queueboxv1.EnqueueRequest{Queue: "jobs", Payload: []byte("x")}); err != nil {
				return nil, err
			}
		}
		out, err := c.Claim(ctx, &queueboxv1.ClaimRequest{Queue: "jobs", WorkerId: "worker-7", MaxMessages: int32(n)})
		return out.GetMessages(), err
	}
	switch step {
	case "a worker holds a message":
		_, err := claim(1)
		return err
	case "messages are dead":
		claimed, err := claim(3)
		for _, m := range claimed {
			if _, err := c.DeadLetter(ctx, &queueboxv1.DeadLetterRequest{
				Queue: "jobs", MessageId: m.GetMessage().GetMessageId(), ClaimToken: m.GetClaimToken(), Error: "dial db:5432: connection refused",
			}); err != nil {
				return err
			}
		}
		return err
	case "statistics are refreshed":
		for start := time.Now(); ; time.Sleep(50 * time.Millisecond) {
			out, err := c.Admin.GetQueueStats(ctx, &queueboxv1.GetQueueStatsRequest{Queue: "jobs"})
			if err != nil || out.GetAsOfTime().AsTime().After(start) {
				return err
			}
		}
	default:
		return errors.New("unknown setup step")
	}
}

// normalize masks IDs, times and column widths, which vary between runs.
func normalize(text string) string {
	for _, r := range [][2]string{
		{`\bm[0-9a-z]{24,}\b`, "ID"},
		{`\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(\.\d+)?Z`, "WHEN"},
		{`\d\d:\d\d:\d\d`, "TIME"},
		{`\b(\d+(\.\d+)?(ms|s|m|h|d))+\b`, "SPAN"},
		{` +`, " "},
		{`(?m) $`, ""},
	} {
		text = regexp.MustCompile(r[0]).ReplaceAllString(text, r[1])
	}
	return text
}
