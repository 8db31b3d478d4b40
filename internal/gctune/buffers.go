package gctune

import (
	"google.golang.org/grpc/experimental"
	"google.golang.org/grpc/mem"
)

// SetGRPCBufferPool gives gRPC a buffer size for every power of two from 256 B to 4 MiB. The default
// pool jumps from 32 KiB to 1 MiB and clears each buffer completely, which wastes about 6% of the
// server's CPU time on large batches. The setting is process-wide; call it before using gRPC.
func SetGRPCBufferPool() {
	pool, err := mem.NewBinaryTieredBufferPool(8, 9, 10, 11, 12, 13, 14, 15, 16, 17, 18, 19, 20, 21, 22)
	if err != nil {
		panic(err) // the exponents are valid constants
	}
	experimental.SetDefaultBufferPool(pool)
}
