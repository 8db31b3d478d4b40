package main

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/queuebox/queuebox/internal/config"
	"github.com/queuebox/queuebox/server"
)

type healthcheckCmd struct {
	config.ConfigOption
	config.AddressOption
	Timeout time.Duration `default:"3s" placeholder:"DURATION" help:"How long to wait for a response."`
}

// Run queries the gRPC health service and fails unless it reports SERVING.
func (c *healthcheckCmd) Run(a *app) error {
	address, err := dialAddress(c.Listen)
	if err != nil {
		return usageError{fmt.Errorf("listen: %w", err)}
	}

	ctx, cancel := context.WithTimeout(context.Background(), c.Timeout)
	defer cancel()
	var trailer metadata.MD
	check := func(transport credentials.TransportCredentials) (*healthpb.HealthCheckResponse, error) {
		conn, err := grpc.NewClient("passthrough:///"+address, grpc.WithTransportCredentials(transport))
		if err != nil {
			return nil, err
		}
		defer func() { _ = conn.Close() }()
		return healthpb.NewHealthClient(conn).Check(ctx, &healthpb.HealthCheckRequest{}, grpc.Trailer(&trailer))
	}

	response, err := check(insecure.NewCredentials())
	if status.Code(err) == codes.Unavailable && trailer.Get(server.HealthCauseTrailer) == nil {
		// Retry with TLS in case the server requires it. Skip certificate verification, because the
		// server's certificate rarely lists the local address.
		response, err = check(credentials.NewTLS(&tls.Config{InsecureSkipVerify: true})) //nolint:gosec // the check sends no credential
	}
	if err != nil {
		return fmt.Errorf("healthcheck %s: %s", address, status.Convert(err).Message())
	}

	if response.GetStatus() != healthpb.HealthCheckResponse_SERVING {
		text := append([]string{response.GetStatus().String()}, trailer.Get(server.HealthCauseTrailer)...)
		return fmt.Errorf("healthcheck %s: %s", address, strings.Join(text, ": "))
	}
	_, err = fmt.Fprintln(a.stdout, response.GetStatus())
	return err
}

// dialAddress converts a listen address to a local dial address by replacing a wildcard host with
// loopback.
func dialAddress(listen string) (string, error) {
	host, port, err := config.SplitAddress(listen)
	if err != nil {
		return "", err
	}
	switch host {
	case "", "0.0.0.0":
		host = "127.0.0.1"
	case "::":
		host = "::1"
	}
	return net.JoinHostPort(host, port), nil
}
