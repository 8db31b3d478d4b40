package expr

import (
	"encoding/json"
	"slices"
	"strings"

	"cel.dev/cel-go/cel"
	"cel.dev/cel-go/common/ast"
	"cel.dev/cel-go/common/operators"
	"cel.dev/cel-go/common/types"
	"cel.dev/cel-go/common/types/ref"
	"cel.dev/cel-go/common/types/traits"
)

// A CEL value cannot hold everything that JSON says, such as the digits of 10.00, the order of keys
// or half of a surrogate pair. A value from the payload therefore carries its JSON text for as long
// as an expression only moves it. CEL's functions accept only CEL's own types, so
// unwrapOperands makes an expression drop the text wherever it computes with a value.

// sent is a JSON value from the payload. It is parsed on first use.
type sent struct {
	text json.RawMessage

	wrapped, decoded ref.Val
}

// The CEL values that carry their text.
type (
	sentValue  interface{ origin() *sent }
	sentScalar struct {
		ref.Val
		*sent
	}
	sentObject struct {
		traits.Mapper
		*sent
	}
	sentArray struct {
		traits.Lister
		*sent
	}
)

func (s *sent) origin() *sent { return s }

func (s *sent) UnmarshalJSON(text []byte) error { return s.text.UnmarshalJSON(text) }

func (s *sent) IsZeroValue() bool { return s.plain().(traits.Zeroer).IsZeroValue() }

// plain returns the value in CEL's own types.
func (s *sent) plain() ref.Val {
	if s.decoded == nil {
		s.decoded = decodeJSON(s.text)
	}
	return s.decoded
}

// wrap returns the value together with its text.
func (s *sent) wrap() ref.Val {
	if s == nil {
		return types.NullValue
	}
	if s.wrapped != nil {
		return s.wrapped
	}
	switch s.text[0] { // the text is valid, so decoding cannot fail
	case '{':
		var fields map[string]*sent
		_ = json.Unmarshal(s.text, &fields)
		values := make(map[string]any, len(fields))
		for name, field := range fields {
			values[name] = field
		}
		s.wrapped = sentObject{types.NewStringInterfaceMap(adapter(wrap), values), s}
	case '[':
		var items []*sent
		_ = json.Unmarshal(s.text, &items)
		s.wrapped = sentArray{types.NewDynamicList(adapter(wrap), items), s}
	case 't', 'f', 'n':
		s.wrapped = s.plain()
	default:
		s.wrapped = sentScalar{s.plain(), s}
	}
	return s.wrapped
}

// adapter converts the elements of a list or map when they are read.
type adapter func(any) ref.Val

func (a adapter) NativeToValue(v any) ref.Val { return a(v) }

func wrap(v any) ref.Val {
	if s, ok := v.(*sent); ok {
		return s.wrap()
	}
	return types.DefaultTypeAdapter.NativeToValue(v)
}

// unwrap drops the text of v and of everything in it.
func unwrap(v ref.Val) ref.Val {
	switch v := v.(type) {
	case sentValue:
		return v.origin().plain()
	case *types.Optional:
		if v.HasValue() {
			return types.OptionalOf(unwrap(v.GetValue()))
		}
	case traits.Lister:
		var items []ref.Val
		for it := v.Iterator(); it.HasNext() == types.True; {
			items = append(items, unwrap(it.Next()))
		}
		return types.NewRefValList(types.DefaultTypeAdapter, items)
	case traits.Mapper:
		entries := map[ref.Val]ref.Val{}
		for it := v.Iterator(); it.HasNext() == types.True; {
			key := it.Next()
			entries[key] = unwrap(v.Get(key))
		}
		return types.NewRefValMap(types.DefaultTypeAdapter, entries)
	}
	return v
}

// unwrapScalar is like unwrap, but leaves a list or map as it is.
func unwrapScalar(v ref.Val) ref.Val {
	if s, ok := v.(sentScalar); ok {
		return s.Val
	}
	return v
}

// spell is like unwrapScalar, but converts a number to the string that was sent.
func spell(v ref.Val) ref.Val {
	if s, ok := v.(sentScalar); ok && s.text[0] != '"' {
		return types.String(s.text)
	}
	return unwrapScalar(v)
}

// unwrappers declares the functions that unwrapOperands inserts. An expression cannot name them.
func unwrappers() (options []cel.EnvOption) {
	for name, f := range map[string]func(ref.Val) ref.Val{"@unwrap": unwrap, "@scalar": unwrapScalar, "@spell": spell} {
		options = append(options, cel.Function(name, cel.Overload(name, []*cel.Type{cel.DynType}, cel.DynType, cel.UnaryBinding(f))))
	}
	return options
}

// unwrapOperands rewrites a checked expression so that functions and map keys get plain values.
func unwrapOperands(a *ast.AST) {
	factory := ast.NewExprFactory()
	id := ast.MaxID(a)
	through := func(function string, operands ...ast.Expr) []ast.Expr {
		for i, e := range operands {
			if e.Kind() != ast.LiteralKind && a.GetType(e.ID()).Kind() != types.BoolKind {
				id++
				operands[i] = factory.NewCall(id, function, e)
			}
		}
		return operands
	}

	ast.PostOrderVisit(a.Expr(), ast.NewExprVisitor(func(e ast.Expr) {
		for i, entry := range e.AsMap().Entries() {
			pair := entry.AsMapEntry()
			e.AsMap().Entries()[i] = factory.NewMapEntry(entry.ID(), through("@unwrap", pair.Key())[0], pair.Value(), pair.IsOptional())
		}

		call := e.AsCall()
		function := "@unwrap"
		if name := call.FunctionName(); strings.HasPrefix(name, "json.") && len(call.Args()) == 1 {
			if name == "json.parse" {
				through("@scalar", call.Args()...)
			}
			e.SetKindCase(factory.NewCall(e.ID(), "@"+name, call.Args()...)) // see jsonFunctions
			a.SetReference(e.ID(), ast.NewFunctionReference("@"+name))
			return
		}

		switch call.FunctionName() {
		case "", operators.Conditional, operators.OptSelect, "dyn", "first", "last", "or", "orValue", "value", "hasValue",
			"optional.of", "optional.ofNonZeroValue", "optional.unwrap", "unwrapOpt":
			return // not a call, or one that only moves values
		case operators.Index, operators.OptIndex:
			through(function, call.Args()[1:]...)
			return
		case operators.Add, "size":
			function = "@scalar"
		case "string":
			function = "@spell"
		}

		args := through(function, slices.Clone(call.Args())...)
		if call.IsMemberFunction() {
			e.SetKindCase(factory.NewMemberCall(e.ID(), call.FunctionName(), through(function, call.Target())[0], args...))
		} else {
			e.SetKindCase(factory.NewCall(e.ID(), call.FunctionName(), args...))
		}
	}))
}
