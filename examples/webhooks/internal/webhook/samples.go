package webhook

import "fmt"

// Delivery is one received webhook.
type Delivery struct {
	ID          string
	Event       string
	ContentType string
	Body        []byte
}

// Samples returns abbreviated GitHub-style webhooks with stable IDs. The last four are invalid.
func Samples() []Delivery {
	var all []Delivery
	add := func(event, contentType, body string) {
		all = append(all, Delivery{fmt.Sprintf("hook-%02d", len(all)+1), event, contentType, []byte(body)})
	}
	valid := func(event, repository, fields string) {
		add(event, "application/json", fmt.Sprintf(`{"repository": {"full_name": %q}, %s}`, repository, fields))
	}

	for _, repository := range []string{"acme/api", "acme/web", "acme/docs", "acme/infra"} {
		valid("issues", repository, `"action": "opened", "issue": {"number": 7, "title": "Broken link"}`)
		valid("push", repository, `"ref": "refs/heads/fix-link", "after": "9f2c1e4"`)
		valid("pull_request", repository, `"action": "opened", "number": 8`)
		valid("pull_request", repository, `"action": "closed", "number": 8`)
		valid("push", repository, `"ref": "refs/heads/main", "after": "b71d0a3"`)
		valid("star", repository, `"action": "created"`)
	}

	// The demo's downstream service returns an error at least once for each of these event types,
	// which causes retries.
	valid("workflow_run", "acme/api", `"action": "completed", "workflow_run": {"conclusion": "success"}`)
	valid("release", "acme/api", `"action": "published", "release": {"tag_name": "v1.4.0"}`)
	valid("deployment_status", "acme/web", `"deployment_status": {"state": "success"}`)
	valid("commit_comment", "acme/docs", `"comment": {"body": "Thanks!"}`)

	add("push", "application/json", `{"repository": {"full_na`)
	add("issues", "application/json", `{"repository": "acme/api"}`)
	add("star", "application/json", `{"action": "created"}`)
	add("watch", "application/x-www-form-urlencoded", "action=started")
	return all
}
