package main

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"strings"

	"github.com/queuebox/queuebox/internal/config"
	"github.com/queuebox/queuebox/server/authn"
	"github.com/queuebox/queuebox/storage"
)

// banner is the summary printed at startup.
type banner struct {
	version      string
	storage      string
	capabilities storage.Capabilities
	grpc         string
	http         string // empty if there is no HTTP API listener
	console      bool
	inbox        string // empty if there is no webhook source
	metrics      string // empty if the metrics listener is disabled
	security     authn.Config
	settings     []config.Setting
}

// write prints the banner. With JSON logging it logs one record instead, so that all output stays
// machine-readable.
func (b *banner) write(w io.Writer, logger *slog.Logger, format string) error {
	if format == "json" {
		logger.LogAttrs(context.Background(), slog.LevelInfo, "started",
			slog.String("version", b.version), slog.String("storage", b.storage),
			slog.String("database", b.database()), slog.String("durability", b.capabilities.Durability),
			slog.String("grpc", b.grpc), slog.String("http", b.http), slog.String("inbox", b.inbox), slog.String("security", b.securityText()),
			slog.String("metrics", b.metrics), slog.String("settings", b.settingsText()))
		return nil
	}

	metrics := "off"
	if b.metrics != "" {
		metrics = fmt.Sprintf("http://%s/metrics, /livez, /readyz", reachable(b.metrics))
		if reachable(b.metrics) != b.metrics {
			metrics += "  (listening on " + b.metrics + ")"
		}
	}

	lines := [][2]string{
		{"storage", b.storage},
		{"database", b.database()},
		{"durability", b.capabilities.Durability},
		{"gRPC", b.grpc + "  (" + b.securityText() + ")"},
		{"HTTP", b.httpText()},
		{"metrics", metrics},
	}
	if b.inbox != "" {
		lines = append(lines, [2]string{"inbox", b.inbox + "  (POST /inbox/SOURCE)"})
	}
	if settings := b.settingsText(); settings != "" {
		lines = append(lines, [2]string{"settings", settings})
	}
	lines = append(lines, [2]string{"try", b.example()})

	var text strings.Builder
	fmt.Fprintf(&text, "QueueBox %s\n", b.version)
	for _, line := range lines {
		fmt.Fprintf(&text, "  %-11s %s\n", line[0], line[1])
	}
	_, err := io.WriteString(w, text.String())
	return err
}

// httpText returns the URL and a description of the HTTP API listener, or "off" if there is none.
func (b *banner) httpText() string {
	if b.http == "" {
		return "off"
	}
	scheme, note := "http", "JSON API"
	if b.console {
		note = "console and " + note
	}
	if b.security.CertFile != "" {
		scheme = "https"
	}
	if reachable(b.http) != b.http {
		note += ", listening on " + b.http
	}
	return fmt.Sprintf("%s://%s/  (%s)", scheme, reachable(b.http), note)
}

// securityText describes the encryption and authentication of the gRPC and HTTP listeners.
func (b *banner) securityText() string {
	text := "plaintext"
	if b.security.CertFile != "" {
		text = "TLS"
	} else if b.security.BehindTLSProxy {
		text = "plaintext behind a TLS proxy"
	}
	switch {
	case b.security.AuthFile != "":
		return text + ", authentication required"
	case b.security.Insecure:
		return text + ", NO authentication (--insecure)"
	}
	return text + ", loopback only"
}

// example returns a command that enqueues a message on this server.
func (b *banner) example() string {
	flags := "-plaintext"
	if b.security.CertFile != "" {
		flags = "-cacert " + b.security.CertFile
	}
	if b.security.AuthFile != "" {
		flags += ` -H "authorization: Bearer $QUEUEBOX_TOKEN"`
	}
	return fmt.Sprintf(`grpcurl %s -d '{"queue":"hello","payload":"aGVsbG8="}' %s queuebox.v1.ProducerService/Enqueue`, flags, reachable(b.grpc))
}

// reachable replaces a wildcard host with loopback, so that the printed address can be dialed.
func reachable(listen string) string {
	// Go reports 0.0.0.0 as [::], and accepts IPv4 on both. A container may publish only IPv4.
	if address, err := dialAddress(strings.TrimPrefix(listen, "[::]")); err == nil {
		return address
	}
	return listen
}

func (b *banner) database() string {
	if b.capabilities.Version == "" || strings.Contains(strings.ToLower(b.capabilities.Version), b.capabilities.Name) {
		return b.capabilities.Version
	}
	return b.capabilities.Name + " " + b.capabilities.Version
}

// settingsText lists the explicitly set options and their sources, except those that have their own
// banner line.
func (b *banner) settingsText() string {
	parts := make([]string, 0, len(b.settings))
	for _, s := range b.settings {
		switch s.Name {
		case "storage", "listen", "http-listen", "inbox-listen", "metrics-listen":
			continue
		}
		parts = append(parts, fmt.Sprintf("%s=%s (%s)", s.Name, s.Value, s.Source))
	}
	return strings.Join(parts, ", ")
}
