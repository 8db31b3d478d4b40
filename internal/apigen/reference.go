package main

import (
	"bytes"
	"fmt"
	"regexp"
	"strings"

	"google.golang.org/protobuf/reflect/protoreflect"
)

const referenceIntro = `<!-- Generated from the proto files by "make generate". Do not edit. -->

# API

This page describes the [protobuf package ` + "`queuebox.v1`" + `](../../proto/queuebox/v1). Call it over gRPC, which
supports reflection, or over [HTTP/JSON](http.md). See also [Errors](errors.md) and
[Access control](access.md). For the Go APIs, run ` + "`go doc -all`" + ` in [client/go](../../client/go) or
[server](../../server). The [glossary](../concepts/glossary.md) defines the terms.
`

const errorReasons = `
### ErrorReason

Each value is ERROR_REASON_ followed by one of the reasons in [Errors](errors.md).
`

// summary matches the one-line comment of a request or response. The protobuf linter requires it,
// but the RPC's description and the table of fields say the same.
var summary = regexp.MustCompile(`^\w+(Request|Response) (confirms|contains|describes|identifies|is|reports|selects) [\w' ]{1,45}\.$`)

// reference returns the API reference in Markdown.
func (a *api) reference() []byte {
	page := bytes.NewBufferString(referenceIntro)
	escape := strings.NewReplacer("|", `\|`, "<", `\<`, "*", `\*`).Replace
	section := func(level string, d protoreflect.Descriptor, columns ...string) {
		fmt.Fprintf(page, "\n%s %s\n", level, d.Name())
		if text := comment(d); len(columns) == 0 || !summary.MatchString(text) {
			fmt.Fprintf(page, "\n%s\n", escape(text))
		}
		if len(columns) > 0 {
			fmt.Fprintf(page, "\n| %s | Description |\n|%s\n", strings.Join(columns, " | "), strings.Repeat("---|", len(columns)+1))
		}
	}

	for _, s := range a.services {
		section("##", s, "RPC", "Request and response")
		for _, m := range all(s.Methods()) {
			note := ""
			if streaming(m) {
				note = " (stream, gRPC only)"
			}
			fmt.Fprintf(page, "| `%s`%s | %s, %s | %s |\n", m.Name(), note, link(m.Input()), link(m.Output()), escape(describe(m)))
		}
	}

	page.WriteString("\n## Messages\n")
	for _, m := range a.messages {
		if m.Fields().Len() == 0 {
			section("###", m)
			continue
		}
		section("###", m, "Field", "Type")
		for _, f := range all(m.Fields()) {
			fmt.Fprintf(page, "| `%s` | %s | %s |\n", f.Name(), fieldType(f), escape(describe(f)))
		}
	}

	page.WriteString("\n## Enums\n")
	for _, e := range a.enums {
		if e.Name() == "ErrorReason" {
			page.WriteString(errorReasons)
			continue
		}
		section("###", e, "Value")
		for _, v := range all(e.Values()) {
			fmt.Fprintf(page, "| `%s` | %s |\n", v.Name(), escape(describe(v)))
		}
	}
	return page.Bytes()
}

func fieldType(f protoreflect.FieldDescriptor) string {
	name := f.Kind().String()
	switch {
	case f.IsMap():
		return "map of " + fieldType(f.MapKey()) + " to " + fieldType(f.MapValue())
	case f.Message() != nil:
		name = link(f.Message())
	case f.Enum() != nil:
		name = link(f.Enum())
	}
	switch {
	case f.IsList():
		return "repeated " + name
	case f.HasOptionalKeyword():
		return "optional " + name
	}
	return name
}

func link(d protoreflect.Descriptor) string {
	if d.ParentFile().Package() != apiPackage {
		return string(d.FullName())
	}
	return fmt.Sprintf("[%s](#%s)", d.Name(), strings.ToLower(string(d.Name())))
}
