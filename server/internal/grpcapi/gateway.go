package grpcapi

import (
	"context"
	"crypto/tls"
	"net"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
)

// Gateway lets the HTTP transport call the unary RPCs in process. Its calls use the same handlers,
// credentials and built-in interceptors as gRPC calls. Config.Options does not apply to them.
type Gateway struct {
	*shares

	// Methods lists every RPC of the QueueBox services, including the streaming ones.
	Methods []*Method

	guard  authenticator
	mapper *errorMapper
	codec  requestCodec
	chain  []interceptor
}

// Method is one RPC of a Gateway.
type Method struct {
	protoreflect.MethodDescriptor

	gateway *Gateway
	service any
	handler grpc.MethodHandler // nil for a streaming RPC
	request protoreflect.MessageType
}

func (g *Gateway) register(desc *grpc.ServiceDesc, service any) error {
	d, err := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(desc.ServiceName))
	if err != nil {
		return err
	}

	methods := d.(protoreflect.ServiceDescriptor).Methods()
	for i := range methods.Len() {
		m := &Method{MethodDescriptor: methods.Get(i), gateway: g, service: service}
		if m.request, err = protoregistry.GlobalTypes.FindMessageByName(m.Input().FullName()); err != nil {
			return err
		}

		for _, unary := range desc.Methods {
			if unary.MethodName == string(m.Name()) {
				m.handler = unary.Handler
			}
		}
		g.Methods = append(g.Methods, m)
	}
	return nil
}

// gatewayKey is the context key for the *Gateway of a call that did not arrive over gRPC.
type gatewayKey struct{}

// Begin returns the context and id of one request. Pass the returned context to the Gateway's other
// methods. The headers function returns the values of a request header. The state argument is nil
// if the connection does not use TLS.
//
// Cancel ctx once the response is encoded. Until then, a call that reads payloads counts toward the
// limit on concurrent reads (see WaitToRead).
func (g *Gateway) Begin(ctx context.Context, client net.Addr, state *tls.ConnectionState, headers func(string) []string) (_ context.Context, id string) {
	md := metadata.MD{}
	for _, name := range []string{"authorization", "user-agent", "traceparent", "tracestate", requestIDHeader} {
		md.Set(name, headers(name)...)
	}

	p := &peer.Peer{Addr: client}
	if state != nil {
		p.AuthInfo = clientCertificateInfo{TLSInfo: credentials.TLSInfo{State: *state}}
	}

	ctx = context.WithValue(peer.NewContext(ctx, p), gatewayKey{}, g)
	return withRequestID(metadata.NewIncomingContext(ctx, md))
}

// Authenticate verifies the credential of a request and returns a context with its principal. If
// the credential is rejected, Authenticate writes an audit record for the given action.
func (g *Gateway) Authenticate(ctx context.Context, action string) (context.Context, error) {
	if !g.guard.Required() {
		return ctx, nil
	}
	ctx = g.guard.withResult(ctx)
	return ctx, g.guard.rejection(ctx, action)
}

// Principal returns the principal that Authenticate has accepted, or nil if there is none.
func (*Gateway) Principal(ctx context.Context) *auth.Principal { return principalOf(ctx) }

// Caller describes the client of a request that Authenticate has accepted.
func (*Gateway) Caller(ctx context.Context) access.Caller { return gatewayCaller(ctx) }

func gatewayCaller(ctx context.Context) access.Caller {
	p, _ := peer.FromContext(ctx)
	return access.Caller{Principal: principalOf(ctx), FairnessKey: p.Addr.String(), Peer: newPeer(ctx, p.Addr)}
}

// Report converts err to a gRPC code and an api.Error for the client. For an internal or storage
// error, it logs the underlying cause, which the client must not see. If err is due to the
// cancellation or timeout of the request, the returned error's Reason is empty.
func (g *Gateway) Report(ctx context.Context, err error) (codes.Code, *api.Error) {
	if interrupted(ctx, err) {
		st := status.FromContextError(ctx.Err())
		return st.Code(), &api.Error{Message: st.Message()}
	}
	e := g.mapper.report(ctx, err)
	return codeOf(e.Reason), e
}

// Status is like Report, but returns the error as a gRPC status.
func (g *Gateway) Status(ctx context.Context, err error) error { return g.mapper.convert(ctx, err) }

// Unmarshal decodes a binary request. It rejects unknown fields and oversized lists.
func (g *Gateway) Unmarshal(data []byte, request proto.Message) error {
	return g.codec.decode(mem.BufferSlice{mem.SliceBuffer(data)}, request, nil)
}

// CountItems returns the number of list items and map entries that Unmarshal would decode.
func (g *Gateway) CountItems(data []byte, request proto.Message) int {
	s, _ := g.codec.plans[request.ProtoReflect().Descriptor().FullName()].Check(data) // Unmarshal reports the error
	return s.Items
}

// Unary reports whether m is a unary RPC. Only unary RPCs can be called through the Gateway.
func (m *Method) Unary() bool { return m.handler != nil }

// NewRequest returns an empty request.
func (m *Method) NewRequest() proto.Message { return m.request.New().Interface() }

// Call runs a unary RPC. The error is a gRPC status.
func (m *Method) Call(ctx context.Context, request proto.Message) (proto.Message, error) {
	response, err := m.intercept(ctx, request, nil)
	if err != nil {
		return nil, err
	}
	return response.(proto.Message), nil
}

// Reject records in the log and metrics that a unary RPC failed before its request was decoded. It
// returns cause as a gRPC status.
func (m *Method) Reject(ctx context.Context, cause error) error {
	_, err := m.intercept(ctx, nil, func(context.Context, any) (any, error) { return nil, cause })
	return err
}

// intercept runs the interceptors around the RPC's handler, or around replacement if it is not nil.
func (m *Method) intercept(ctx context.Context, request any, replacement grpc.UnaryHandler) (any, error) {
	// The generated handler allocates a request and asks a callback to decode into it. Skip that
	// step, because the interceptor below substitutes the request that is already decoded.
	skipDecoding := func(any) error { return nil }
	return m.handler(m.service, ctx, skipDecoding, func(ctx context.Context, _ any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
		if replacement != nil {
			handler = replacement
		}
		return runChain(ctx, m.gateway.chain, request, info, handler)
	})
}

func runChain(ctx context.Context, chain []interceptor, request any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	if len(chain) == 0 {
		return handler(ctx, request)
	}
	return chain[0].unary(ctx, request, info, func(ctx context.Context, request any) (any, error) {
		return runChain(ctx, chain[1:], request, info, handler)
	})
}
