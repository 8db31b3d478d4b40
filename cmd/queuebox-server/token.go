package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/queuebox/queuebox/cmd/queuebox-server/ops"
	"github.com/queuebox/queuebox/internal/config"
	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/server/authn"
)

type tokenCmd struct {
	Create tokenCreateCmd `cmd:"" help:"Add a token to the auth file and print it. The token cannot be shown again."`
	List   tokenListCmd   `cmd:"" help:"Validate the auth file and list its tokens, without their secrets."`
	Revoke tokenRevokeCmd `cmd:"" help:"Remove tokens from the auth file. Servers reload the file within about a second."`
}

// tokenOptions locates the auth file in the same way as the serve command.
type tokenOptions struct {
	config.ConfigOption
	config.AuthFileOption
}

func (o *tokenOptions) check() error {
	if o.AuthFile == "" {
		return usageError{errors.New("auth-file: not set; pass the same file to this command and the server, such as --auth-file auth.yaml")}
	}
	return nil
}

type tokenCreateCmd struct {
	tokenOptions
	Name    string         `arg:"" help:"Principal that owns the token. It is created if necessary."`
	Grant   []auth.Grant   `sep:"none" placeholder:"ROLE:PATTERN" help:"Role (producer, worker, observer, operator or admin) and queue pattern, such as 'worker:mail.*'. Repeatable. Required for a new principal."`
	Expires *time.Duration `placeholder:"DURATION" help:"Lifetime, such as 12h or 90d. By default the token does not expire."`
}

// Run creates a token. It prints only the secret to standard output, so that the output can be
// redirected to a file.
func (c *tokenCreateCmd) Run(a *app) error {
	if err := c.check(); err != nil {
		return err
	}
	for _, grant := range c.Grant {
		// Reject a comma-separated list of grants in one --grant flag. A queue name may contain a
		// comma, so a comma is an error only if the text after it is a valid grant.
		for _, part := range strings.Split(grant.Pattern, ",")[1:] {
			if _, err := auth.ParseGrant(strings.TrimSpace(part)); err == nil {
				return usageError{fmt.Errorf("--grant: %q contains several grants; repeat --grant for each one", grant)}
			}
		}
	}
	var expires time.Time
	if c.Expires != nil {
		if *c.Expires < time.Second {
			return usageError{fmt.Errorf("--expires: want at least 1s, got %s; omit it for a token that does not expire", c.Expires)}
		}
		expires = time.Now().Add(*c.Expires).Round(time.Second)
	}
	secret, err := authn.CreateToken(c.AuthFile, c.Name, c.Grant, expires)
	if err != nil {
		return err
	}
	_, _ = fmt.Fprintf(a.stderr, "Created token %s for %s (expires: %s). It cannot be shown again.\n", authn.TokenID(secret), c.Name, expiryText(expires))
	_, err = fmt.Fprintln(a.data, secret)
	return err
}

type tokenListCmd struct {
	tokenOptions
	Output string `short:"o" default:"table" enum:"table,json" placeholder:"FORMAT" help:"Output format: table, or json for one object per line."`
}

func (c *tokenListCmd) Run(a *app) error {
	if err := c.check(); err != nil {
		return err
	}
	tokens, err := authn.ListTokens(c.AuthFile)
	if err != nil {
		return err
	}
	if c.Output == "json" {
		for _, t := range tokens {
			if err := json.NewEncoder(a.stdout).Encode(t); err != nil {
				return err
			}
		}
		return nil
	}
	var rows [][]string
	for _, t := range tokens {
		grants := make([]string, len(t.Grants))
		for i, g := range t.Grants {
			grants[i] = g.String()
		}
		rows = append(rows, []string{t.ID, t.Principal, expiryText(t.Expires), strings.Join(grants, ", ")})
	}
	return ops.PrintTable(a.stdout, []string{"ID", "PRINCIPAL", "EXPIRES", "GRANTS"}, rows)
}

func expiryText(at time.Time) string {
	if at.IsZero() {
		return "never"
	}
	text := at.UTC().Format(time.RFC3339)
	if time.Until(at) <= 0 {
		text += " (expired)"
	}
	return text
}

type tokenRevokeCmd struct {
	tokenOptions
	Target string `arg:"" help:"What to revoke: a token's id, a principal's name (for all its tokens), or - to read a token from standard input. You can also pass the token itself, but other users of the machine can then see it in the process list."`
}

func (c *tokenRevokeCmd) Run(a *app, env *ops.Env) error {
	if err := c.check(); err != nil {
		return err
	}
	if c.Target == "-" {
		var secret string
		if _, err := fmt.Fscan(env.Stdin, &secret); err != nil {
			return usageError{fmt.Errorf("standard input has no token (%w); redirect it from the token's file", err)}
		}
		c.Target = authn.TokenID(secret)
	}
	revoked, err := authn.RevokeTokens(c.AuthFile, c.Target)
	for _, t := range revoked {
		_, err = fmt.Fprintf(a.stdout, "Revoked token %s of %s.\n", t.ID, t.Principal)
	}
	return err
}
