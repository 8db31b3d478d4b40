package access

import (
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	_ "github.com/queuebox/queuebox/gen/queuebox/v1" // registers the services
)

func TestRules_EveryRPCHasAResourceClass(t *testing.T) {
	classified := map[string]bool{}
	for a, rule := range rules[1:] {
		require.NotZero(t, rule.class, "action %d (%s) has no resource class", a+1, rule.name)
		classified[rule.name] = true
	}
	actionOf := map[string]string{
		"BatchEnqueue": "Enqueue", "BatchRenew": "Renew", "BatchSettle": "Settle",
		"Complete": "Settle", "Retry": "Settle", "DeadLetter": "Settle", "Release": "Settle",
	}
	rpcs := 0
	protoregistry.GlobalFiles.RangeFilesByPackage("queuebox.v1", func(file protoreflect.FileDescriptor) bool {
		for i := range file.Services().Len() {
			methods := file.Services().Get(i).Methods()
			for k := range methods.Len() {
				name := string(methods.Get(k).Name())
				require.True(t, classified[name] || classified[actionOf[name]], "RPC %s has no action in rules, and so no resource class", name)
				rpcs++
			}
		}
		return true
	})
	require.NotZero(t, rpcs)
}
