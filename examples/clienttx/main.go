// Command clienttx shows how to enqueue and complete messages inside an application's transaction
// (E12). One transaction inserts an order and enqueues its message. Another inserts the shipment
// and completes the message. The program revokes some claims to show that every order still ships
// exactly once.
//
//	go run ./cmd/queuebox-server --storage sqlite:///tmp/shop.db
//	go run ./examples/clienttx --database /tmp/shop.db
//
// On PostgreSQL and SQL Server, --database is the URL of the QueueBox database. On MySQL and
// MariaDB it can be any database on the same instance. The program drops and recreates the
// "purchase" and "shipment" tables there. The database user also needs the privileges listed in
// docs/guides/client-transactions.md.
package main

import (
	"context"
	"crypto/rand"
	"database/sql"
	"errors"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"net/url"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/go-sql-driver/mysql"
	_ "github.com/jackc/pgx/v5/stdlib"  // the driver "pgx"
	_ "github.com/microsoft/go-mssqldb" // the driver "sqlserver"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	_ "modernc.org/sqlite" // the driver "sqlite"

	queuebox "github.com/queuebox/queuebox/client/go"
	"github.com/queuebox/queuebox/client/go/sqltx"
	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

const queue = "orders"

func main() {
	server := flag.String("server", "127.0.0.1:7420", "address of the QueueBox server")
	database := flag.String("database", "", "database shared with the server: a postgres://, mysql:// or sqlserver:// URL, or a SQLite path")
	orders := flag.Int("orders", 10, "number of orders to place and ship")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := run(ctx, os.Stdout, *server, *database, *orders)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "clienttx:", err)
		os.Exit(1)
	}
}

// shop is an application that shares its database with QueueBox.
type shop struct {
	client *queuebox.Client
	db     *sql.DB
	out    io.Writer
	// The run field is a random suffix that keeps idempotency keys unique each time the program
	// runs.
	run string
}

func run(ctx context.Context, out io.Writer, server, database string, orders int) error {
	client, err := queuebox.Dial(server, queuebox.WithLogger(slog.New(slog.DiscardHandler)))
	if err != nil {
		return err
	}
	defer func() { _ = client.Close() }()
	db, err := open(database)
	if err != nil {
		return err
	}
	defer func() { _ = db.Close() }()
	s := &shop{client: client, db: db, out: out, run: rand.Text()}
	if err := s.prepare(ctx); err != nil {
		return err
	}
	if err := s.placeOrders(ctx, orders); err != nil {
		return err
	}
	for left := orders; left > 0; {
		shipped, err := s.ship(ctx)
		if err != nil {
			return err
		}
		if shipped {
			left--
		}
	}
	return s.report(ctx)
}

// open opens the database with the driver for its URL scheme. A value without a known scheme is
// treated as the path of a SQLite file.
func open(database string) (*sql.DB, error) {
	switch {
	case database == "":
		return nil, errors.New("--database is missing")
	case strings.HasPrefix(database, "postgres://"), strings.HasPrefix(database, "postgresql://"):
		return sql.Open("pgx", database)
	case strings.HasPrefix(database, "mysql://"), strings.HasPrefix(database, "mariadb://"):
		return openMySQL(database)
	case strings.HasPrefix(database, "sqlserver://"):
		return sql.Open("sqlserver", database)
	default:
		return sql.Open("sqlite", "file:"+database+"?_pragma=busy_timeout(10000)")
	}
}

// openMySQL converts the URL to a driver configuration, because the MySQL driver does not accept
// URLs.
func openMySQL(database string) (*sql.DB, error) {
	u, err := url.Parse(database)
	if err != nil {
		return nil, errors.New("--database is not a valid URL")
	}
	config := mysql.NewConfig()
	config.Net, config.Addr, config.DBName = "tcp", u.Host, strings.TrimPrefix(u.Path, "/")
	if u.Port() == "" {
		config.Addr += ":3306"
	}
	config.User = u.User.Username()
	config.Passwd, _ = u.User.Password()
	config.TLSConfig = u.Query().Get("tls")
	connector, err := mysql.NewConnector(config)
	if err != nil {
		return nil, err
	}
	return sql.OpenDB(connector), nil
}

// prepare creates the queue and recreates the shop's tables.
func (s *shop) prepare(ctx context.Context) error {
	_, err := queueboxv1.NewAdminServiceClient(s.client.Conn()).CreateQueue(ctx, &queueboxv1.CreateQueueRequest{Queue: &queueboxv1.Queue{Queue: queue}})
	if err != nil && status.Code(err) != codes.AlreadyExists {
		return err
	}
	for _, text := range []string{
		"DROP TABLE IF EXISTS shipment", "DROP TABLE IF EXISTS purchase",
		"CREATE TABLE purchase (number INTEGER PRIMARY KEY)",
		// There is deliberately no unique constraint, so a duplicate shipment would appear in the
		// report.
		"CREATE TABLE shipment (number INTEGER NOT NULL, attempt INTEGER NOT NULL)",
	} {
		if _, err := s.db.ExecContext(ctx, text); err != nil {
			return err
		}
	}
	return nil
}

// placeOrders runs one transaction per order, which inserts the order's row and enqueues its
// message. It rolls back one extra order to show that neither the row nor the message survives.
func (s *shop) placeOrders(ctx context.Context, orders int) error {
	for n := range orders + 1 {
		tx, err := s.db.BeginTx(ctx, nil)
		if err != nil {
			return err
		}
		if err := s.placeOrder(ctx, tx, n, n == orders); err != nil {
			_ = tx.Rollback()
			if n == orders {
				_, _ = fmt.Fprintf(s.out, "order %d: %v; rolled back both the row and the message\n", n, err)
				continue
			}
			return err
		}
		if err := tx.Commit(); err != nil {
			return err
		}
	}
	_, _ = fmt.Fprintf(s.out, "%d orders placed\n", orders)
	return nil
}

func (s *shop) placeOrder(ctx context.Context, tx *sql.Tx, n int, declined bool) error {
	// Start the transaction with a write, such as Enqueue. On SQLite, a transaction that starts with
	// a read can fail with SQLITE_BUSY when it later tries to write.
	err := sqltx.Enqueue(ctx, tx, s.client, queue, queuebox.NewMessage{
		Payload: fmt.Appendf(nil, "%d", n), IdempotencyKey: fmt.Sprintf("order-%d-%s", n, s.run),
	})
	if err != nil {
		return err
	}
	if _, err := tx.ExecContext(ctx, fmt.Sprintf("INSERT INTO purchase VALUES (%d)", n)); err != nil {
		return err
	}
	if declined {
		return errors.New("payment declined")
	}
	return sqltx.Notify(ctx, tx, s.client, queue)
}

// ship claims an order, then inserts its shipment and completes the message in one transaction. It
// returns false if the claim was lost.
func (s *shop) ship(ctx context.Context) (bool, error) {
	handles, err := s.client.Claim(ctx, queuebox.ClaimOptions{Queue: queue, Lease: 30 * time.Second, Wait: 20 * time.Second})
	if err != nil {
		return false, err
	}
	if len(handles) == 0 {
		return false, errors.New("timed out waiting for an order")
	}
	h := handles[0]
	m := h.Message()
	if n, err := strconv.Atoi(string(m.Payload)); err == nil && n%3 == 1 && m.Attempt == 1 {
		// Revoke every third order's first claim, simulating a lease that expires unnoticed.
		_, err := queueboxv1.NewAdminServiceClient(s.client.Conn()).RevokeClaim(ctx, &queueboxv1.RevokeClaimRequest{Queue: queue, MessageId: m.ID})
		if err != nil {
			return false, err
		}
	}
	_, err = sqltx.Complete(ctx, s.db, h, func(ctx context.Context, tx *sql.Tx) error {
		_, err := tx.ExecContext(ctx, fmt.Sprintf("INSERT INTO shipment VALUES (%s, %d)", m.Payload, m.Attempt))
		return err
	})
	if errors.Is(err, queuebox.ErrClaimLost) {
		_, _ = fmt.Fprintf(s.out, "order %s: attempt %d lost its claim and left no row\n", m.Payload, m.Attempt)
		return false, nil
	}
	if err != nil {
		return false, err
	}
	_, _ = fmt.Fprintf(s.out, "order %s: shipped by attempt %d\n", m.Payload, m.Attempt)
	return true, nil
}

// report verifies that each order has exactly one shipment.
func (s *shop) report(ctx context.Context) error {
	var orders, shipments, wrong int
	err := s.db.QueryRowContext(ctx, `SELECT (SELECT count(*) FROM purchase), (SELECT count(*) FROM shipment),
		(SELECT count(*) FROM purchase p WHERE (SELECT count(*) FROM shipment s WHERE s.number = p.number) <> 1)`).Scan(&orders, &shipments, &wrong)
	if err != nil {
		return err
	}
	_, _ = fmt.Fprintf(s.out, "%d orders, %d shipments, %d orders without exactly one\n", orders, shipments, wrong)
	if wrong > 0 || orders != shipments {
		return errors.New("an order was shipped twice or not at all")
	}
	return nil
}
