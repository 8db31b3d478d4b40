package sdk

import (
	"context"
	"errors"
	"io"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protopath"
	"google.golang.org/protobuf/reflect/protorange"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	pb "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/test/e2e"
)

const maxFrameBytes = 64 << 20

var (
	errUnavailable = status.Error(codes.Unavailable, "injected fault")
	// errDrop discards a frame of a stream. It fails a unary call.
	errDrop = status.Error(codes.Unavailable, "dropped frame")
)

// frame is one request or response, or the server's end of a call.
type frame struct {
	ctx      context.Context //nolint:containedctx // has the call's deadline and headers
	stream   bool
	response bool
	// parts holds the message and all nested messages. Scenarios search it by type, so they accept
	// unary calls, batches and streams alike.
	parts []proto.Message
	end   error // set instead of parts when the call ends; io.EOF means success
}

// A hook may change or delay a frame before it is forwarded. An error ends the call.
type hook func(frame) error

// grpcProxy forwards and records every QueueBox call.
type grpcProxy struct {
	address  string
	upstream *grpc.ClientConn
	stop     func()

	mu       sync.Mutex
	hook     hook
	recorded []frame
}

func dial(t *testing.T, address string, options ...grpc.DialOption) *e2e.Client {
	t.Helper()
	return e2e.Dial(t, address, append(options, grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(maxFrameBytes), grpc.WaitForReady(true)))...)
}

func startProxy(t *testing.T, upstream *grpc.ClientConn) *grpcProxy {
	t.Helper()
	return startProxyAt(t, "127.0.0.1:0", upstream)
}

func startProxyAt(t *testing.T, address string, upstream *grpc.ClientConn) *grpcProxy {
	t.Helper()
	listener, err := net.Listen("tcp", address)
	require.NoError(t, err)
	p := &grpcProxy{address: listener.Addr().String(), upstream: upstream}
	server := grpc.NewServer(grpc.UnknownServiceHandler(p.forward), grpc.MaxRecvMsgSize(maxFrameBytes),
		// The same ping policy as the QueueBox server's.
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: 5 * time.Second, PermitWithoutStream: true}))
	go func() { _ = server.Serve(listener) }()
	p.stop = server.Stop
	t.Cleanup(p.stop)
	return p
}

// intercept replaces the hook. Nil removes it.
func (p *grpcProxy) intercept(h hook) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.hook = h
}

// frames returns the frames received so far, including those that the hook holds or has dropped.
func (p *grpcProxy) frames() []frame {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Clone(p.recorded)
}

func (p *grpcProxy) observe(f frame) error {
	p.mu.Lock()
	p.recorded = append(p.recorded, f)
	h := p.hook
	p.mu.Unlock()
	if h == nil {
		return nil
	}
	return h(f)
}

func (p *grpcProxy) forward(_ any, client grpc.ServerStream) error {
	name, _ := grpc.MethodFromServerStream(client)
	descriptor, _ := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(strings.ReplaceAll(name[1:], "/", ".")))
	method, ok := descriptor.(protoreflect.MethodDescriptor)
	if !ok {
		return status.Errorf(codes.Unimplemented, "unknown method %s", name)
	}
	headers, _ := metadata.FromIncomingContext(client.Context())
	ctx, cancel := context.WithCancelCause(metadata.NewOutgoingContext(client.Context(), headers))
	defer cancel(nil)
	server, err := p.upstream.NewStream(ctx, &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}, name)
	if err != nil {
		return err
	}
	go func() {
		err := p.relay(frame{ctx: ctx, stream: method.IsStreamingClient()}, method.Input(), client.RecvMsg, server.SendMsg)
		if errors.Is(err, io.EOF) {
			_ = server.CloseSend()
		} else {
			cancel(err)
		}
	}()
	f := frame{ctx: ctx, stream: method.IsStreamingServer(), response: true}
	f.end = p.relay(f, method.Output(), func(m any) error {
		err := server.RecvMsg(m)
		if err != nil {
			trailers := server.Trailer()
			trailers.Delete("grpc-status-details-bin") // gRPC derives it from the returned status
			client.SetTrailer(trailers)
		}
		return err
	}, client.SendMsg)
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	if err := p.observe(f); err != nil || errors.Is(f.end, io.EOF) {
		return err
	}
	return f.end
}

// relay forwards the frames of one direction until an error occurs.
func (p *grpcProxy) relay(f frame, descriptor protoreflect.MessageDescriptor, receive, send func(any) error) error {
	messageType, err := protoregistry.GlobalTypes.FindMessageByName(descriptor.FullName())
	for err == nil {
		m := messageType.New()
		if err := receive(m.Interface()); err != nil {
			return err
		}
		f.parts = nil
		_ = protorange.Range(m, func(v protopath.Values) error {
			if part, ok := v.Index(-1).Value.Interface().(protoreflect.Message); ok {
				f.parts = append(f.parts, part.Interface())
			}
			return nil
		})
		if err = p.observe(f); err == nil {
			err = send(m.Interface())
		} else if f.stream && errors.Is(err, errDrop) {
			err = nil
		}
	}
	return err
}

// find returns the messages of type T in frames.
func find[T any](frames ...frame) []T {
	var found []T
	for _, f := range frames {
		for _, part := range f.parts {
			if m, ok := part.(T); ok {
				found = append(found, m)
			}
		}
	}
	return found
}

func has[T any](f frame) bool { return len(find[T](f)) > 0 }

// claimRef is a message that refers to a claim.
type claimRef interface {
	proto.Message
	GetMessageId() string
	GetClaimToken() string
}

func renewals(frames ...frame) []claimRef {
	return slices.DeleteFunc(find[claimRef](frames...), func(m claimRef) bool {
		switch m.(type) {
		case *pb.RenewItem, *pb.RenewRequest:
			return false
		}
		return true
	})
}

func settlements(frames ...frame) []claimRef {
	return slices.DeleteFunc(find[claimRef](frames...), func(m claimRef) bool {
		switch m.(type) {
		case *pb.CompleteRequest, *pb.RetryRequest, *pb.DeadLetterRequest, *pb.ReleaseRequest:
			return false
		}
		return true
	})
}
