package expr

import (
	"bytes"
	"net/url"
	"strings"

	"cel.dev/cel-go/common/types"
	"cel.dev/cel-go/common/types/ref"
	"cel.dev/cel-go/common/types/traits"
)

// FormType is the media type of a payload that holds form fields.
const FormType = "application/x-www-form-urlencoded"

// ParseForm decodes form fields. Unlike [url.ParseQuery], it allows a semicolon in a value, as
// https://url.spec.whatwg.org/#urlencoded-parsing does.
func ParseForm(raw []byte) (url.Values, error) {
	return url.ParseQuery(strings.ReplaceAll(string(raw), ";", "%3B"))
}

// parsePayload returns the value of the variable "body". Clients such as curl label JSON as a form,
// so a payload is a form only if it also looks like one.
func parsePayload(raw []byte, contentType string) ref.Val {
	body := parseBody(raw)
	mediaType, _, _ := strings.Cut(contentType, ";")
	if !types.IsError(body) || !strings.EqualFold(strings.TrimSpace(mediaType), FormType) ||
		!bytes.ContainsRune(raw, '=') || bytes.ContainsAny(bytes.TrimSpace(raw)[:1], "{[") {
		return body
	}
	form, err := ParseForm(raw)
	if err != nil {
		return body
	}
	// GitHub and Slack wrap a JSON object in a form with one field.
	if values := form["payload"]; len(form) == 1 && len(values) == 1 {
		if object, ok := parseBody([]byte(values[0])).(traits.Mapper); ok {
			return object
		}
	}
	fields := make(map[string]any, len(form))
	for name, values := range form {
		fields[name] = values[0]
		if len(values) > 1 {
			fields[name] = values
		}
	}
	return types.DefaultTypeAdapter.NativeToValue(fields)
}

// Field returns the string at a path of field names and list indexes in the variable "body". It
// returns "" if there is no such string.
func (in *Input) Field(path ...any) string {
	v, _ := activation{in}.ResolveName("body")
	for _, step := range path {
		container, ok := v.(traits.Indexer)
		if !ok {
			return ""
		}
		v = container.Get(types.DefaultTypeAdapter.NativeToValue(step))
	}
	text, _ := unwrapScalar(v.(ref.Val)).(types.String)
	return string(text)
}
