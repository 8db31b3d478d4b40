package api

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// The number of violations must be bounded, because gRPC sends errors in headers and clients limit
// the header size.
func TestValidate_ViolationsAreBounded(t *testing.T) {
	c := &Validator{}
	for range 10 * maxViolations {
		c.Invalid("field", "is wrong")
	}
	require.Len(t, c.Violations, maxViolations)
}

func TestValidate_EachViolationHasItsOwnReason(t *testing.T) {
	c := &Validator{}
	c.reject(ReasonLeaseOutOfRange, "lease_ms", "is -1")
	c.Invalid("max_messages", "is -4")
	require.Equal(t, ReasonLeaseOutOfRange, c.Violations[0].Reason)
	require.Equal(t, ReasonInvalidArgument, c.Violations[1].Reason)
}

// Rules: S9
func TestValidate_ErrorTextIsTruncated(t *testing.T) {
	require.Equal(t, "ab", new(Validator).ErrorText("error", "a\x00b"))
	long := "x"
	for len(long) < 3000 {
		long += "ä"
	}
	cut := new(Validator).ErrorText("error", long)
	require.Len(t, cut, 1999, "on a rune boundary")
	require.Equal(t, long[:1999], cut)
}

func TestValidate_ContentHashDistinguishesContent(t *testing.T) {
	base := &storage.NewMessage{Payload: []byte("ab"), ContentType: "c", Attributes: map[string]string{"k": "v", "l": "w"}, Priority: 1, MaxAttempts: 2}
	seen := map[[32]byte]string{storage.ContentHash(base): "base"}
	for name, r := range map[string]*storage.NewMessage{
		"boundary between payload and type": {Payload: []byte("a"), ContentType: "bc", Attributes: base.Attributes, Priority: 1, MaxAttempts: 2},
		"priority":                          {Payload: []byte("ab"), ContentType: "c", Attributes: base.Attributes, Priority: 2, MaxAttempts: 2},
		"attempts":                          {Payload: []byte("ab"), ContentType: "c", Attributes: base.Attributes, Priority: 1, MaxAttempts: 3},
		"attributes":                        {Payload: []byte("ab"), ContentType: "c", Attributes: map[string]string{"k": "vl", "": "w"}, Priority: 1, MaxAttempts: 2},
		"no attributes":                     {Payload: []byte("ab"), ContentType: "c", Priority: 1, MaxAttempts: 2},
	} {
		sum := storage.ContentHash(r)
		require.Empty(t, seen[sum], name)
		seen[sum] = name
	}
	later := &storage.NewMessage{Queue: "q", IdempotencyKey: "k", Delay: 5, Payload: []byte("ab"), ContentType: "c", Attributes: base.Attributes, Priority: 1, MaxAttempts: 2}
	require.Equal(t, storage.ContentHash(base), storage.ContentHash(later), "times are not part of the content")
}
