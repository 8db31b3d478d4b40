package mongodb

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
	"go.mongodb.org/mongo-driver/v2/x/mongo/driver/topology"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
	"github.com/queuebox/queuebox/storage/internal/doctor"
)

// serverInfo holds the responses to the hello and buildInfo commands.
type serverInfo struct {
	SetName      string  `bson:"setName"`
	Uninitiated  bool    `bson:"isreplicaset"`
	Msg          string  `bson:"msg"`
	Writable     bool    `bson:"isWritablePrimary"`
	Me           string  `bson:"me"`
	Version      string  `bson:"version"`
	VersionArray []int32 `bson:"versionArray"`
	// The remaining fields identify FerretDB and Cosmos DB. MongoDB itself does not send them.
	FerretDB        any `bson:"ferretdb"`
	FerretDBVersion any `bson:"ferretdbVersion"`
	Internal        struct {
		DocumentDB any `bson:"documentdb_versions"`
		Cosmos     any `bson:"cosmos_versions"`
	} `bson:"internal"`
}

// imitation returns the product's name if the server is not MongoDB but a known product that
// imitates its protocol. Otherwise it returns the empty string.
func (i *serverInfo) imitation() string {
	switch {
	case i.FerretDB != nil || i.FerretDBVersion != nil:
		return "FerretDB"
	case i.Internal.Cosmos != nil || i.Internal.DocumentDB != nil || strings.Contains(i.Me, ".cosmos.azure."):
		return "Azure Cosmos DB or DocumentDB"
	case strings.Contains(i.Me, ".docdb.amazonaws.") || strings.Contains(i.Me, ".docdb-elastic.amazonaws."):
		return "Amazon DocumentDB"
	}
	return ""
}

// withoutReplicaSet returns an error if the server is neither a member of a replica set nor mongos.
func (i *serverInfo) withoutReplicaSet() *core.AdvisedError {
	switch {
	case i.SetName != "" || i.Msg == "isdbgrid":
		return nil
	case i.Uninitiated:
		return &core.AdvisedError{Err: errors.New("the MongoDB server's replica set has no configuration"), Text: "run rs.initiate() in mongosh"}
	}
	return &core.AdvisedError{
		Err:  errors.New("the server is a standalone mongod, which has no transactions"),
		Text: "restart it with --replSet rs0 and run rs.initiate(); one member is enough",
	}
}

// explainTopology improves the error for a host that responds but is not in the replica set that
// the client expects. The driver ignores such a host and reports only a timeout.
func explainTopology(ctx context.Context, o *options.ClientOptions, cause error) error {
	if _, ok := errors.AsType[topology.ServerSelectionError](cause); !ok || len(o.Hosts) == 0 {
		return cause
	}
	direct := options.Client().SetHosts(o.Hosts[:1]).SetDirect(true).SetTLSConfig(o.TLSConfig).SetServerSelectionTimeout(time.Second)
	client, err := mongo.Connect(direct)
	if err != nil {
		return cause
	}
	defer func() { _ = client.Disconnect(ctx) }()
	var info serverInfo
	switch err := client.Database("admin").RunCommand(ctx, doc("hello", 1)).Decode(&info); {
	case err != nil:
	case info.withoutReplicaSet() != nil:
		return fmt.Errorf("mongodb: %w: %w", storage.ErrUnavailable, info.withoutReplicaSet())
	case o.ReplicaSet != nil && *o.ReplicaSet != info.SetName:
		return fmt.Errorf("mongodb: %w: %w", storage.ErrUnavailable, &core.AdvisedError{
			Err:  fmt.Errorf("the MongoDB server belongs to %s, not to the replica set %s", cmp.Or(info.SetName, "a sharded cluster"), *o.ReplicaSet),
			Text: "correct or remove the parameter replicaSet",
		})
	}
	return cause
}

// faults adds to startup the problems that make the server unsuitable for QueueBox.
func (i *serverInfo) faults(startup *doctor.Startup) {
	switch name := i.imitation(); {
	case name != "":
		refusal := &core.UnverifiedEngineError{Engine: name, Supported: "MongoDB 8.0 or later"}
		startup.Add(doctor.Version, strings.TrimSuffix(refusal.Error(), "; "+refusal.Advice()), refusal.Advice(), "")
	case len(i.VersionArray) == 0 || i.VersionArray[0] < 8:
		startup.Add(doctor.Version, "MongoDB "+i.Version+" is too old", "upgrade to MongoDB 8.0 or later", "")
	case i.withoutReplicaSet() != nil:
		startup.Add(doctor.Settings, i.withoutReplicaSet().Err.Error(), i.withoutReplicaSet().Text, "")
	case !i.Writable:
		startup.Add(doctor.Writability, "the server is not a primary", "name the replica set's members in --storage, without directConnection", "")
	}
}

// checkServer stores the server's version and topology in s, and adds to s.startup any problems
// that make the server unsuitable for QueueBox.
func (s *Store) checkServer(ctx context.Context) error {
	var info serverInfo
	for _, command := range []string{"hello", "buildInfo"} {
		if err := s.admin(ctx, doc(command, 1)).Decode(&info); err != nil {
			return err
		}
	}
	s.version = info.Version
	s.sharded = info.Msg == "isdbgrid"
	info.faults(&s.startup)
	return nil
}

// Diagnose examines the database without changing it. An error means that the URL is invalid.
func Diagnose(ctx context.Context, cfg Config) ([]storage.Finding, error) {
	if err := CheckURL(cfg.URL); err != nil {
		return nil, err
	}

	var (
		s       *Store
		startup doctor.Startup
	)
	defer func() {
		if s != nil {
			_ = s.disconnect(ctx)
		}
	}()

	check := func(name string, run func(*Store, context.Context) ([]storage.Finding, error)) doctor.Check {
		return doctor.Check{Name: name, Run: func(ctx context.Context) ([]storage.Finding, error) {
			found, err := run(s, ctx)
			return found, classify(name, err)
		}}
	}

	return doctor.Run(ctx, []doctor.Check{
		{Name: "connection", Run: func(ctx context.Context) (_ []storage.Finding, err error) {
			if s, err = connect(ctx, cfg, nil); err == nil {
				startup = s.startup
			}
			return nil, err
		}},
		startup.Check(doctor.Version), startup.Check(doctor.Settings), startup.Check(doctor.Writability), startup.Check(doctor.Durability),
		check("replication", (*Store).checkReplication),
		check("schema", (*Store).checkSchema),
		check("grants", (*Store).checkPrivileges),
		check("counters", (*Store).checkCounters),
		check("leases", (*Store).checkLeases),
		check("clock", (*Store).checkClock),
		check("maintenance", (*Store).checkMaintenance),
	}), nil
}

func (s *Store) checkCounters(ctx context.Context) (found []storage.Finding, err error) {
	const remedy = "run queuebox-server migrate; replicas can keep running"
	queues, err := find[queue](ctx, s, tasks(taskQueue, 0))
	if err != nil {
		return nil, err
	}
	for _, q := range queues {
		if m, err := s.findMiscount(ctx, q.Queue); err != nil {
			return found, err
		} else if m != nil {
			found = append(found, doctor.Fault("the counts of queue "+q.Name+" are wrong, which can hide messages", remedy))
		}
	}
	homes, err := s.findMiscountedBatches(ctx)
	for _, h := range homes {
		found = append(found, doctor.Fault(h.String()+" are wrong, which can hold a callback or release it early", remedy))
	}
	return found, err
}

// checkLeases warns of leases that a failover can outlast. Replacing a frozen primary takes up to 30
// seconds, and a third of a lease passes between renewals (K1).
func (s *Store) checkLeases(ctx context.Context) ([]storage.Finding, error) {
	var set struct{ Hosts []string } // the members that can become primary
	if err := s.admin(ctx, doc("hello", 1)).Decode(&set); err != nil || len(set.Hosts) == 1 {
		return nil, err
	}
	queues, err := find[queue](ctx, s, tasks(taskQueue, 0))
	if queues = slices.DeleteFunc(queues, func(q *queue) bool { return q.Settings.DefaultLease >= time.Minute }); len(queues) == 0 {
		return nil, err
	}
	return []storage.Finding{doctor.Warning(
		fmt.Sprintf("queues whose default lease can expire while MongoDB replaces a frozen primary, such as %s: %d", queues[0].Name, len(queues)),
		`run "queuebox-server queues update NAME --lease=1m", and set --queue-lease=1m for new queues`)}, err
}

func (s *Store) checkSchema(ctx context.Context) ([]storage.Finding, error) {
	state, err := s.inspectSchema(ctx)
	if problem, remedy := state.problem(); err == nil && problem != "" {
		return []storage.Finding{doctor.Fault(problem, remedy)}, nil
	}
	if unsharded, shardErr := s.unsharded(ctx); err != nil || !unsharded {
		return nil, cmp.Or(err, shardErr)
	}
	return []storage.Finding{doctor.Warning("the collection is not sharded, so all queues are on one shard", "run queuebox-server migrate; replicas can keep running")}, nil
}

// missingActions returns the privilege actions, such as "insert", that QueueBox needs on its
// collection but the database user lacks. It returns none if the connection is not authenticated.
func (s *Store) missingActions(ctx context.Context) ([]string, error) {
	var status struct {
		AuthInfo struct {
			Users      []bson.Raw `bson:"authenticatedUsers"`
			Privileges []struct {
				Resource struct {
					DB, Collection *string
					AnyResource    bool `bson:"anyResource"`
				}
				Actions []string
			} `bson:"authenticatedUserPrivileges"`
		} `bson:"authInfo"`
	}
	if err := s.admin(ctx, doc("connectionStatus", 1, "showPrivileges", true)).Decode(&status); err != nil || len(status.AuthInfo.Users) == 0 {
		return nil, err
	}
	covers := func(pattern *string, name string) bool { return pattern != nil && (*pattern == "" || *pattern == name) }
	missing := []string{"find", "insert", "update", "remove", "listIndexes"}
	for _, p := range status.AuthInfo.Privileges {
		if r := p.Resource; r.AnyResource || (covers(r.DB, s.collection.Database().Name()) && covers(r.Collection, collectionName)) {
			missing = slices.DeleteFunc(missing, func(a string) bool { return slices.Contains(p.Actions, a) || slices.Contains(p.Actions, "anyAction") })
		}
	}
	return missing, nil
}

// checkPrivileges checks that this user can write the collection and find abandoned transactions.
func (s *Store) checkPrivileges(ctx context.Context) ([]storage.Finding, error) {
	missing, err := s.missingActions(ctx)
	if err != nil {
		return nil, err
	}
	if len(missing) > 0 {
		return []storage.Finding{doctor.Fault("this user lacks the actions "+strings.Join(missing, ", "), "grant the role readWrite on QueueBox's database")}, nil
	}
	if _, err := s.inspectSchema(ctx); hasCode(err, codeUnauthorized) {
		return []storage.Finding{doctor.Fault("the server requires authentication", "add a user name and password to --storage")}, nil
	}
	cursor, err := s.client.Database("admin", localReads()).Aggregate(ctx, []bson.D{doc("$currentOp", doc("idleSessions", true)), doc("$limit", 1)})
	if hasCode(err, codeUnauthorized) {
		return []storage.Finding{doctor.Fault("this user cannot list transactions, so a queue can stay locked for a minute after a QueueBox replica crashes",
			"grant the action inprog on the cluster")}, nil
	}
	if err != nil {
		return nil, err
	}
	return nil, cursor.Close(ctx)
}

func (s *Store) checkClock(ctx context.Context) ([]storage.Finding, error) {
	return doctor.CheckSkew(func() (time.Time, error) { return s.Now(ctx) })
}

func (s *Store) checkMaintenance(ctx context.Context) (found []storage.Finding, err error) {
	const remedy = doctor.MaintenanceRemedy
	now, err := s.Now(ctx)
	if state, schemaErr := s.inspectSchema(ctx); err != nil || schemaErr != nil || state.err() != nil {
		return []storage.Finding{doctor.Skipped("the schema is not usable", "correct the schema and run doctor again")}, err
	}

	late := now.Add(-5 * time.Minute)
	waitingBefore := func(end time.Time) doctor.Count {
		q := tasks(taskIngest, 0, "at", doc("$lt", bson.Timestamp{T: uint32(end.Unix())}))
		return func() (int64, error) { return s.count(ctx, q) }
	}
	// Timestamps have whole seconds, and the rows of the current second must count.
	found, err = doctor.CheckIngestion(ctx, waitingBefore(now.Add(time.Second)), waitingBefore(late))
	if err != nil {
		return nil, err
	}

	for _, c := range []struct {
		query   query
		finding storage.Finding
	}{
		{tasks(taskFinish, 0, "at", doc("$lt", late)), doctor.Fault("settlements from client transactions not finished after 5 minutes", remedy)},
		{tasks(taskRefused, 0), doctor.Warning("messages from client transactions that were refused", "run queuebox-server refused list")},
		{tasks(taskEnd, 0, "at", doc("$lt", now.Add(-time.Hour)), "createTime", doc("$lt", late)), doctor.Warning("messages still unfinished an hour after they expired", remedy)},
	} {
		n, err := s.count(ctx, c.query)
		if err != nil {
			return found, err
		}
		if n > 0 {
			c.finding.Problem += fmt.Sprintf(": %d", n)
			found = append(found, c.finding)
		}
	}

	return found, nil
}
