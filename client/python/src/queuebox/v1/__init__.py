"""Generated protobuf messages and gRPC stubs, for calls that the SDK does not wrap."""
