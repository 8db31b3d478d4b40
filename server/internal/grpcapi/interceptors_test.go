package grpcapi

import (
	"testing"

	grpcprom "github.com/grpc-ecosystem/go-grpc-middleware/providers/prometheus"
	"github.com/stretchr/testify/require"
)

func TestInterceptor_TableIsTheSameForBothChains(t *testing.T) {
	table := interceptors(callLog{}, grpcprom.NewServerMetrics(), &errorMapper{}, nil)
	var names []string
	for _, i := range table {
		names = append(names, i.name)
		require.NotNil(t, i.unary, i.name)
		require.NotNil(t, i.stream, i.name)
	}
	require.Equal(t, []string{"request id", "metrics", "logging", "recovery", "error mapping"}, names)
}
