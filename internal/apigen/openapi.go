package main

import (
	_ "embed"
	"encoding/json"
	"fmt"
	"slices"

	"go.yaml.in/yaml/v3"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// base holds the parts of the OpenAPI description that the proto files do not define.
//
//go:embed base.yaml
var base []byte

type object = map[string]any

// openAPI returns the OpenAPI description in JSON.
func (a *api) openAPI() ([]byte, error) {
	var doc object
	if err := yaml.Unmarshal(base, &doc); err != nil {
		return nil, fmt.Errorf("base.yaml: %w", err)
	}

	paths, schemas := doc["paths"].(object), doc["components"].(object)["schemas"].(object)
	// The generator adds a type's schema on first use, so the description contains only the types
	// that the unary RPCs use.
	g := schemaGenerator{schemas: schemas}
	content := func(m protoreflect.MessageDescriptor) object {
		return object{"application/json": object{"schema": g.message(m)}}
	}

	for _, s := range a.services {
		for _, m := range slices.DeleteFunc(all(s.Methods()), streaming) {
			paths[fmt.Sprintf("/%s/%s", s.FullName(), m.Name())] = object{"post": object{
				"operationId": m.Name(), "tags": []any{s.Name()}, "description": describe(m),
				"requestBody": object{"required": true, "content": content(m.Input())},
				"responses": object{
					"200":     object{"description": "Success.", "content": content(m.Output())},
					"default": object{"$ref": "#/components/responses/Error"},
				},
			}}
			if m.Name() == "Enqueue" {
				g.addOptions(paths["/v1/queues/{queue}/messages"].(object)["post"].(object), m.Input())
			}
		}
	}
	if g.err != nil {
		return nil, g.err
	}

	data, err := json.MarshalIndent(doc, "", " ")
	return append(data, '\n'), err
}

// schemaGenerator builds OpenAPI schemas that describe the JSON encoding of protobuf types.
type schemaGenerator struct {
	schemas object
	err     error
}

// addOptions adds the fields of the Enqueue request as query parameters to operation, which
// describes POST /v1/queues/{queue}/messages. It skips the fields whose values come from the path,
// the body or a header. It also skips map fields, because OpenAPI cannot express a variable
// parameter name such as attributes.KEY. The file base.yaml describes the map fields in prose.
func (g *schemaGenerator) addOptions(operation object, request protoreflect.MessageDescriptor) {
	for _, f := range all(request.Fields()) {
		if !f.IsMap() && !slices.Contains([]protoreflect.Name{"queue", "payload", "content_type", "idempotency_key"}, f.Name()) {
			operation["parameters"] = append(operation["parameters"].([]any),
				object{"name": f.Name(), "in": "query", "description": describe(f), "schema": g.value(f)})
		}
	}
}

func ref(d protoreflect.Descriptor) object {
	return object{"$ref": "#/components/schemas/" + string(d.Name())}
}

func (g *schemaGenerator) message(m protoreflect.MessageDescriptor) object {
	if m.FullName() == "google.protobuf.Timestamp" {
		return object{"type": "string", "format": "date-time"}
	}
	if m.Parent().FullName() != apiPackage {
		g.err = fmt.Errorf("message %s has no JSON schema; add one to internal/apigen", m.FullName())
	}
	if g.schemas[string(m.Name())] == nil {
		properties := object{}
		g.schemas[string(m.Name())] = object{"type": "object", "description": describe(m), "properties": properties}
		for _, f := range all(m.Fields()) {
			var schema object
			switch {
			case f.IsMap():
				schema = object{"type": "object", "additionalProperties": g.value(f.MapValue())}
			case f.IsList():
				schema = object{"type": "array", "items": g.value(f)}
			default:
				schema = g.value(f)
			}
			schema["description"] = describe(f)
			properties[f.JSONName()] = schema
		}
	}
	return ref(m)
}

func (g *schemaGenerator) value(f protoreflect.FieldDescriptor) object {
	switch f.Kind() {
	case protoreflect.MessageKind:
		return g.message(f.Message())
	case protoreflect.EnumKind:
		var names []protoreflect.Name
		for _, v := range all(f.Enum().Values()) {
			names = append(names, v.Name())
		}
		g.schemas[string(f.Enum().Name())] = object{"type": "string", "description": describe(f.Enum()), "enum": names}
		return ref(f.Enum())
	case protoreflect.BoolKind:
		return object{"type": "boolean"}
	case protoreflect.StringKind:
		return object{"type": "string"}
	case protoreflect.BytesKind:
		return object{"type": "string", "contentEncoding": "base64"}
	case protoreflect.Int32Kind:
		return object{"type": "integer", "format": "int32"}
	case protoreflect.Int64Kind:
		return object{"type": []string{"string", "integer"}, "format": "int64"}
	case protoreflect.DoubleKind:
		return object{"type": "number", "format": "double"}
	default:
		g.err = fmt.Errorf("field %s of type %s has no JSON schema; add one to internal/apigen", f.FullName(), f.Kind())
		return object{}
	}
}
