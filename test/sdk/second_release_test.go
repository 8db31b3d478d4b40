//go:build unix

package sdk

import (
	"encoding/json"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	pb "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/test/e2e"
)

const (
	// firstReleases holds a script for each page, which gives its payload an enum with one value.
	firstReleases  = "testdata/first-release"
	secondReleases = "testdata/second-release"

	// The max_attempts that each release declares.
	firstMaxAttempts  = 10
	secondMaxAttempts = 7

	// receiptItem is ordered only from the second release's POST /orders, so that its orders are
	// those that need a receipt.
	receiptItem = "cake"
	// courierItem is sent with the enum value that the second release adds.
	courierItem = "ice"
	backlogSize = 3
)

// overlaysOf returns, for each variant that has a second release, the files and directories to copy
// over its project, in order.
func overlaysOf(t *testing.T, page string, variants []string) map[string][]string {
	t.Helper()
	dir := filepath.Join(repoRoot(t), "test/sdk", secondReleases, page)
	shared := slices.DeleteFunc(entriesOf(dir), func(path string) bool { return slices.Contains(variants, filepath.Base(path)) })
	overlays := map[string][]string{}
	if len(variants) == 0 && len(shared) > 0 {
		overlays[onlyVariant] = shared
	}
	for _, variant := range variants {
		if own := entriesOf(filepath.Join(dir, variant)); len(own) > 0 {
			overlays[variant] = slices.Concat(shared, own)
		}
	}
	return overlays
}

// entriesOf returns the paths in a directory, which need not exist.
func entriesOf(dir string) (paths []string) {
	entries, _ := os.ReadDir(dir)
	for _, entry := range entries {
		paths = append(paths, filepath.Join(dir, entry.Name()))
	}
	return paths
}

// addEnum continues with a copy of the project whose payload has an enum.
func (a *application) addEnum(page string, building *sync.Mutex) {
	script, err := os.ReadFile(filepath.Join(firstReleases, page+".sh"))
	require.NoError(a.t, err)
	a.release = a.buildRelease(nil, building)
	a.setUp(string(script), building)
}

// buildRelease applies an overlay to a copy of the project.
func (a *application) buildRelease(overlay []string, building *sync.Mutex) release {
	second := *a
	second.release = release{dir: filepath.Join(a.t.TempDir(), "second"), address: e2e.FreeAddr(a.t)}
	mustRun(a.t, "cp", "-a", a.dir, second.dir)
	for _, path := range overlay {
		mustRun(a.t, "cp", "-R", path, second.dir) // new timestamps make a build see the change
	}
	if exists(filepath.Join(second.dir, "build")) {
		second.setUp("bash -eo pipefail build\n", building)
	}
	return second.release
}

// rollOut deploys the second release, rolls it back and deploys it again. Each release inherits a
// backlog from the other. A backlog is built while the server is stopped, because the web process
// may run a worker too.
func (a *application) rollOut(p project, second release, keywordArguments bool) {
	first := a.release
	_, err := a.db.ExecContext(a.t.Context(), "CREATE TABLE receipts (order_id bigint)")
	require.NoError(a.t, err)

	old := a.deploy(p)
	a.requirePolicy(firstMaxAttempts, "tea", "the first deployment")
	a.requireShipped("the first deployment")

	a.release = second
	current := a.deploy(p)
	a.requirePolicy(secondMaxAttempts, receiptItem, "the second deployment")
	for range backlogSize {
		a.release = first
		a.order("tea")
		a.release = second
		a.order(receiptItem)
	}
	a.requireShipped("both releases ran side by side")

	a.withoutServer(func() {
		a.release = first
		a.orderBacklog("tea")
		a.stop(syscall.SIGKILL, old...)
	})
	a.requireShipped("the second release inherited a backlog")
	a.requireReceipts("the first release stopped")

	unhandled := backlogSize + 1 // the receipts, with that of orderInEveryWay
	a.withoutServer(func() {
		a.release = second
		a.orderBacklog(receiptItem)
		a.orderInEveryWay()
		a.stop(syscall.SIGKILL, current...)
		if keywordArguments {
			unhandled = a.waitingRows()
		}
	})
	a.release = first
	old = a.deploy(p)
	a.requirePolicy(firstMaxAttempts, "tea", "the rollback")
	a.requireUnhandled(unhandled)
	if !keywordArguments {
		a.requireShipped("the first release inherited a backlog")
	}
	a.stop(syscall.SIGTERM, old...)

	a.release = second
	current = a.deploy(p)
	a.requirePolicy(secondMaxAttempts, receiptItem, "the second release returned")
	a.requireShipped("the second release returned")
	a.requireReceipts("the second release returned")

	a.withoutServer(func() {
		a.requireStored("/orders/savepoint", courierItem, 1)
		a.stop(syscall.SIGKILL, current...)
	})
	a.release = first
	old = a.deploy(p)
	a.requireEnumRetried(keywordArguments)
	a.stop(syscall.SIGTERM, old...)
	a.release = second
	a.deploy(p)
	a.requireShipped("the second release took over a new enum value")
}

// requireEnumRetried waits until the message with the new enum value has failed.
func (a *application) requireEnumRetried(keywordArguments bool) {
	var left []*pb.Message
	a.until("the first release to fail on a new enum value", func() bool {
		left = a.unfinished()
		return len(left) == 1 && left[0].GetLastError() != ""
	})
	if !keywordArguments { // a function converts its own arguments
		require.Equal(a.t, "decode_error", left[0].GetReasonCode(), left[0].GetLastError())
	}
}

func (a *application) orderBacklog(item string) {
	for range backlogSize {
		a.order(item)
	}
}

// requirePolicy waits for a release's declaration, and checks that it applies to a new order.
func (a *application) requirePolicy(maxAttempts int32, item, after string) {
	a.until("the queue to have the declared max_attempts after "+after, func() bool {
		out, _ := a.api.Admin.GetQueue(a.t.Context(), &pb.GetQueueRequest{Queue: "orders"})
		return out.GetQueue().GetMaxAttempts() == maxAttempts
	})
	a.order(item)
	a.until("the order's message to arrive", func() bool { return a.waitingRows() == 0 })
	newest := slices.MaxFunc(a.messages(), func(x, y *pb.Message) int {
		return x.GetCreateTime().AsTime().Compare(y.GetCreateTime().AsTime())
	})
	require.Equalf(a.t, maxAttempts, newest.GetMaxAttempts(), "a message's max_attempts after %s", after)
}

// orderInEveryWay checks each way of enqueuing while the server is stopped.
func (a *application) orderInEveryWay() {
	code, body := a.request(http.MethodGet, "/ways", "")
	require.Equal(a.t, http.StatusOK, code, "GET /ways")
	var ways []string
	require.NoError(a.t, json.Unmarshal(body, &ways))
	require.NotEmpty(a.t, ways, "GET /ways")
	a.requireStored("/orders", receiptItem, 2)
	for _, way := range ways {
		a.requireStored("/orders/"+way, "tea", 1)
	}
}

// requireStored checks that a failed request stores nothing, and a successful one its order and
// its messages.
func (a *application) requireStored(path, item string, messages int) {
	orders := len(a.rows("SELECT id FROM orders"))
	waiting := a.waitingRows()
	require.GreaterOrEqualf(a.t, a.post(path, "sold-out"), http.StatusBadRequest, "%s refuses sold-out", path)
	require.Lenf(a.t, a.rows("SELECT id FROM orders"), orders, "a failed %s stores no order", path)
	require.Equalf(a.t, waiting, a.waitingRows(), "a failed %s stores no message", path)

	require.Equalf(a.t, 2, a.post(path, item)/100, "%s succeeds without the server", path)
	require.Lenf(a.t, a.rows("SELECT id FROM orders"), orders+1, "%s stores its order", path)
	// The enqueue of a background task may finish after the response.
	a.until(path+" to store its messages", func() bool { return a.waitingRows() >= waiting+messages })
	require.Equalf(a.t, waiting+messages, a.waitingRows(), "%s stores each message once", path)
}

// isReceipt reports whether only the second release has the message's task. Django qualifies the
// name with its module.
func isReceipt(m *pb.Message) bool {
	return strings.HasSuffix(m.GetAttributes()[taskAttribute], "receipt")
}

// unfinished returns the messages that have not completed. None may be dead.
func (a *application) unfinished() (messages []*pb.Message) {
	for _, m := range a.messages() {
		require.NotEqual(a.t, pb.MessageState_MESSAGE_STATE_DEAD, m.GetState(), m.GetLastError())
		if m.GetState() != pb.MessageState_MESSAGE_STATE_COMPLETED {
			messages = append(messages, m)
		}
	}
	return messages
}

// requireReceipts waits for the receipt messages, and checks that each has taken effect once.
func (a *application) requireReceipts(after string) {
	a.until("the receipts after "+after, func() bool { return len(a.unfinished()) == 0 })
	orders := a.rows("SELECT id FROM orders WHERE item = '" + receiptItem + "' ORDER BY 1")
	require.Equalf(a.t, orders, a.rows("SELECT order_id FROM receipts ORDER BY 1"), "one receipt per order after %s", after)
}

// requireUnhandled checks that the first release completes all but n messages, and returns those
// with an error and without spending an attempt.
func (a *application) requireUnhandled(n int) {
	var left []*pb.Message
	a.until("the first release to complete each message or return it with an error", func() bool {
		left = a.unfinished()
		return !slices.ContainsFunc(left, func(m *pb.Message) bool {
			return m.GetState() != pb.MessageState_MESSAGE_STATE_PENDING || m.GetLastError() == ""
		})
	})
	require.Len(a.t, left, n, "the messages that only the second release handles remain")
	for _, m := range left {
		require.Zero(a.t, m.GetAttempt(), "an unhandled message spends no attempt: %s", m.GetLastError())
		require.Contains(a.t, m.GetLastError(), m.GetAttributes()[taskAttribute], "the error names the task")
	}
}
