package main

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net/url"
	"os"
	"strings"
	"time"

	"github.com/go-logr/logr"
	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace/otlptracegrpc"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace/otlptracehttp"
	"go.opentelemetry.io/otel/sdk/resource"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	semconv "go.opentelemetry.io/otel/semconv/v1.43.0"
	"go.opentelemetry.io/otel/trace"
	"golang.org/x/time/rate"
	"google.golang.org/grpc"
)

// startTracing returns a provider that exports spans by OTLP, or nil if tracing is off. The stop
// function exports the remaining spans. The OTEL_* variables that configure tracing are defined in
// https://opentelemetry.io/docs/specs/otel/configuration/sdk-environment-variables/.
func startTracing(ctx context.Context, logger *slog.Logger) (_ trace.TracerProvider, stop func(), _ error) {
	protocol, err := tracingProtocol(os.Getenv)
	if protocol == "" {
		return nil, func() {}, err
	}

	otel.SetLogger(logr.FromSlogHandler(otelLogHandler{logger.Handler()}))
	logLimit := rate.NewLimiter(rate.Every(time.Minute), 1)
	otel.SetErrorHandler(otel.ErrorHandlerFunc(func(err error) {
		// An unreachable collector fails every export. Log at most one error per minute.
		if logLimit.Allow() {
			logger.Warn("tracing failed; check the collector and the OTEL_* variables", slog.Any("error", err))
		}
	}))

	service, err := resource.New(ctx, resource.WithTelemetrySDK(), resource.WithHost(),
		resource.WithAttributes(semconv.ServiceName("queuebox"), semconv.ServiceVersion(versionText())), resource.WithFromEnv())
	if err != nil {
		return nil, nil, fmt.Errorf("OTEL_RESOURCE_ATTRIBUTES: %w", err)
	}

	var exporter sdktrace.SpanExporter
	if protocol == "grpc" {
		exporter, err = otlptracegrpc.New(ctx, otlptracegrpc.WithDialOption(grpc.WithDisableServiceConfig()))
	} else {
		exporter, err = otlptracehttp.New(ctx)
	}
	if err != nil {
		return nil, nil, fmt.Errorf("create the OTLP exporter: %w", err)
	}

	// The batcher drops spans when its buffer is full, so a slow collector never delays a request.
	provider := sdktrace.NewTracerProvider(sdktrace.WithBatcher(exporter), sdktrace.WithResource(service))
	logger.Info("exporting traces", slog.String("protocol", protocol))
	return provider, func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), closeTimeout)
		defer cancel()
		if err := provider.Shutdown(ctx); err != nil {
			logger.Warn("failed to export the remaining spans", slog.Any("error", err))
		}
	}, nil
}

// tracingProtocol returns the OTLP protocol that the environment selects, or "" if tracing is off.
func tracingProtocol(getenv func(string) string) (string, error) {
	otlp := func(suffix string) (name, value string) {
		if name = "OTEL_EXPORTER_OTLP_TRACES_" + suffix; getenv(name) == "" {
			name = "OTEL_EXPORTER_OTLP_" + suffix
		}
		return name, getenv(name)
	}
	name, endpoint := otlp("ENDPOINT")
	exporter := strings.ToLower(getenv("OTEL_TRACES_EXPORTER"))
	if strings.EqualFold(getenv("OTEL_SDK_DISABLED"), "true") || exporter == "none" || (exporter == "" && endpoint == "") {
		return "", nil
	}
	if exporter != "" && exporter != "otlp" {
		return "", fmt.Errorf("OTEL_TRACES_EXPORTER is %q; use otlp or none", exporter)
	}
	if u, err := url.Parse(endpoint); endpoint != "" && (err != nil || (u.Host == "" && u.Scheme != "unix")) {
		// Omit the value, which may contain a password.
		return "", fmt.Errorf("%s is not a URL; use a value such as http://collector:4318", name)
	}
	switch name, protocol := otlp("PROTOCOL"); protocol {
	case "", "http/protobuf", "http/json", "grpc":
		return cmp.Or(protocol, "http/protobuf"), nil
	default:
		return "", fmt.Errorf("%s is %q; use http/protobuf, http/json or grpc", name, protocol)
	}
}

// otelLogHandler logs the OpenTelemetry SDK's errors without their attributes. The attributes can
// contain the value of a malformed setting, which could leak the API key that
// OTEL_EXPORTER_OTLP_HEADERS usually holds.
type otelLogHandler struct{ slog.Handler }

func (h otelLogHandler) Handle(ctx context.Context, r slog.Record) error {
	if r.Level < slog.LevelError {
		return nil
	}
	return h.Handler.Handle(ctx, slog.NewRecord(r.Time, r.Level, "OpenTelemetry error; check the OTEL_* variables: "+r.Message, r.PC))
}
