package relay

import (
	"context"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/queuebox/queuebox/server/internal/broker"
	"github.com/queuebox/queuebox/server/relay/expr"
	"github.com/queuebox/queuebox/storage"
)

type routerSpec struct {
	Queue queueSpec `yaml:",inline"`
	// Messages in progress per replica, up to 1,000.
	Concurrency int `yaml:"concurrency" default:"64"`
	// How long a message that the router [cannot handle](#rolling-out-a-change) waits before it becomes
	// a dead letter.
	GracePeriod time.Duration `yaml:"grace-period" default:"5m"`
	// `first` uses only the first matching route, and `all` uses every matching route. If several
	// matching routes name the same destination or queue, it gets one copy of the message, from the
	// first of those routes.
	Match string `yaml:"match" default:"first"`
	// Required. A list of routes, which are tried in order.
	Routes []routeSpec `yaml:"routes"`
}

type routeSpec struct {
	// A pattern for the message's topic: `*` matches one segment between dots, and `**` any text.
	// Default: Any topic.
	Topic string `yaml:"topic"`
	// An expression that must be true.
	When string `yaml:"when"`
	// Required. The destinations or queues that get a copy. `[]` discards the message.
	To []string `yaml:"to"`
	// If `true`, copies do not join the group of the original.
	LeaveGroup bool `yaml:"leave-group"`
	// If `true`, copies do not join the [batch](../guides/batches.md) of the original, so its callbacks
	// do not wait for them.
	LeaveBatch bool          `yaml:"leave-batch"`
	Transform  transformSpec `yaml:",inline"`
}

// router copies each message of a queue to other queues. The copies are enqueued in the transaction
// that completes the message, so a router that has lost its claim forwards nothing.
type router struct {
	stage

	concurrency int
	matchAll    bool
	routes      []route

	outcomes map[storage.Outcome]prometheus.Counter
}

type route struct {
	topic     *regexp.Regexp // nil matches every topic
	when      field
	queues    []string
	transform transform
	// leaveGroup and leaveBatch keep the copies from inheriting, as any follow-up otherwise does.
	leaveGroup, leaveBatch bool
}

func parseRouter(c *Config, s *Section) (*router, error) {
	spec := routerSpec{Queue: queueSpec{Queue: s.Name}}
	if err := s.Decode(&spec); err != nil {
		return nil, err
	}

	r := &router{
		stage:    stage{kind: KindRouter, name: s.Name, queue: spec.Queue.Queue, gracePeriod: spec.GracePeriod},
		matchAll: spec.Match == "all",
		routes:   make([]route, len(spec.Routes)),
	}
	if !r.matchAll && spec.Match != "first" {
		return nil, s.Errorf("match", "is %q; use first or all", spec.Match)
	}
	if len(spec.Routes) == 0 {
		return nil, s.Errorf("routes", "is required")
	}

	_, err := c.queues.consume(s, spec.Queue)
	if err != nil {
		return nil, err
	}

	for i, rs := range spec.Routes {
		rt := &r.routes[i]
		path := fmt.Sprintf("routes[%d]", i)
		if rs.To == nil {
			return nil, s.Errorf(path+".to", "is required; to discard the matching messages, use []")
		}

		for k, target := range rs.To {
			if d := slices.IndexFunc(c.destinations, func(d *destination) bool { return d.name == target }); d >= 0 {
				target = c.destinations[d].queue
			}
			if !slices.Contains(r.otherQueues, target) {
				r.otherQueues = append(r.otherQueues, target)
			}
			if _, err := c.queues.use(s, fmt.Sprintf("%s.to[%d]", path, k), queueSpec{Queue: target}); err != nil {
				return nil, err
			}
			rt.queues = append(rt.queues, target)
			s.parser.depend(path, target)
		}

		if rt.when, err = s.compile(s.parser.messageEnv, path+".when", rs.When, expr.Condition); err != nil {
			return nil, err
		}
		if rt.transform, err = s.transform(s.parser.messageEnv, path, rs.Transform); err != nil {
			return nil, err
		}
		rt.topic = topicPattern(rs.Topic)
		rt.leaveGroup = rs.LeaveGroup
		rt.leaveBatch = rs.LeaveBatch
	}

	r.concurrency, err = parseConcurrency(s, spec.Concurrency)
	return r, err
}

// topicPattern compiles a pattern in which "*" matches nonempty text without a dot and "**" matches
// any text. It returns nil for an empty pattern.
func topicPattern(pattern string) *regexp.Regexp {
	if pattern == "" {
		return nil
	}
	return regexp.MustCompile(`(?s)^` + strings.NewReplacer(`\*\*`, `.*`, `\*`, `[^.]+`).Replace(regexp.QuoteMeta(pattern)) + `$`)
}

// targets returns the distinct queues of all routes.
func (r *router) targets() (queues []string) {
	for i := range r.routes {
		queues = append(queues, r.routes[i].queues...)
	}
	slices.Sort(queues)
	return slices.Compact(queues)
}

// checkCycles returns an error if the routes form a cycle, in which routers could copy a message
// from queue to queue forever.
func checkCycles(routers []*router) error {
	byQueue, acyclic := map[string]*router{}, map[string]bool{}
	for _, r := range routers {
		byQueue[r.queue] = r
	}
	var visit func(path []string) error
	visit = func(path []string) error {
		r := byQueue[path[len(path)-1]]
		if r == nil || acyclic[r.queue] {
			return nil
		}
		for _, next := range r.targets() {
			if i := slices.Index(path, next); i >= 0 {
				return fmt.Errorf("routers.%s.routes: the queues %s -> %s form a cycle; remove one of these routes", r.name, strings.Join(path[i:], " -> "), next)
			}
			if err := visit(append(path, next)); err != nil {
				return err
			}
		}
		acyclic[r.queue] = true
		return nil
	}
	for _, r := range routers {
		if err := visit([]string{r.queue}); err != nil {
			return err
		}
	}
	return nil
}

func (r *router) initMetrics() {
	r.outcomes = byOutcome(r.relay.metrics.routerMessages, r.name, "routed")
}

func (r *router) run(p phases) {
	runWorker(&r.stage, p, r, r.concurrency, r.relay.telemetry.ClaimsLost("inbox"))
}

func (r *router) describe(s *StageStatus) {
	s.Targets = r.targets()
	s.Counts = r.relay.metrics.counts(r.relay.metrics.routerMessages, r.name, outcomeLabels("routed"))
}

func (r *router) ready(context.Context) {}

func (r *router) held(context.Context, *storage.Message) (delay, keep time.Duration) { return 0, 0 }

func (r *router) settled(_ *broker.Settlement, outcome storage.Outcome) { r.outcomes[outcome].Inc() }

func (r *router) handle(ctx context.Context, m *storage.Claimed) broker.Settlement {
	copies, code, err := r.route(&m.Message, r.countTransformFailure)
	if err != nil {
		r.failed(ctx, "routing failed", err)
		return r.deadLetter(code, err)
	}
	return broker.Settlement{Action: storage.ActionComplete, FollowUps: copies}
}

// route returns one copy of m for each distinct target of the matching routes. On failure, it
// returns the code with which to dead-letter m.
func (r *router) route(m *storage.Message, countTransformFailure func()) (copies []storage.NewMessage, code string, _ error) {
	in := inputOf(m)
	matched := false
	metadata := originOf(m)
	for i := range r.routes {
		rt := &r.routes[i]
		if rt.topic != nil && !rt.topic.MatchString(in.Topic) {
			continue
		}
		if ok, err := rt.when.Bool(in); err != nil {
			return nil, CodeExpressionFailed, rt.when.failed(err)
		} else if !ok {
			continue
		}

		routed, _ := m.Copy(storage.CopyRouted)
		var err error
		routed.Payload, routed.ContentType, routed.Attributes, err = rt.transform.apply(in, countTransformFailure)
		if err != nil {
			return nil, CodeExpressionFailed, err
		}
		routed.Metadata = metadata
		routed.LeaveGroup = rt.leaveGroup
		routed.LeaveBatch = rt.leaveBatch

		for _, queue := range rt.queues {
			if !slices.ContainsFunc(copies, func(c storage.NewMessage) bool { return c.Queue == queue }) {
				routed.Queue = queue
				copies = append(copies, routed)
			}
		}

		matched = true
		if !r.matchAll {
			break
		}
	}

	if !matched {
		return nil, CodeNoRoute, fmt.Errorf("no route of router %s matches this message; check its attribute topic", r.name)
	}
	return copies, "", nil
}

// originOf returns the metadata for a copy of m. The result contains the metadata of m, including
// the trace context. It also identifies the original message, which is m unless m is itself a copy.
// It records the original's idempotency key and, if a source stored the original, the value for the
// X-Inbox-Id header (see [inboxID]).
func originOf(m *storage.Message) storage.Metadata {
	metadata := storage.Metadata{}
	maps.Copy(metadata, m.Metadata)
	if id := inboxID(m); id != "" {
		metadata[inboxIDMetadata] = id
	}
	if key := originalKey(m); key != "" {
		metadata[keyMetadata] = key
	}
	return metadata
}
