package postgres

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/queuebox/queuebox/internal/retry"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/doctor"
)

const (
	// Client transactions send incomingPayload for an enqueue, and clientTxPayload for a settlement,
	// which may have follow-ups (E12).
	incomingPayload = "incoming"
	clientTxPayload = "client_tx"
	// maxNotify keeps a NOTIFY payload below PostgreSQL's limit of 8000 bytes.
	maxNotify = 7900
	// pingInterval is how long the LISTEN connection may be idle before a ping, and also the ping's
	// timeout.
	pingInterval = 500 * time.Millisecond
	// Bounds of the reconnect backoff.
	minReconnect = 75 * time.Millisecond
	maxReconnect = 1500 * time.Millisecond
	// warnEvery is the number of failed reconnects between two logged warnings. At the maximum
	// backoff, that is about one warning every 22 s.
	warnEvery = 15
)

const (
	pollingProblem = "notifications are off because LISTEN is unsafe through a connection pooler, so replicas find each other's messages by polling"
	pollingRemedy  = "set --listen-url to PostgreSQL's own address, or add pooler=session to the URL of a session-mode pooler"
)

var errListenPooled = fmt.Errorf("postgres: listen: %w: %s; %s", storage.ErrNotSupported, pollingProblem, pollingRemedy)

func (s *Store) warnOfPolling(ctx context.Context) {
	s.log.WarnContext(ctx, pollingProblem, "remedy", pollingRemedy)
}

// checkPooler opens a LISTEN connection and reports any problem that prevents notifications,
// such as a connection pooler or an incorrect listen URL.
func (s *Store) checkPooler(ctx context.Context) ([]storage.Finding, error) {
	conn, err := s.connectListener(ctx)
	switch {
	case err == nil:
		defer func() { _ = conn.Close(ctx) }()
		return s.checkListenDatabase(ctx, conn)
	case errors.Is(err, errListenPooled):
		return []storage.Finding{doctor.Warning(pollingProblem, pollingRemedy)}, nil
	case s.hasListenURL:
		return []storage.Finding{doctor.Fault(classify("listen", err, false).Error(), "correct --listen-url")}, nil
	}
	return nil, classify("listen", err, false)
}

// checkListenDatabase reports a fault if conn is not connected to the store's database. PostgreSQL
// delivers a notification only within one database. The URLs cannot be compared instead, because a
// pooler has its own address and can rename databases.
func (s *Store) checkListenDatabase(ctx context.Context, conn *pgx.Conn) ([]storage.Finding, error) {
	if !s.hasListenURL {
		return nil, nil
	}

	// The start time distinguishes servers that have databases with the same name.
	const identity = "SELECT current_database() || ' ' || extract(epoch FROM pg_postmaster_start_time())"
	var listening string
	if err := conn.QueryRow(ctx, identity, pgx.QueryExecModeExec).Scan(&listening); err != nil {
		return nil, classify("listen", err, false)
	}

	rows, err := s.query(ctx, identity)
	if err != nil {
		return nil, err
	}
	if rows[0][0] == listening {
		return nil, nil
	}
	return []storage.Finding{doctor.Fault(
		"--listen-url and --storage connect to different databases, so no notifications arrive", "correct --listen-url")}, nil
}

type notifyArgs struct{ Payload string }

// Notify implements storage.Notifier. Each NOTIFY payload is a comma-separated list of entries.
// "s<id in hex>" identifies the sender. "<queue id>" identifies a queue that has messages to claim
// and may be followed by "@<ready time in Unix microseconds>". "c<queue id>:<position>:<created>"
// identifies a message whose claim has changed.
func (s *Store) Notify(ctx context.Context, n storage.Notice) error {
	if !s.caps.Notifications {
		return nil
	}
	for _, payload := range payloads(n) {
		if err := s.write(ctx, "notify", s.sql.Notify.exec(notifyArgs{Payload: payload})); err != nil {
			return err
		}
	}
	return nil
}

// payloads encodes a notice as NOTIFY payloads of at most maxNotify bytes each.
func payloads(n storage.Notice) []string {
	var out []string
	var b strings.Builder
	sender := ""
	if n.Sender != 0 {
		sender = "s" + strconv.FormatUint(n.Sender, 16)
	}
	b.WriteString(sender)

	add := func(entry string) {
		if b.Len()+1+len(entry) > maxNotify {
			out = append(out, b.String())
			b.Reset()
			b.WriteString(sender)
		}
		if b.Len() > 0 {
			b.WriteByte(',')
		}
		b.WriteString(entry)
	}

	for _, q := range n.Queues {
		entry := strconv.FormatInt(q.QueueID, 10)
		if !q.ReadyTime.IsZero() {
			entry += "@" + strconv.FormatInt(q.ReadyTime.UnixMicro(), 10)
		}
		add(entry)
	}
	for _, ref := range n.Claims {
		add(fmt.Sprintf("c%d:%d:%d", ref.QueueID, ref.Position, ref.Created))
	}

	if b.Len() > 0 {
		out = append(out, b.String())
	}
	return out
}

// parseNotice decodes a payload. It ignores unknown entries, which may come from a newer version or
// another program.
func parseNotice(payload string) storage.Notice {
	var n storage.Notice
	for entry := range strings.SplitSeq(payload, ",") {
		if entry == incomingPayload || entry == clientTxPayload {
			n.Incoming = true
			n.Marked = n.Marked || entry == clientTxPayload
			continue
		}

		if claim, ok := strings.CutPrefix(entry, "c"); ok {
			var ref storage.Ref
			if _, err := fmt.Sscanf(claim, "%d:%d:%d", &ref.QueueID, &ref.Position, &ref.Created); err == nil {
				n.Claims = append(n.Claims, ref)
			}
			continue
		}

		if sender, ok := strings.CutPrefix(entry, "s"); ok {
			if id, err := strconv.ParseUint(sender, 16, 64); err == nil {
				n.Sender = id
			}
			continue
		}

		if q, ok := parseQueueReady(entry); ok {
			n.Queues = append(n.Queues, q)
		}
	}
	return n
}

// parseQueueReady decodes a NOTIFY payload entry that consists of a queue id, optionally followed
// by "@" and a ready time in Unix microseconds.
func parseQueueReady(entry string) (storage.QueueReady, bool) {
	queue, at, timed := strings.Cut(entry, "@")
	id, err := strconv.ParseInt(queue, 10, 64)
	if err != nil {
		return storage.QueueReady{}, false
	}

	q := storage.QueueReady{QueueID: id}
	if timed {
		us, err := strconv.ParseInt(at, 10, 64)
		if err != nil {
			return storage.QueueReady{}, false
		}
		q.ReadyTime = time.UnixMicro(us).UTC()
	}
	return q, true
}

// Listen implements storage.Notifier. It uses a dedicated connection. The LISTEN channel has the
// same name as the store's schema.
func (s *Store) Listen(ctx context.Context, onNotice func(storage.Notice), up func(bool)) error {
	if !s.caps.Notifications {
		return errListenPooled
	}

	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)

	failures := 0 // consecutive connection failures
	restored := func(connected bool) {
		if failures > 0 {
			s.log.InfoContext(ctx, "notification connection restored", "tries", failures)
			failures = 0
		}
		up(connected)
	}

	// listen runs one LISTEN session and reports whether it connected. If it did, the loop below
	// restarts its backoff from the minimum delay.
	listen := func() bool {
		connected, err := s.listenOnce(ctx, onNotice, restored)
		if errors.Is(err, errListenPooled) {
			s.warnOfPolling(ctx)
			stop(err)
		}
		if ctx.Err() != nil {
			return connected
		}

		if connected {
			up(false)
		}
		failures++
		level := slog.LevelDebug
		if failures%warnEvery == 1 {
			level = slog.LevelWarn
		}
		s.log.Log(ctx, level, "notification connection lost", "error", classify("listen", err, false), "tries", failures)
		return connected
	}

	listen()
	for ctx.Err() == nil {
		for range (retry.Policy{Delay: minReconnect, MaxDelay: maxReconnect, JitterPercent: 33}).Retries(ctx) {
			if listen() {
				break
			}
		}
	}

	if err := context.Cause(ctx); errors.Is(err, errListenPooled) {
		return err
	}
	return nil
}

// connectListener opens a connection for LISTEN. It returns errListenPooled if a connection pooler
// may share the session with other clients, which would then receive the notifications.
func (s *Store) connectListener(ctx context.Context) (*pgx.Conn, error) {
	config := s.listen.Get().connConfig()
	dial := &dialer{dial: config.DialFunc}
	config.DialFunc = dial.dialContext
	conn, err := pgx.ConnectConfig(ctx, config)
	if err != nil {
		return nil, &connectError{err: err}
	}
	dial.loggedIn.Store(true)

	ctx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	direct, err := isDirect(ctx, conn.PgConn())
	switch {
	case err != nil:
	case s.listenPooler.shared(direct):
		err = errListenPooled
	case reportsReadOnly(conn.PgConn()):
		err = errReadOnly
	default:
		return conn, nil
	}
	_ = conn.Close(ctx)
	return nil, err
}

// listenOnce listens until the connection breaks or the database becomes read-only.
func (s *Store) listenOnce(ctx context.Context, onNotice func(storage.Notice), up func(bool)) (connected bool, err error) {
	conn, err := s.connectListener(ctx)
	if err != nil {
		return false, err
	}
	defer func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), pingInterval)
		defer cancel()
		_ = conn.Close(ctx)
	}()

	start, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	if _, err := conn.Exec(start, "LISTEN "+string(s.schema)); err != nil {
		return false, err
	}
	up(true)

	for {
		if err := s.awaitNotification(ctx, conn, onNotice); err != nil {
			return true, err
		}
		if reportsReadOnly(conn.PgConn()) {
			return true, errReadOnly
		}
	}
}

// awaitNotification delivers one notification, or pings the database if none arrives within
// pingInterval.
func (s *Store) awaitNotification(ctx context.Context, conn *pgx.Conn, onNotice func(storage.Notice)) error {
	wait, cancel := context.WithTimeout(ctx, pingInterval)
	defer cancel()
	n, err := conn.WaitForNotification(wait)
	if err == nil {
		notice := parseNotice(n.Payload)
		recognized := len(notice.Queues) > 0 || len(notice.Claims) > 0 || notice.Incoming || notice.Sender != 0
		if recognized {
			onNotice(notice)
		}
		return nil
	}

	idle := ctx.Err() == nil && errors.Is(err, context.DeadlineExceeded)
	if !idle || conn.IsClosed() {
		return err
	}

	ping, done := context.WithTimeout(ctx, pingInterval)
	defer done()
	return conn.Ping(ping)
}
