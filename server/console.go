package server

import (
	"strings"

	"github.com/queuebox/queuebox/server/internal/console"
	"github.com/queuebox/queuebox/server/internal/console/monitor"
)

// ConsoleMode selects what the web console allows.
type ConsoleMode int

const (
	// ConsoleOn lets each user do what the user's roles allow.
	ConsoleOn ConsoleMode = iota
	// ConsoleReadOnly limits every user to what the observer role allows. Users cannot make changes
	// or read message payloads.
	ConsoleReadOnly
	// ConsoleOff serves no console.
	ConsoleOff
)

func (s *Server) mountConsole() {
	if s.cfg.Console == ConsoleOff {
		return
	}
	r := s.replica
	s.http.MountConsole(console.New(console.Config{
		Access:        r.Access,
		Broker:        r.Broker,
		Admin:         r.Admin,
		Scheduler:     r.Scheduler,
		Diagnoser:     r.Diagnoser,
		Sessions:      s.sessions,
		Monitor:       monitor.New(r.Access, r.Admin, r.Diagnoser, r.Metrics.Recovered),
		Relay:         s.relay,
		Authenticator: s.authn,
		Authenticate:  s.http.Authenticate,
		Admit:         s.http.Admit,
		Report:        s.http.Report,
		ReadOnly:      s.cfg.Console != ConsoleOn,
		NotReady:      func() string { return strings.TrimPrefix(s.unreadyCause(), "not ready: ") },
	}))
}
