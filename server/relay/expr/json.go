package expr

import (
	"bytes"
	"encoding/json"
	"fmt"
	"strconv"

	"cel.dev/cel-go/cel"
	"cel.dev/cel-go/common/cost"
	"cel.dev/cel-go/common/types"
	"cel.dev/cel-go/common/types/ref"
	"cel.dev/cel-go/common/types/traits"
)

// The usual conversions between JSON and CEL represent every number as a float64, which rounds
// integers above 2^53. The functions in this file keep all 64-bit integers exact.

const notJSON = "the payload is not valid JSON or a form; use the variable raw instead of body"

func parseBody(raw []byte) ref.Val {
	if raw = bytes.TrimSpace(raw); !json.Valid(raw) {
		return types.NewErrFromString(notJSON)
	}
	return (&sent{text: raw}).wrap()
}

// jsonFunctions declares the functions by which unwrapOperands replaces json.parse and json.encode.
// Unlike those, they keep the text of values and limit the size of the result.
func jsonFunctions() []cel.EnvOption {
	declare := func(name string, operand *cel.Type, f func(ref.Val) ref.Val) cel.EnvOption {
		return cel.Function(name, cel.Overload(name, []*cel.Type{operand}, cel.DynType, cel.UnaryBinding(f)))
	}
	return []cel.EnvOption{
		declare("@json.parse", cel.StringType, func(text ref.Val) ref.Val {
			if v := parseBody([]byte(text.(types.String))); !types.IsError(v) {
				return types.OptionalOf(v)
			}
			return types.OptionalNone
		}),
		declare("@json.encode", cel.DynType, func(v ref.Val) ref.Val {
			text, err := encodeJSON(v)
			if err != nil {
				return types.WrapErr(err)
			}
			return types.String(text)
		}),
	}
}

// jsonCosts charges the JSON functions for the length of their text. The library's own cost for them
// exceeds every limit.
func jsonCosts() cel.ProgramOption {
	byLength := func(args []ref.Val, result ref.Val) *uint64 {
		if types.IsError(result) { // reaching the size limit was expensive, and CEL may ignore the error
			return new(uint64(costLimit / 2))
		}
		in, _ := args[0].(types.String)
		out, _ := result.(types.String)
		return new(1 + (uint64(len(in))+uint64(len(out)))/4)
	}
	return cel.CostTrackerOptions(cost.OverloadTracker("@json.parse", byLength), cost.OverloadTracker("@json.encode", byLength),
		cost.OverloadTracker("json_parse_string_type", byLength))
}

// decodeJSON converts valid JSON.
func decodeJSON(text []byte) ref.Val {
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.UseNumber()
	var v any
	_ = decoder.Decode(&v)
	return types.DefaultTypeAdapter.NativeToValue(convertNumbers(v))
}

func convertNumbers(v any) any {
	switch v := v.(type) {
	case json.Number:
		if n, err := v.Int64(); err == nil {
			return n
		}
		if n, err := strconv.ParseUint(string(v), 10, 64); err == nil {
			return n
		}
		f, _ := v.Float64() // an out-of-range number becomes infinity
		return f
	case []any:
		for i := range v {
			v[i] = convertNumbers(v[i])
		}
	case map[string]any:
		for key := range v {
			v[key] = convertNumbers(v[key])
		}
	}
	return v
}

// maxResultBytes limits the size of a transform's result. costLimit alone is not enough, because an
// expression can cheaply refer to a large value many times, and encoding copies each occurrence.
const maxResultBytes = 64 << 20

func encodeJSON(v ref.Val) ([]byte, error) {
	budget := maxResultBytes
	native, err := toNative(v, &budget)
	if err != nil {
		return nil, err
	}
	var out bytes.Buffer
	encoder := json.NewEncoder(&out)
	encoder.SetEscapeHTML(false)
	err = encoder.Encode(native)
	return bytes.TrimSuffix(out.Bytes(), []byte("\n")), err
}

// toNative converts v to types that encoding/json accepts, and subtracts its approximate size in
// memory from *budget.
func toNative(v ref.Val, budget *int) (_ any, err error) {
	const valueBytes = 16
	*budget -= valueBytes
	if *budget < 0 {
		return nil, fmt.Errorf("the result is larger than %d MiB", maxResultBytes>>20)
	}

	switch v := v.(type) {
	case sentValue:
		*budget -= len(v.origin().text)
		return v.origin().text, nil
	case types.Null:
		return nil, nil //nolint:nilnil // JSON null
	case types.String:
		*budget -= len(v)
		return string(v), nil
	case types.Bytes:
		*budget -= len(v)
		return []byte(v), nil
	case types.Bool, types.Int, types.Uint, types.Double, types.Timestamp:
		return v.Value(), nil
	case traits.Mapper:
		object := map[string]any{}
		for it := v.Iterator(); it.HasNext() == types.True && err == nil; {
			key := it.Next()
			name, ok := key.(types.String)
			if !ok {
				return nil, fmt.Errorf("an object key has type %s; JSON keys must be strings", key.Type().TypeName())
			}
			*budget -= len(name)
			object[string(name)], err = toNative(v.Get(key), budget)
		}
		return object, err
	case traits.Lister:
		list := []any{}
		for it := v.Iterator(); it.HasNext() == types.True && err == nil; {
			var item any
			item, err = toNative(it.Next(), budget)
			list = append(list, item)
		}
		return list, err
	}
	return nil, fmt.Errorf("a value of type %s cannot be encoded as JSON", v.Type().TypeName())
}
