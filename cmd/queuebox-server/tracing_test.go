package main

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestTracingProtocol(t *testing.T) {
	const on = "EXPORTER_OTLP_ENDPOINT=http://c:4318 "
	for _, tc := range []struct{ env, want, err string }{
		{env: "SERVICE_NAME=x"},
		{env: on + "SDK_DISABLED=TRUE"},
		{env: on + "TRACES_EXPORTER=none"},
		{env: on, want: "http/protobuf"},
		{env: "TRACES_EXPORTER=otlp", want: "http/protobuf"},
		{env: on + "EXPORTER_OTLP_PROTOCOL=http/json EXPORTER_OTLP_TRACES_PROTOCOL=grpc", want: "grpc"},
		{env: on + "EXPORTER_OTLP_PROTOCOL=udp", err: `OTEL_EXPORTER_OTLP_PROTOCOL is "udp"`},
		{env: "TRACES_EXPORTER=zipkin", err: `OTEL_TRACES_EXPORTER is "zipkin"`},
		{env: "EXPORTER_OTLP_TRACES_ENDPOINT=c:4317", err: "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT is not a URL"},
	} {
		env := map[string]string{}
		for entry := range strings.FieldsSeq(tc.env) {
			name, value, _ := strings.Cut(entry, "=")
			env["OTEL_"+name] = value
		}
		got, err := tracingProtocol(func(name string) string { return env[name] })
		require.Equal(t, tc.want, got, tc.env)
		if tc.err == "" {
			require.NoError(t, err, tc.env)
		} else {
			require.ErrorContains(t, err, tc.err)
		}
	}
}
