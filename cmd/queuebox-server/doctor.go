package main

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"os"
	"runtime"
	"slices"
	"strings"

	"github.com/dustin/go-humanize/english"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/queuebox/queuebox/internal/config"
	"github.com/queuebox/queuebox/server/authn"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/backends"
)

type doctorCmd struct {
	config.ConfigOption
	config.StorageOptions
	config.ConnectionOptions
	config.SecurityOptions
	Output string `short:"o" default:"table" enum:"table,json" placeholder:"FORMAT" help:"Output format: table, or json for one object per line."`
}

// Run checks the database and prints the findings. It returns an error if any finding has the
// severity "fault", which means that QueueBox cannot run correctly with these options.
func (c *doctorCmd) Run(a *app) error {
	if err := a.loader.Finish(&c.StorageOptions, &c.ConnectionOptions); err != nil {
		return usageError{err}
	}
	if err := checkStorage(c.Storage, c.ListenURL); err != nil {
		return usageError{err}
	}

	findings, err := backends.Diagnose(context.Background(), storage.Config{
		URL:                   c.Storage,
		AllowUnsafeDurability: c.AllowUnsafeDurability,
		ListenURL:             c.ListenURL,
		MaxConns:              c.MaxConns,
	})
	if err != nil {
		return explainStorage(c.Storage, "", err)
	}
	findings = append(findings, c.checkFiles(a)...)
	findings = append(findings, c.checkSecurity()...)

	faults := 0
	for i, f := range findings {
		if f.Severity == storage.SeverityFault {
			faults++
		}
		if c.Output == "json" {
			err = json.NewEncoder(a.stdout).Encode(f)
		} else {
			if f.Severity == storage.SeveritySkipped && f.SQL == "" && i+1 < len(findings) && findings[i+1].Remedy == f.Remedy {
				f.Remedy = "" // print a shared remedy once, after the last check that needs it
			}
			_, err = fmt.Fprintln(a.stdout, formatFinding(f))
		}
		if err != nil {
			return fmt.Errorf("standard output: %w", err)
		}
	}

	if faults > 0 {
		return fmt.Errorf("doctor found %s in %s", english.Plural(faults, "fault", ""), c.Storage)
	}
	return nil
}

// checkSecurity loads the TLS and auth files, if there are any, as the serve command does.
func (c *doctorCmd) checkSecurity() []storage.Finding {
	if c.SecurityOptions == (config.SecurityOptions{}) {
		return nil
	}
	err := c.CheckComplete()
	if err == nil {
		files := authn.Config{CertFile: c.TLSCert, KeyFile: c.TLSKey, ClientCAFile: c.TLSClientCA, AuthFile: c.AuthFile}
		_, err = authn.New(files, slog.New(slog.DiscardHandler), prometheus.NewRegistry())
	}
	if err != nil {
		return []storage.Finding{{
			Check: "security", Severity: storage.SeverityFault, Problem: err.Error(),
			Remedy: "fix this before you restart a replica, which would not start",
		}}
	}
	return []storage.Finding{{Check: "security", Severity: storage.SeverityOK}}
}

// checkFiles warns about each file with messages or secrets that every user can read or write.
func (c *doctorCmd) checkFiles(a *app) (found []storage.Finding) {
	if runtime.GOOS == "windows" {
		return nil // file modes do not describe its permissions
	}
	paths := append(authn.SecretFiles(c.AuthFile), c.StorageFile, c.ListenURLFile, c.AuthFile, c.TLSKey)
	if file := backends.File(c.Storage); file != "" {
		paths = append(paths, file, file+"-wal", file+"-shm")
	}
	if text, err := os.ReadFile(c.Config); err == nil && a.loader.Secrets.Text(string(text)) != string(text) {
		paths = append(paths, c.Config)
	}
	// The serve command reports an invalid relay configuration.
	if stages, _ := loadRelay(c.Config); stages != nil {
		paths = append(paths, stages.SecretFiles()...)
	}
	slices.Sort(paths)
	for _, path := range slices.Compact(paths) {
		if info, err := os.Stat(path); err == nil && info.Mode().IsRegular() && info.Mode()&0o006 != 0 {
			found = append(found, storage.Finding{
				Check: "files", Severity: storage.SeverityWarning, Remedy: "run: chmod o= " + path,
				Problem: fmt.Sprintf("%s has mode %04o, so other users of this host have access to it", path, info.Mode().Perm()),
			})
		}
	}
	if found == nil {
		return []storage.Finding{{Check: "files", Severity: storage.SeverityOK}}
	}
	return found
}

// formatFinding formats f as a table row. If f has a remedy, f.Remedy and f.SQL follow on separate
// lines, aligned with f.Problem.
func formatFinding(f storage.Finding) string {
	label := fmt.Sprintf("%-8s %-12s ", f.Severity, f.Check)
	text := f.Problem
	if f.Remedy != "" {
		text += "\nremedy: " + f.Remedy + "\n" + f.SQL
	}
	return strings.TrimSpace(label + strings.ReplaceAll(text, "\n", "\n"+strings.Repeat(" ", len(label))))
}
