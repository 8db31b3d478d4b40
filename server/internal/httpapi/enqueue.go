package httpapi

import (
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"unicode/utf8"

	"google.golang.org/protobuf/reflect/protoreflect"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// serveEnqueue serves POST /v1/queues/{queue}/messages, whose body is the payload.
func (s *Server) serveEnqueue(w http.ResponseWriter, r *http.Request, queue string) {
	m := s.rpcs[queueboxv1.ProducerService_Enqueue_FullMethodName]
	s.serveCall(w, r, http.MethodPost, m.Method, s.cfg.MaxPayloadBytes, func(w *response, r *http.Request) error {
		request, err := parseOptions(r.URL.RawQuery)
		if err != nil {
			return err
		}
		keys := r.Header.Values("Idempotency-Key")
		if len(keys) > 1 || slices.Contains(keys, "") {
			return invalid("idempotency_key", "the Idempotency-Key header is empty or repeated; send one key, or omit the header")
		}
		request.Queue = queue
		request.ContentType = r.Header.Get("Content-Type")
		request.IdempotencyKey = strings.Join(keys, "")
		if request.Payload, err = io.ReadAll(r.Body); err != nil {
			// r.Body has type *body. Its Read method has already logged and counted the failure, and
			// has converted it to a Connect error.
			w.writeError(err)
			return nil
		}
		callJSON(r.Context(), w, m.Method, request)
		return nil
	})
}

// parseOptions converts a URL query string to an EnqueueRequest. Each parameter is named after a
// request field, or has the form FIELD.KEY to set one entry of a map field.
func parseOptions(rawQuery string) (*queueboxv1.EnqueueRequest, error) {
	query, err := url.ParseQuery(rawQuery)
	if err != nil {
		return nil, invalid("(query)", "is malformed; percent-encode its names and values")
	}

	request, object := &queueboxv1.EnqueueRequest{}, map[string]any{}
	for _, param := range slices.Sorted(maps.Keys(query)) {
		value := query.Get(param)
		name, key, isEntry := strings.Cut(param, ".")
		field := request.ProtoReflect().Descriptor().Fields().ByTextName(name)
		switch {
		case field == nil || field.IsMap() != isEntry || slices.Contains([]string{"queue", "payload", "content_type", "idempotency_key"}, name):
			return nil, invalid(clip(param), "is not a query parameter of this route; see docs/reference/http.md")
		case len(query[param]) > 1:
			return nil, invalid(clip(param), "is repeated; send it once")
		case !utf8.ValidString(key) || !utf8.ValidString(value):
			return nil, invalid(name, "is not valid UTF-8")
		case field.Kind() == protoreflect.BoolKind:
			if value != "true" && value != "false" {
				return nil, invalid(name, "must be true or false")
			}
			object[name] = value == "true"
		case !isEntry:
			object[name] = value // the JSON mapping accepts numbers as strings
		case object[name] == nil:
			object[name] = map[string]string{key: value}
		default:
			object[name].(map[string]string)[key] = value
		}
	}

	data, err := json.Marshal(object)
	if err != nil {
		return nil, fmt.Errorf("encode the query: %w", err)
	}
	return request, unmarshalJSON(data, request)
}
