package queuebox

import (
	"encoding/json"
	"math"
	"math/big"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestAMisspelledKeyIsADecodeError(t *testing.T) {
	var lines []struct{ UnitPrice int }
	require.NoError(t, JSONCodec{}.Unmarshal([]byte(`[{"unitPrice":5,"other":1}]`), &lines))
	require.Equal(t, 5, lines[0].UnitPrice)
	require.ErrorContains(t, JSONCodec{}.Unmarshal([]byte(`[{"unit_price":5}]`), &lines), `"unit_price"`)
}

func TestAMissingRequiredFieldIsADecodeError(t *testing.T) {
	var order struct {
		Price int    `json:"price"`
		Note  string `json:"note,omitempty"`
		Gift  *bool  `json:"gift"`
	}
	require.NoError(t, JSONCodec{}.Unmarshal([]byte(`{"price":0}`), &order))
	require.ErrorContains(t, JSONCodec{}.Unmarshal([]byte(`{"note":"hi"}`), &order), "$.price is missing")
	var event struct {
		Kind string `json:"e"`
		Time int64  `json:"E"`
	}
	require.ErrorContains(t, JSONCodec{}.Unmarshal([]byte(`{"e":"trade"}`), &event), "$.E is missing")
}

func TestALossyValueIsAnEncodeError(t *testing.T) {
	for _, lossy := range []any{math.NaN(), "\xff", func() {}, struct{ hidden int }{1}, *big.NewInt(5), map[string]int{"\xff": 1}} {
		_, err := JSONCodec{}.Marshal(map[string]any{"lines": []any{1, lossy}})
		require.ErrorContains(t, err, "$.lines[1] is")
	}
	_, err := JSONCodec{}.Marshal([]any{struct{}{}, "\uFFFD", time.Unix(0, 0), big.NewInt(5), []big.Int{*big.NewInt(5)}})
	require.NoError(t, err)
}

func TestNullIsADecodeErrorWhereItWouldBecomeZero(t *testing.T) {
	type line struct {
		Price int `json:"price"`
	}
	var order struct {
		Line  line            `json:"line"`
		Due   time.Time       `json:"due"`
		Sizes []int           `json:"sizes"`
		Note  string          `json:"note,omitempty"`
		Gift  *line           `json:"gift"`
		Extra json.RawMessage `json:"extra"`
	}
	const valid = `{"line":{"price":1},"due":"2030-01-31T12:00:00Z","sizes":[2],"note":null,"gift":null,"extra":null}`
	require.NoError(t, JSONCodec{}.Unmarshal([]byte(valid), &order))
	for path, value := range map[string]string{
		"$": valid, "$.line": `{"price":1}`, "$.line.price": "1", "$.due": `"2030-01-31T12:00:00Z"`, "$.sizes[0]": "2]",
	} {
		null := "null" + strings.Repeat("]", strings.Count(path, "]"))
		require.ErrorContains(t, JSONCodec{}.Unmarshal([]byte(strings.Replace(valid, value, null, 1)), &order), path+" is null")
	}
	require.NoError(t, JSONCodec{}.Unmarshal([]byte("null"), new(*line)))
	require.NoError(t, JSONCodec{}.Unmarshal([]byte("null"), new(struct{})))
}

func TestDecodingADeepPayloadDoesNotCopyItAtEachLevel(t *testing.T) {
	type node struct {
		Text string
		Next *node
	}
	const depth = 1000
	data := []byte(strings.Repeat(`{"Next":`, depth) + `{"Text":"` + strings.Repeat("x", 100_000) + `"}` + strings.Repeat("}", depth))
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	require.NoError(t, JSONCodec{}.Unmarshal(data, new(node)))
	runtime.ReadMemStats(&after)
	require.Less(t, after.TotalAlloc-before.TotalAlloc, uint64(100*len(data)))
}

// The fields are the rows of docs/reference/payloads.md.
func TestPortableFormsRoundTrip(t *testing.T) {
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
