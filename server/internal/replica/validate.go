package replica

import (
	"errors"
	"fmt"
	"time"

	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/options"
)

func validate(c *options.Options) error {
	switch {
	case c.Store == nil || c.Logger == nil || c.Registry == nil:
		return errors.New("the fields Store, Logger and Registry are required; start from DefaultConfig and set Store")
	case c.MaxPayloadBytes < 1 || c.MaxPayloadBytes > api.MaxPayloadLimit:
		return fmt.Errorf("MaxPayloadBytes is %d; it must be between 1 and %d", c.MaxPayloadBytes, api.MaxPayloadLimit)
	case c.PollInterval <= 0 || c.PollInterval > time.Second:
		return fmt.Errorf("PollInterval is %v; it must be positive and at most 1s", c.PollInterval)
	case c.MaxWait <= 0 || c.MaxWaiters < 1 || c.MaxStreamBytes < 1:
		return fmt.Errorf("MaxWait (%v), MaxWaiters (%d) and MaxStreamBytes (%d) must be positive", c.MaxWait, c.MaxWaiters, c.MaxStreamBytes)
	case c.MaxQueues < 0 || c.QueueLabels < 0:
		return fmt.Errorf("MaxQueues (%d) and QueueLabels (%d) must not be negative", c.MaxQueues, c.QueueLabels)
	}
	if err := c.PrincipalLimits.Validate(); err != nil {
		return fmt.Errorf("PrincipalLimits: %w", err)
	}
	var v api.Validator
	v.Settings(c.QueueDefaults)
	if len(v.Violations) > 0 {
		return fmt.Errorf("queue defaults: %s %s", v.Violations[0].Field, v.Violations[0].Description)
	}
	if limit := c.Store.Capabilities().MaxPayload; limit > 0 && c.MaxPayloadBytes > limit {
		return fmt.Errorf("MaxPayloadBytes is %d, but the database accepts at most %d; lower --max-payload-bytes "+
			"or, on MySQL and MariaDB, raise max_allowed_packet", c.MaxPayloadBytes, limit)
	}
	return nil
}
