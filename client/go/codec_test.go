package queuebox

import (
	"math"
	"math/big"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestCodec_DecodingFollowsEncodingJSON(t *testing.T) {
	type order struct {
		ID   int  `json:"id"`
		Gift bool `json:"gift"`
	}
	for _, payload := range []string{`{"id":5}`, `{"id":5,"gift":null}`, `{"id":5,"gi_ft":true,"added":1}`} {
		var got order
		require.NoError(t, JSONCodec{}.Unmarshal([]byte(payload), &got))
		require.Equal(t, order{ID: 5}, got)
	}
	require.Error(t, JSONCodec{}.Unmarshal([]byte(`{"id":"five"}`), new(order)))
}

func TestCodec_ALossyValueIsAnEncodeError(t *testing.T) {
	for _, lossy := range []any{math.NaN(), "\xff", func() {}, struct{ hidden int }{1}, *big.NewInt(5), map[string]int{"\xff": 1}} {
		_, err := JSONCodec{}.Marshal(map[string]any{"lines": []any{1, lossy}})
		require.ErrorContains(t, err, "$.lines[1] is")
	}
	_, err := JSONCodec{}.Marshal([]any{struct{}{}, "\uFFFD", time.Unix(0, 0), big.NewInt(5), []big.Int{*big.NewInt(5)}})
	require.NoError(t, err)
}

// The fields are the rows of docs/reference/payloads.md.
func TestCodec_PortableFormsRoundTrip(t *testing.T) {
	type portable struct {
		UnitPrice int64     `json:"unit_price"`
		Large     int64     `json:"large,string"`
		Decimal   string    `json:"decimal"`
		Time      time.Time `json:"time"`
		Bytes     []byte    `json:"bytes"`
	}
	const text = `{"unit_price":42,"large":"9007199254740993","decimal":"19.90","time":"2030-01-31T12:00:00Z","bytes":"/9g="}`
	want := portable{42, 1<<53 + 1, "19.90", time.Date(2030, 1, 31, 12, 0, 0, 0, time.UTC), []byte{0xff, 0xd8}}
	encoded, err := JSONCodec{}.Marshal(want)
	require.NoError(t, err)
	require.JSONEq(t, text, string(encoded))
	var got portable
	require.NoError(t, JSONCodec{}.Unmarshal([]byte(text), &got))
	require.Equal(t, want, got)
	require.Error(t, JSONCodec{}.Unmarshal([]byte(strings.Replace(text, "00Z", "00", 1)), &got), "a time needs an offset")
}
