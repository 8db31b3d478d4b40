// Package webhook provides the sample webhooks, parser and HTTP client shared by the demo programs.
package webhook

import (
	"encoding/json"
	"errors"
	"fmt"
	"mime"
)

// Names of the message attributes that carry a webhook's HTTP headers.
const (
	AttributeEvent    = "x-github-event"
	AttributeDelivery = "x-github-delivery"
)

// Dead-letter reason codes for invalid payloads, which a retry cannot fix.
const (
	CodeContentType       = "unsupported_content_type"
	CodeMalformedJSON     = "malformed_json"
	CodeWrongType         = "wrong_type"
	CodeMissingRepository = "missing_repository"
)

// Event is a parsed webhook.
type Event struct {
	Name       string
	Repository string
}

// RejectError reports an invalid payload and its dead-letter reason code.
type RejectError struct {
	Code string
	Err  error
}

func (e *RejectError) Error() string { return e.Code + ": " + e.Err.Error() }

// Unwrap returns the cause.
func (e *RejectError) Unwrap() error { return e.Err }

// Parse validates a webhook and extracts its repository name. Every error is a *RejectError.
func Parse(name, contentType string, body []byte) (Event, error) {
	reject := func(code string, err error) (Event, error) {
		return Event{}, &RejectError{Code: code, Err: err}
	}
	if mediaType, _, err := mime.ParseMediaType(contentType); err != nil || mediaType != "application/json" {
		return reject(CodeContentType, fmt.Errorf("content type %q is not application/json", contentType))
	}
	var payload struct {
		Repository *struct {
			FullName string `json:"full_name"`
		} `json:"repository"`
	}
	err := json.Unmarshal(body, &payload)
	if wrong, ok := errors.AsType[*json.UnmarshalTypeError](err); ok {
		return reject(CodeWrongType, fmt.Errorf("field %q has unexpected JSON type %s", wrong.Field, wrong.Value))
	}
	if err != nil {
		return reject(CodeMalformedJSON, err)
	}
	if payload.Repository == nil || payload.Repository.FullName == "" {
		return reject(CodeMissingRepository, errors.New("required field repository.full_name is missing"))
	}
	return Event{Name: name, Repository: payload.Repository.FullName}, nil
}
