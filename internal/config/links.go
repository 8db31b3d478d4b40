package config

import (
	"regexp"
	"strings"
)

// serviceLink matches a NAME=VALUE entry that Kubernetes sets for a Service, or Docker for a linked
// container, named queuebox or queuebox-something. Where a user could have chosen the same name, the
// value must match too, so that QUEUEBOX_PORT=8080 is still reported as unknown.
var serviceLink = regexp.MustCompile(`^` + EnvPrefix + `([^=]+_)?(` + strings.Join([]string{
	`SERVICE_HOST=`,
	`SERVICE_PORT(_\w+)?=`,
	`PORT=(tcp|udp|sctp)://`,
	`PORT_\d+_(TCP|UDP|SCTP)(_\w+)?=`,
	`NAME=/`,     // Docker only
	`ENV_[^=]+=`, // Docker only: each variable of the linked container
}, "|") + `)`)
