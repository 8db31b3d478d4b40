package ops

import (
	"fmt"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/server/relay"
	"github.com/queuebox/queuebox/server/relay/webhook"
)

// incident is a problem and the commands that repair it.
type incident struct {
	name string
	// cause is the problem that explain reports until the repair, if any.
	cause string
	// explained is the shape of the command that explain prints, and documented lists the shapes of
	// those in the guides. Each command gets its own run.
	explained  string
	documented []string
	// before stages the incident before the healthy work arrives, and stage afterwards.
	before, stage func(*scene)
	// then, if set, runs after the repair.
	then func(*scene)
}

func messageIncidents() []incident {
	return []incident{
		{
			name: "a burst of deaths", cause: "DEAD_LETTERS_GROWING", explained: "redrive --error-group --finished-since",
			documented: []string{"redrive --error-group --finished-since", "purge --error-group --finished-since"},
			stage: func(s *scene) {
				for i := range 12 {
					s.reject(s.start(&job{}), fmt.Sprintf("order %d: card declined", i))
				}
				s.placeholders["ERROR_ID"] = strings.Fields(strings.Split(s.ok("messages", "errors", "jobs"), "\n")[1])[0]
			},
		},
		{
			name: "an outage leaves a long backoff", cause: "HIGH_FAILURE_RATE", documented: []string{"reschedule --status"},
			stage: func(s *scene) {
				for range 8 {
					s.retry(s.start(&job{}), hourMs)
					time.Sleep(10 * time.Second)
				}
			},
			then: func(s *scene) {
				require.Equal(s.t, "0\n", s.ok("messages", "count", "jobs", "--status=retrying"))
				time.Sleep(15 * time.Second)
				s.complete(s.take(8, hourMs)...)
				time.Sleep(time.Minute)
			},
		},
		{
			name: "a dead letter blocks its key", cause: "KEY_BLOCKED_BY_DEAD", explained: "redrive --id", documented: []string{"redrive --id", "purge --id"},
			stage: func(s *scene) {
				s.set("--ordering=block-on-dead")
				head := s.start(&job{OrderingKey: "stuck"})
				s.add(1, &job{OrderingKey: "stuck"})
				s.reject(head, "bounced")
				s.placeholders["MESSAGE_ID"] = idOf(head)
			},
		},
		{
			name: "a backoff blocks its key", cause: "KEY_BLOCKED_BY_DELAYED", explained: "reschedule --id", documented: []string{"reschedule --id"},
			stage: func(s *scene) {
				s.retry(s.start(healthy(&job{})), hourMs)
				head := s.start(&job{OrderingKey: "stuck"})
				s.add(1, &job{OrderingKey: "stuck"})
				s.retry(head, hourMs)
				s.placeholders["MESSAGE_ID"] = idOf(head)
			},
		},
		{
			name: "a dead member holds a callback", cause: "CALLBACK_HELD", explained: "redrive --batch-key --batch-queue", documented: []string{"redrive --batch-key"},
			stage: func(s *scene) {
				member := s.start(&job{BatchKey: "import-7"})
				s.add(1, &job{AfterBatch: "import-7", RequireSuccess: true})
				s.reject(member, "bounced")
				s.placeholders["BATCH"] = "import-7"
				s.placeholders["MEMBER_QUEUE"] = "jobs"
			},
		},
		{
			name: "a batch can do without a member", cause: "CALLBACK_HELD", explained: "batch accept-failures", documented: []string{"batch accept-failures"},
			stage: (*scene).cancelMember,
			then:  func(s *scene) { require.Equal(s.t, "MESSAGE_STATUS_READY", s.callbackStatus()) },
		},
		{
			name: "a batch has failed", cause: "CALLBACK_HELD", explained: "batch cancel", documented: []string{"batch cancel"},
			stage: (*scene).cancelMember,
			then:  func(s *scene) { require.Equal(s.t, "MESSAGE_STATUS_CANCELLED", s.callbackStatus()) },
		},
		{
			name: "callbacks wait for each other", cause: "CALLBACK_HELD", explained: "cancel --id",
			stage: func(s *scene) {
				s.add(1, &job{BatchKey: "inner"})
				s.add(1, &job{AfterBatch: "inner", BatchKey: "outer"})
				s.add(1, &job{AfterBatch: "outer", BatchKey: "inner"})
			},
		},
		{
			name: "a paused group", cause: "GROUP_PAUSED", explained: "groups resume", documented: []string{"groups resume"},
			stage: func(s *scene) {
				s.ok("groups", "pause", "jobs", "tenant-7")
				s.add(1, &job{GroupKey: "tenant-7"})
				s.placeholders["GROUP"] = "tenant-7"
			},
		},
		{
			name: "a worker hangs", cause: "LONG_RUNNING", explained: "messages revoke --claim-time", documented: []string{"messages revoke --refund"},
			before: func(s *scene) {
				s.set("--lease=1s")
				s.placeholders["MESSAGE_ID"] = idOf(s.start(&job{OrderingKey: "stuck"}))
				time.Sleep(2 * time.Minute)
			},
			stage: func(s *scene) { s.add(1, &job{OrderingKey: "stuck"}) },
		},
	}
}

// cancelMember cancels the only member of a batch whose callback requires success.
func (s *scene) cancelMember() {
	s.t.Helper()
	s.add(1, &job{BatchKey: "import-7"})
	s.add(1, &job{AfterBatch: "import-7", RequireSuccess: true})
	s.ok("cancel", "jobs", "--batch-key=import-7", "--yes")
	s.placeholders["BATCH"] = "import-7"
}

func (s *scene) callbackStatus() any {
	s.t.Helper()
	return s.object("messages", "list", "jobs", "--after-batch=import-7")["status"]
}

func queueIncidents() []incident {
	return []incident{
		{
			name: "a pause", cause: "PAUSED", explained: "queues resume", documented: []string{"queues resume"},
			stage: func(s *scene) { s.ok("queues", "pause", "jobs") },
		},
		{
			name: "the in-flight limit", cause: "IN_FLIGHT_LIMIT", explained: "queues update --max-in-flight",
			stage: func(s *scene) {
				s.set("--max-in-flight=2")
				time.Sleep(90 * time.Second) // until then, the last completion suggests that the backlog drains
			},
		},
		{
			name: "the rate limit", cause: "RATE_LIMIT", explained: "queues update --max-claims-per-second",
			stage: func(s *scene) {
				s.set("--max-claims-per-second=0.01")
				s.add(5, &job{})
				s.complete(s.start(&job{}))
			},
		},
		{
			name: "a full queue", cause: "QUEUE_FULL", explained: "queues update --max-messages",
			stage: func(s *scene) { s.set("--max-messages=3") },
		},
		{
			name: "a refused message", cause: "REFUSED_MESSAGES", explained: "refused retry --all",
			documented: []string{"refused retry --all", "refused discard --idempotency-key"},
			stage: func(s *scene) {
				s.refuse("jobs", "order-7")
				s.placeholders["KEY"] = "order-7"
			},
		},
		{
			name: "a missing queue", cause: "REFUSED_MESSAGES", explained: "queues create", documented: []string{"queues create"},
			stage: func(s *scene) {
				s.refuse("orders", "order-7")
				s.placeholders["QUEUE"] = "orders"
			},
			then: func(s *scene) { require.Len(s.t, s.objects("messages", "list", "orders"), 1) },
		},
		{
			name: "a missed tick", documented: []string{"schedules run"},
			stage: func(s *scene) {
				s.ok("schedules", "put", "jobs", "weekly", "--cron=0 3 * * MON", "--payload=missed")
				s.ok("schedules", "put", "jobs", "other", "--cron=0 3 * * MON", "--payload=not missed")
				s.placeholders["SCHEDULE"] = "weekly"
			},
			then: func(s *scene) {
				require.Len(s.t, s.objects("messages", "list", "jobs", "--payload-contains=missed"), 1)
			},
		},
		{
			name: "a source needs a longer retention", cause: "RETENTION_TOO_SHORT", explained: "queues update --completed-retention",
			stage: func(s *scene) {
				s.set("--completed-retention=1d")
				s.configureSource("body.id")
				time.Sleep(30 * time.Second)
			},
			then: func(*scene) { time.Sleep(time.Minute) },
		},
		{
			name: "a source rejects an event", cause: "SOURCE_REJECTING", explained: "relay replay", documented: []string{"relay replay"},
			stage: func(s *scene) {
				s.set("--completed-retention=7d")
				s.configureSource("body.misspelled")
				request := httptest.NewRequestWithContext(s.t.Context(), http.MethodPost, "/inbox/shop", strings.NewReader(`{"id": "order-7"}`))
				request.Header.Set("Content-Type", "application/json")
				response := httptest.NewRecorder()
				s.server.Relay().ServeHTTP(response, request)
				require.Contains(s.t, response.Body.String(), "kept")
				s.configureSource("body.id")
			},
			then: func(s *scene) {
				require.Len(s.t, s.objects("messages", "list", "jobs", "--payload-contains=order-7"), 1)
			},
		},
	}
}

// configureSource loads a webhook source for "jobs" with an expression for its idempotency key.
func (s *scene) configureSource(key string) {
	s.t.Helper()
	text := fmt.Appendf(nil, "sources: {shop: {queue: jobs, http: {verify: {scheme: none}}, idempotency-key: %s}}", key)
	cfg, err := relay.Parse(text, relay.ParseOptions{Protocols: []relay.Protocol{webhook.Protocol()}})
	require.NoError(s.t, err)
	require.NoError(s.t, s.server.Relay().Reload(s.t.Context(), cfg))
	time.Sleep(time.Second) // the source starts in the background
}

// healthy marks j as a message that no repair may change.
func healthy(j *job) *job {
	j.Attributes = map[string]string{"healthy": "yes"}
	return j
}

// addHealthyWork adds messages in every status that a careless repair could change.
func (s *scene) addHealthyWork() {
	s.t.Helper()
	s.complete(s.start(healthy(&job{})))
	s.reject(s.start(healthy(&job{})), "bounced")
	s.reject(s.start(healthy(&job{GroupKey: "finished", BatchKey: "finished"})), "bounced")
	s.start(healthy(&job{OrderingKey: "running"}))
	s.start(healthy(&job{GroupKey: "running", BatchKey: "running"}))
	s.add(1, healthy(&job{OrderingKey: "running"}))
	s.add(1, healthy(&job{AfterBatch: "running", RequireSuccess: true}))
	s.add(1, healthy(&job{DelayMs: monthMs}))
	s.add(2, healthy(&job{OrderingKey: "scheduled", DelayMs: monthMs}))
	s.add(2, healthy(&job{}))
}

func (s *scene) healthyWork() []map[string]any {
	s.t.Helper()
	return s.objects("messages", "list", "jobs", "--attribute=healthy=yes")
}

// problem returns the problem with the given cause, or nil.
func (s *scene) problem(cause string) map[string]any {
	s.t.Helper()
	for _, f := range s.problems() {
		if f["cause"] == "QUEUE_CAUSE_"+cause {
			return f
		}
	}
	return nil
}

// repair stages an incident and runs a documented command, or else the one that explain prints.
func (s *scene) repair(in *incident, command string) {
	if in.before != nil {
		in.before(s)
	}
	s.addHealthyWork()
	in.stage(s)
	time.Sleep(12 * time.Second)
	problem := s.problem(in.cause)
	require.Equal(s.t, in.cause != "", problem != nil, "explain reports %v", s.problems())
	if command == "" {
		offered := []string{problem["command"].(string)}
		if offered[0] == "" {
			offered = embeddedCommand.FindAllString(problem["description"].(string), -1)
		}
		i := slices.IndexFunc(offered, func(command string) bool { return shapeOf(command) == in.explained })
		require.GreaterOrEqual(s.t, i, 0, "explain offers %q", offered)
		command = offered[i]
		require.Contains(s.t, s.ok("explain"), command)
	}
	command = placeholder.ReplaceAllStringFunc(command, func(name string) string {
		require.Contains(s.t, s.placeholders, name)
		return s.placeholders[name]
	})
	want := s.healthyWork()

	s.env.Interactive = true
	s.env.Stdin = strings.NewReader("y\n")
	s.ok(strings.Fields(command)[1:]...)

	time.Sleep(5 * time.Second)
	require.Equal(s.t, want, s.healthyWork())
	if in.then != nil {
		in.then(s)
	}
	require.Nil(s.t, s.problem(in.cause))
}

func TestAdvice_RepairsTheIncidentAndNothingElse(t *testing.T) {
	t.Parallel()
	documented := documentedCommands(t)
	for i, in := range slices.Concat(messageIncidents(), queueIncidents()) {
		run := withLongScene
		if i == 0 {
			run = withScene
		}
		if in.explained != "" {
			run(t, in.name+"/explain", func(s *scene) { s.repair(&in, "") })
		}
		for _, shape := range in.documented {
			require.NotEmpty(t, documented[shape], "no guide suggests %q", shape)
			for _, command := range documented[shape] {
				run(t, in.name+"/"+command, func(s *scene) { s.repair(&in, command) })
			}
		}
	}
}

func TestAdvice_EveryRepairCommandHasAnIncident(t *testing.T) {
	// These commands repair no queue. Other tests run migrate and token revoke, and enqueue is part
	// of an example.
	others := regexp.MustCompile(`^(\w+ list|messages (get|count|errors)|batch get|explain|groups$|doctor|migrate|token revoke|enqueue)\b`)
	var explained, documented []string
	for _, in := range slices.Concat(messageIncidents(), queueIncidents()) {
		explained = append(explained, in.explained)
		documented = append(documented, in.documented...)
	}
	for shape := range documentedCommands(t) {
		if !others.MatchString(shape) {
			require.Contains(t, documented, shape, "a guide suggests this command, so add an incident for it")
		}
	}
	found := explainedShapes(t)
	require.Subset(t, append(found, ""), explained, "the search of the source code has missed a command")
	for _, shape := range found {
		if !others.MatchString(shape) {
			require.Contains(t, explained, shape, "explain suggests this command, so add an incident for it")
		}
	}
}

var (
	placeholder = regexp.MustCompile(`\b[A-Z][A-Z_]{2,}\b`)
	// embeddedCommand matches a command in a description.
	embeddedCommand = regexp.MustCompile("queuebox-server [^'\"`]+")
	commandWord     = regexp.MustCompile(`^(--)?[a-z][a-z-]*$`)
)

// shapeOf reduces a command to its subcommand and the names of its flags.
func shapeOf(command string) string {
	var words []string
	for word := range strings.FieldsSeq(command) {
		word, _, _ = strings.Cut(word, "=")
		if commandWord.MatchString(word) && !slices.Contains([]string{"queuebox-server", "jobs", "orders"}, word) {
			words = append(words, word)
		}
	}
	return strings.Join(words, " ")
}

// documentedCommands returns the commands of the troubleshooting guide by shape.
func documentedCommands(t *testing.T) map[string][]string {
	t.Helper()
	byShape := map[string][]string{}
	pattern := regexp.MustCompile("`(queuebox-server\\s[^`]+)`|(?m)^(queuebox-server .*)")
	text, err := os.ReadFile("../../../docs/guides/troubleshoot.md")
	require.NoError(t, err)
	for _, match := range pattern.FindAllStringSubmatch(string(text), -1) {
		command := match[1] + match[2]
		if shape := shapeOf(command); !slices.Contains(byShape[shape], command) {
			byShape[shape] = append(byShape[shape], command)
		}
	}
	return byShape
}

// explainedShapes searches the server's source code for the commands of findings and faults.
func explainedShapes(t *testing.T) (shapes []string) {
	t.Helper()
	command := regexp.MustCompile(`(?:\.command\(|QueueCommand\(|Command(?::| =) +)(?:fmt\.Sprintf\()?"([^"]+)"`)
	quoted := regexp.MustCompile(`'(queuebox-server [^']+)'`)
	limit := regexp.MustCompile(`\.raise\("([^"]+)"`)
	source := os.DirFS("../../../server")
	require.NoError(t, fs.WalkDir(source, ".", func(path string, _ fs.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
			return err
		}
		text, err := fs.ReadFile(source, path)
		for _, match := range command.FindAllStringSubmatch(string(text), -1) {
			if !strings.Contains(match[1], "--%s") { // the limit's pattern finds the flag
				shapes = append(shapes, shapeOf(match[1]))
			}
		}
		if strings.HasPrefix(path, "relay/") { // the error of a disabled stage becomes a finding
			for _, match := range quoted.FindAllStringSubmatch(string(text), -1) {
				// One retention stands for all that a stage can need.
				shapes = append(shapes, shapeOf(strings.ReplaceAll(match[1], "--%s", "--completed-retention")))
			}
		}
		for _, match := range limit.FindAllStringSubmatch(string(text), -1) {
			shapes = append(shapes, "queues update --"+match[1])
		}
		return err
	}))
	return shapes
}

func TestAdvice_HealthyWorkloadsRaiseNoProblem(t *testing.T) {
	t.Parallel()
	// The run is longer than any rule needs to see a trend.
	const tick, ticks = 10 * time.Second, 25
	work := func(s *scene) {
		for claimed := s.take(100, hourMs); len(claimed) > 0; claimed = s.take(100, hourMs) {
			s.complete(claimed...)
		}
	}
	var long *queueboxv1.ClaimedMessage
	var members []*queueboxv1.ClaimedMessage
	for name, step := range map[string]func(s *scene, i int){
		"idle": func(*scene, int) {},
		"bursts": func(s *scene, i int) {
			work(s)
			if i%8 == 0 {
				s.add(30, &job{})
			}
		},
		"a burst that takes minutes to drain": func(s *scene, i int) {
			if i == 0 {
				s.add(40, &job{})
			}
			s.complete(s.take(2, hourMs)...)
		},
		"only scheduled": func(s *scene, _ int) {
			s.add(5, &job{DelayMs: monthMs})
			s.add(1, &job{DelayMs: monthMs, OrderingKey: "k"})
		},
		"a long job that renews": func(s *scene, i int) {
			if i == 0 {
				s.add(2, &job{OrderingKey: "k"})
				long = s.take(1, 0)[0]
			}
			_, err := s.Renew(s.t.Context(), &queueboxv1.RenewRequest{Queue: "jobs", MessageId: idOf(long), ClaimToken: long.GetClaimToken()})
			require.NoError(s.t, err)
		},
		"ordered keys": func(s *scene, i int) {
			work(s)
			s.add(3, &job{OrderingKey: fmt.Sprint(i % 3)})
		},
		"a burst under a rate limit": func(s *scene, i int) {
			if i == 0 {
				s.set("--max-claims-per-second=0.1")
				s.add(20, &job{})
			}
			work(s)
		},
		"a group at its limit": func(s *scene, i int) {
			if i == 0 {
				s.set("--max-in-flight-per-group=1")
				s.add(ticks, &job{GroupKey: "tenant"})
			}
			s.complete(members...)
			members = s.take(100, hourMs)
		},
		"occasional retries and dead letters": func(s *scene, i int) {
			switch i % 6 {
			case 0:
				s.retry(s.start(&job{}), 30_000)
			case 3:
				s.reject(s.start(&job{}), "bounced")
			}
			s.add(5, &job{})
			work(s)
		},
		"fan-in": func(s *scene, i int) {
			work(s)
			s.add(3, &job{BatchKey: fmt.Sprint(i)})
			s.add(1, &job{AfterBatch: fmt.Sprint(i), RequireSuccess: true})
		},
		"a callback waits for scheduled work": func(s *scene, i int) {
			if i == 0 {
				s.add(1, &job{BatchKey: "b", DelayMs: monthMs})
				s.add(1, &job{AfterBatch: "b", RequireSuccess: true})
			}
		},
	} {
		run := withLongScene
		if name == "bursts" {
			run = withScene
		}
		run(t, name, func(s *scene) {
			for i := range ticks {
				step(s, i)
				time.Sleep(tick / 2)
				x, err := s.admin.ExplainQueue(s.t.Context(), &queueboxv1.ExplainQueueRequest{Queue: "jobs"})
				require.NoError(s.t, err)
				require.False(s.t, slices.ContainsFunc(x.GetFindings(), (*queueboxv1.QueueFinding).GetProblem), "after %d ticks: %v", i, x)
				time.Sleep(tick / 2)
			}
		})
	}
}
