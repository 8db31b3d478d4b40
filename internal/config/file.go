package config

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"

	"go.yaml.in/yaml/v3"
)

// file is the schema of the configuration file.
type file struct {
	// The next four sections are left as raw YAML, because package relay parses them.
	Sources      yaml.Node `yaml:"sources"`
	Routers      yaml.Node `yaml:"routers"`
	Destinations yaml.Node `yaml:"destinations"`
	Schedules    yaml.Node `yaml:"schedules"`
	// Options holds the top-level keys that correspond to flags. A yaml.Node keeps a value's
	// original text, so kong can parse it exactly as it parses a flag.
	Options map[string]yaml.Node `yaml:",inline"`
}

// FileKeys returns the options that the configuration file can set.
func FileKeys() (keys []string) {
	for _, o := range Table() {
		if o.InFile {
			keys = append(keys, o.Flag)
		}
	}
	return keys
}

func (f *file) read(path string) error {
	data, err := os.ReadFile(path)
	if err != nil {
		return fmt.Errorf("configuration file: %w", err)
	}
	if err := f.decode(data); err != nil {
		return fmt.Errorf("configuration file %s: %w", path, err)
	}
	return nil
}

func (f *file) decode(data []byte) error {
	decoder := yaml.NewDecoder(bytes.NewReader(data))
	decoder.KnownFields(true)
	if err := decoder.Decode(f); err != nil && !errors.Is(err, io.EOF) {
		return fmt.Errorf("want a YAML mapping of 'name: value' pairs: %w", err)
	}
	if err := decoder.Decode(&yaml.Node{}); !errors.Is(err, io.EOF) {
		return errors.New("contains more than one document")
	}
	known := append(FileKeys(), "sources", "routers", "destinations", "schedules")
	for _, key := range slices.Sorted(maps.Keys(f.Options)) {
		switch value := f.Options[key]; {
		case key == "config":
			return errors.New("the config option cannot be set in the file")
		case !slices.Contains(known, key):
			return fmt.Errorf("unknown key %q; the closest match is %q", key, Nearest(key, slices.Values(known)))
		case value.Kind != yaml.ScalarNode:
			return fmt.Errorf("line %d: %s: want a scalar value", value.Line, key)
		case value.Tag == "!!null":
			return fmt.Errorf("line %d: %s has no value; use '' for an empty string", value.Line, key)
		}
	}
	return nil
}
