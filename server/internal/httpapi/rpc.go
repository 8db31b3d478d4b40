package httpapi

import (
	"bytes"
	"context"
	"fmt"
	"mime"
	"net/http"
	"strings"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/grpcapi"
)

const jsonType, protoType = "application/json", "application/proto"

// rpc is a method and its Connect handler.
type rpc struct {
	*grpcapi.Method
	handler http.Handler
}

// request is the undecoded request of any RPC. The handler decodes it, because a codec cannot wait
// to reserve memory from the limiter and cannot return an error with details.
type request struct {
	data  []byte
	codec *codec
}

// result is the response of any RPC.
type result struct{ msg proto.Message }

// codec is a connect-go codec for which unknown request fields are an error. The default codecs
// ignore them.
type codec struct {
	name      string
	marshal   func(proto.Message) ([]byte, error)
	unmarshal func([]byte, proto.Message) error
	// items estimates the number of list items in an encoded request.
	items func([]byte, proto.Message) int
}

func (c *codec) Name() string { return c.name }

func (c *codec) Marshal(v any) ([]byte, error) { return c.marshal(v.(*result).msg) }

func (c *codec) Unmarshal(data []byte, v any) error {
	*v.(*request) = request{bytes.Clone(data), c} // connect-go reuses data
	return nil
}

func newRPCs(gateway *grpcapi.Gateway) map[string]rpc {
	// Estimate the list items of a JSON request by counting its objects. Strings and numbers need
	// not be counted, because they are not much larger in memory than in JSON.
	objects := func(data []byte, _ proto.Message) int { return bytes.Count(data, []byte("{")) }
	options := connect.WithHandlerOptions(
		connect.WithCodec(&codec{"json", marshalJSON, unmarshalJSON, objects}),
		connect.WithCodec(&codec{"proto", proto.Marshal, gateway.Unmarshal, gateway.CountItems}),
		connect.WithCompression("gzip", nil, nil), // removes the default compression
	)

	rpcs := map[string]rpc{}
	for _, m := range gateway.Methods {
		call := func(ctx context.Context, r *request) (*result, error) {
			msg := m.NewRequest()
			if items := r.codec.items(r.data, msg); items > freeItems {
				release, err := gateway.Items.Acquire(ctx, gateway.Principal(ctx), string(m.Name()), int64(items))
				if err != nil {
					return nil, toConnect(m.Reject(ctx, err))
				}
				defer release()
			}

			err := r.codec.unmarshal(r.data, msg)
			if err != nil {
				return nil, toConnect(m.Reject(ctx, err))
			}
			r.data = nil

			if msg, err = m.Call(ctx, msg); err != nil {
				return nil, toConnect(err)
			}
			return &result{msg}, nil
		}

		path := fmt.Sprintf("/%s/%s", m.Parent().FullName(), m.Name())
		rpcs[path] = rpc{m, connect.NewUnaryHandlerSimple(path, call, options)}
	}
	return rpcs
}

func (s *Server) serveRPC(w http.ResponseWriter, r *http.Request) {
	m, ok := s.rpcs[r.URL.Path]
	switch {
	case !ok:
		s.serveUnknown(w, r)
	case !m.Unary():
		s.refuse(w, r, &api.Error{
			Reason:  api.ReasonUnimplemented,
			Message: string(m.Name()) + " is a streaming RPC, which requires gRPC; over HTTP, use Claim, BatchRenew and BatchSettle",
		})
	default:
		s.serveCall(w, r, http.MethodPost, m.Method, grpcapi.MaxRequestBytes(s.cfg.MaxPayloadBytes), func(w *response, r *http.Request) error {
			if r.URL.RawQuery != "" {
				return api.InvalidField(api.ReasonInvalidArgument, "(query)", "must be empty; send the fields in the request body")
			}
			sent := r.Header.Get("Content-Type")
			mediaType, params, _ := mime.ParseMediaType(sent)
			if charset := params["charset"]; (mediaType != jsonType && mediaType != protoType) || (charset != "" && !strings.EqualFold(charset, "utf-8")) {
				return refusal(http.StatusUnsupportedMediaType, api.ReasonInvalidArgument,
					"Content-Type %.100q is not supported; send %s in UTF-8, or %s", sent, jsonType, protoType)
			}
			// Remove the Content-Type parameters. If the header had a charset parameter, connect-go
			// would choose its default JSON codec, which ignores unknown fields.
			r.Header.Set("Content-Type", mediaType)
			m.handler.ServeHTTP(w, r)
			return nil
		})
	}
}

// serveCall authenticates a call of m, checks its HTTP method and headers, limits its body to
// maxBytes and then runs serve. Either serve writes the response, or it returns an error without
// having called m.
func (s *Server) serveCall(rw http.ResponseWriter, r *http.Request, method string, m *grpcapi.Method, maxBytes int64,
	serve func(*response, *http.Request) error,
) {
	ctx, cancel := context.WithCancel(r.Context())
	defer cancel()

	ctx, err := s.authenticate(ctx, r, string(m.Name()))
	r = r.WithContext(ctx)
	w := s.newResponse(rw, r)
	reject := func(err error) error {
		w.refused(err)
		return toConnect(m.Reject(ctx, err))
	}

	body := &body{ReadCloser: r.Body, ctx: ctx, limits: s.limits, rpc: string(m.Name()), announced: r.ContentLength, limit: maxBytes, reject: reject}
	defer body.release()
	r.Body = body

	// Release the call's context and request memory before sending the response. Otherwise, a client
	// could keep both in use by not reading the response.
	w.encoded = func() {
		cancel()
		body.release()
	}

	switch encoding := strings.Join(r.Header.Values("Content-Encoding"), ","); {
	case err != nil:
	case r.Method != method:
		w.Header().Set("Allow", method)
		err = refusal(http.StatusMethodNotAllowed, api.ReasonInvalidArgument, "method %.20s is not allowed; use %s", r.Method, method)
	case encoding != "" && encoding != "identity":
		err = refusal(http.StatusUnsupportedMediaType, api.ReasonUnimplemented, "Content-Encoding %.20q is not supported; send the body uncompressed", encoding)
	case r.ContentLength > maxBytes:
		err = tooLarge(maxBytes)
	default:
		err = serve(w, r)
	}
	if err != nil {
		w.writeError(reject(err))
	}
}
