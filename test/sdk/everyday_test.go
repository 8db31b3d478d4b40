//go:build unix

package sdk

import (
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	pb "github.com/queuebox/queuebox/gen/queuebox/v1"
)

const everydayGuide = "docs/guides/everyday-tasks.md"

// everydayLanguages says how to run the guide's program, and how to make it run its worker.
var everydayLanguages = map[string]struct{ fence, run, work string }{
	"go":         {"go", "go run .", "check(worker.Run(ctx))\n"},
	"python":     {"python", ".venv/bin/python hello.py", "worker.run()\n"},
	"typescript": {"ts", "npx tsx hello.mts", "await worker.run();\n"},
	"java": {
		"java",
		`mvn -q compile org.codehaus.mojo:exec-maven-plugin:3.6.4:exec -Dexec.executable=java -Dexec.args="-cp %classpath Hello"`,
		"worker.run();\n",
	},
}

// everyday holds the guide's code in one language.
type everyday struct {
	lang    string
	program codeBlock
	all     string            // every example, in order
	byRole  map[string]string // the examples of the sections that name each role
}

func parseEveryday(t *testing.T, page, lang string) everyday {
	t.Helper()
	e := everyday{lang: lang, byRole: map[string]string{}}
	for i, section := range regexp.MustCompile(`\n###? `).Split(page, -1) {
		blocks := slices.DeleteFunc(codeBlocks(section), func(b codeBlock) bool { return b.lang != everydayLanguages[lang].fence })
		require.Len(t, blocks, 1, "each section has an example in each language: %.40s", section)
		if i == 0 {
			e.program = blocks[0]
			continue
		}

		role := "producer"
		if named := regexp.MustCompile("`(\\w+)`\\s+role").FindStringSubmatch(section); named != nil {
			role = named[1]
		}
		e.all += blocks[0].body
		e.byRole[role] += blocks[0].body
	}
	return e
}

// script returns commands that replace the tutorial's program with these examples, and run it.
func (e everyday) script(examples string) string {
	program := e.program
	program.body = regexp.MustCompile(`.* The examples go here\.\n`).ReplaceAllLiteralString(program.body, examples)
	return program.saveCommand() + everydayLanguages[e.lang].run + "\n"
}

// requireEverydayEffects checks that the examples did what the guide says.
func requireEverydayEffects(t *testing.T, admin pb.AdminServiceClient, output string) {
	t.Helper()
	byPayload := map[string][]*pb.Message{}
	for _, queue := range []string{"reports", "mail"} {
		list, err := admin.ListMessages(t.Context(), &pb.ListMessagesRequest{Queue: queue, IncludePayload: true})
		require.NoError(t, err)
		for _, m := range list.GetMessages() {
			payload := strings.Trim(string(m.GetPayload()), `"`)
			byPayload[payload] = append(byPayload[payload], m)
		}
	}
	for _, payload := range []string{"later", "urgent", "doc-7", "once"} {
		require.Len(t, byPayload[payload], 2, payload)
	}

	later := byPayload["later"][0]
	require.WithinDuration(t, later.GetCreateTime().AsTime().Add(time.Hour), later.GetAvailableTime().AsTime(), time.Minute)
	require.EqualValues(t, 10, byPayload["urgent"][0].GetPriority())

	unique := byPayload["doc-7"]
	require.ElementsMatch(t,
		[]pb.MessageState{pb.MessageState_MESSAGE_STATE_CANCELLED, pb.MessageState_MESSAGE_STATE_PENDING},
		[]pb.MessageState{unique[0].GetState(), unique[1].GetState()})

	require.Len(t, byPayload[""], 2)
	for _, replacement := range byPayload[""] {
		require.Equal(t, pb.MessageState_MESSAGE_STATE_CANCELLED, replacement.GetState())
	}

	require.EqualValues(t, 1, byPayload["once"][0].GetMaxAttempts())
	mail, err := admin.GetQueue(t.Context(), &pb.GetQueueRequest{Queue: "mail"})
	require.NoError(t, err)
	require.EqualValues(t, 5, mail.GetQueue().GetMaxAttempts())
	require.EqualValues(t, 10_000, mail.GetQueue().GetRetryPolicy().GetMinBackoffMs())

	nightly, err := admin.GetSchedule(t.Context(), &pb.GetScheduleRequest{Queue: "reports", Name: "nightly"})
	require.NoError(t, err)
	require.Equal(t, "0 3 * * *", nightly.GetSchedule().GetCron())
	require.Equal(t, "Europe/Berlin", nightly.GetSchedule().GetTimeZone())
	require.Equal(t, pb.ScheduleOverlap_SCHEDULE_OVERLAP_SKIP, nightly.GetSchedule().GetOverlap())

	// The count can be half a second old, and the schedule may tick.
	require.Regexp(t, `[1-4] ready, 0 running`, output)

	reports, err := admin.GetQueue(t.Context(), &pb.GetQueueRequest{Queue: "reports"})
	require.NoError(t, err)
	require.False(t, reports.GetQueue().GetPaused())
}
