// Command apigen writes the API reference and the OpenAPI description. It reads the proto files,
// with their comments, as a FileDescriptorSet from standard input.
package main

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/descriptorpb"
)

const apiPackage = "queuebox.v1"

func main() {
	if len(os.Args) != 3 {
		fmt.Fprintln(os.Stderr, "usage: buf build --as-file-descriptor-set -o - | apigen REFERENCE.md OPENAPI.json")
		os.Exit(2)
	}
	if err := run(os.Args[1], os.Args[2]); err != nil {
		fmt.Fprintln(os.Stderr, "apigen:", err)
		os.Exit(1)
	}
}

func run(referencePath, openAPIPath string) error {
	a, err := read(os.Stdin)
	if err != nil {
		return fmt.Errorf("read the descriptors: %w", err)
	}
	description, err := a.openAPI()
	if err != nil {
		return err
	}
	return cmp.Or(os.WriteFile(referencePath, a.reference(), 0o644), os.WriteFile(openAPIPath, description, 0o644)) //nolint:gosec // documentation is world-readable
}

// api holds the services, messages and enums of the proto files. It holds only top-level
// declarations, which is sufficient because the files declare no nested types.
type api struct {
	services []protoreflect.ServiceDescriptor
	messages []protoreflect.MessageDescriptor
	enums    []protoreflect.EnumDescriptor
}

func read(r io.Reader) (*api, error) {
	var set descriptorpb.FileDescriptorSet
	data, err := io.ReadAll(r)
	if err := cmp.Or(err, proto.Unmarshal(data, &set)); err != nil {
		return nil, err
	}
	files, err := protodesc.NewFiles(&set)
	if err != nil {
		return nil, err
	}
	a := &api{}
	for _, f := range set.GetFile() { // range over set, because files has no stable iteration order
		file, err := files.FindFileByPath(f.GetName())
		if err != nil {
			return nil, err
		}
		if file.Package() == apiPackage {
			a.services = append(a.services, all(file.Services())...)
			a.messages = append(a.messages, all(file.Messages())...)
			a.enums = append(a.enums, all(file.Enums())...)
		}
	}
	if len(a.services) == 0 {
		return nil, errors.New("found no service in package " + apiPackage)
	}
	return a, nil
}

// all converts a list of descriptors to a slice.
func all[T any](list interface {
	Len() int
	Get(i int) T
},
) []T {
	out := make([]T, list.Len())
	for i := range out {
		out[i] = list.Get(i)
	}
	return out
}

// comment returns the leading comment of a declaration, with its line breaks.
func comment(d protoreflect.Descriptor) string {
	text := d.ParentFile().SourceLocations().ByDescriptor(d).LeadingComments
	return strings.TrimSpace(strings.ReplaceAll(text, "\n ", "\n"))
}

// describe returns the comment of a declaration, joined into one line.
func describe(d protoreflect.Descriptor) string {
	text := comment(d)
	if f, ok := d.(protoreflect.FieldDescriptor); ok {
		if oneof := f.ContainingOneof(); oneof != nil && !oneof.IsSynthetic() {
			text += fmt.Sprintf(" Member of the oneof `%s`: %s", oneof.Name(), comment(oneof))
		}
	}
	return strings.Join(strings.Fields(text), " ")
}

func streaming(m protoreflect.MethodDescriptor) bool {
	return m.IsStreamingClient() || m.IsStreamingServer()
}
