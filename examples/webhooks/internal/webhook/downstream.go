package webhook

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net/http"
)

// Downstream is a client for the service that receives the webhooks. A webhook may be posted more
// than once, so each request includes the webhook's ID for deduplication.
type Downstream struct {
	URL    string
	Client *http.Client
}

// Post forwards one webhook to the service. Any HTTP status other than 204 is an error.
func (d Downstream) Post(ctx context.Context, id, event string, body []byte) error {
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, d.URL, bytes.NewReader(body))
	if err != nil {
		return fmt.Errorf("downstream request: %w", err)
	}
	request.Header.Set("Content-Type", "application/json")
	request.Header.Set("X-GitHub-Delivery", id)
	request.Header.Set("X-GitHub-Event", event)
	response, err := d.Client.Do(request)
	if err != nil {
		return fmt.Errorf("downstream: %w", err)
	}
	defer func() { _ = response.Body.Close() }()
	// Drain the body so that the connection can be reused.
	if _, err := io.Copy(io.Discard, response.Body); err != nil {
		return fmt.Errorf("read downstream response: %w", err)
	}
	if response.StatusCode != http.StatusNoContent {
		return fmt.Errorf("downstream returned unexpected status %s", response.Status)
	}
	return nil
}
