package main

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"strings"

	"github.com/queuebox/queuebox/cmd/queuebox-server/ops"
	"github.com/queuebox/queuebox/internal/config"
	"github.com/queuebox/queuebox/server/relay"
	"github.com/queuebox/queuebox/storage"
)

type relayCmd struct {
	Test   relayTestCmd          `cmd:"" help:"Validate the configured sources, routers and destinations, and show what they would do with a sample message. Needs no server."`
	Replay ops.ReplayRejectedCmd `cmd:"" help:"Retry the incoming events that a queue's sources rejected, using the server's current configuration."`
}

type relayTestCmd struct {
	config.ConfigOption
	Source string `xor:"start" placeholder:"NAME" help:"Source that receives the sample."`
	Queue  string `xor:"start" placeholder:"NAME" help:"Queue to which the sample is enqueued."`
	ops.PayloadFlags
	ContentType string            `placeholder:"TYPE" help:"Media type of the payload."`
	Topic       string            `placeholder:"TOPIC" help:"Topic of the sample. A source that is configured to compute the topic can override it."`
	OrderingKey string            `placeholder:"KEY" help:"Ordering key of the sample. A source that is configured to compute the key can override it."`
	Header      map[string]string `mapsep:"none" placeholder:"NAME=VALUE" help:"Header of the sample, with --source. Repeatable."`
	Attribute   map[string]string `mapsep:"none" placeholder:"NAME=VALUE" help:"Attribute of the sample, with --queue. Repeatable."`
}

func (*relayTestCmd) Help() string {
	return "Without --source or --queue, the command only validates the file and its secrets. It exits with 1 if the " +
		"sample, or a router's copy of it, would be filtered, rejected or dead-lettered.\n\n" +
		"The output omits the query string of URLs, and its message IDs, sequence numbers, times and default " +
		"idempotency keys are placeholders. The command neither verifies nor adds signatures or credentials. It " +
		"does not detect duplicates or apply size limits."
}

// Run validates the relay configuration. Given a sample message, it also prints how each source,
// router and destination would handle it. It returns an error if the sample would be filtered,
// rejected or dead-lettered.
func (c *relayTestCmd) Run(e *ops.Env) error {
	validateOnly := c.Source == "" && c.Queue == ""
	switch {
	case c.Config == "":
		return usageError{errors.New("relay test needs a configuration file; pass --config or set QUEUEBOX_CONFIG")}
	case validateOnly && (c.Payload != nil || c.PayloadFile+c.ContentType+c.Topic+c.OrderingKey != ""):
		return usageError{errors.New("a sample message needs a source or queue to start from; pass --source or --queue")}
	case len(c.Header) > 0 && c.Source == "":
		return usageError{errors.New("--header needs --source")}
	case len(c.Attribute) > 0 && c.Queue == "":
		return usageError{errors.New("--attribute needs --queue")}
	}

	stages, err := loadRelay(c.Config)
	if err != nil {
		return usageError{err}
	}
	if validateOnly {
		_, err := fmt.Fprintln(e.Stdout, "the relay configuration is valid")
		return err
	}

	payload, err := c.Read(e)
	if err != nil {
		return err
	}
	trace, err := c.trace(stages, payload)
	if err != nil {
		return usageError{err}
	}
	if _, err := fmt.Fprintln(e.Stdout, strings.Join(trace.Lines, "\n")); err != nil || !trace.Stopped {
		return err
	}
	return errors.New("the sample would be filtered, rejected or dead-lettered")
}

func (c *relayTestCmd) trace(stages *relay.Config, payload []byte) (*relay.Trace, error) {
	values := map[string]string{}
	if c.Source != "" {
		for name, value := range c.Header {
			values[strings.ToLower(name)] = value
		}
		// A real event gets its BrokerID from the webhook request or the message broker. Use a
		// placeholder for the sample.
		return stages.TraceEvent(c.Source, &relay.Event{
			Body: payload, ContentType: cmp.Or(c.ContentType, values["content-type"]), Headers: values,
			Topic: c.Topic, Key: c.OrderingKey, BrokerID: "sample",
		})
	}
	maps.Copy(values, c.Attribute)
	if c.Topic != "" {
		values["topic"] = c.Topic
	}
	return stages.TraceMessage(&storage.NewMessage{
		Queue: c.Queue, Payload: payload, ContentType: c.ContentType, Attributes: values, OrderingKey: c.OrderingKey,
	})
}
