package config

import (
	"fmt"
	"math"
	"strconv"

	"github.com/dustin/go-humanize"
)

// Bytes is a size written as a number with an optional unit, such as 65536, 64KiB or 1.5MB.
type Bytes int64

// UnmarshalText implements encoding.TextUnmarshaler.
func (b *Bytes) UnmarshalText(text []byte) error {
	n, err := humanize.ParseBytes(string(text))
	if err != nil || n > math.MaxInt64 {
		return fmt.Errorf("want a size such as 65536, 64KiB or 1MiB, got %q", text)
	}
	*b = Bytes(n)
	return nil
}

// String formats b with a binary unit such as MiB. If that form would not be exact, String returns
// the plain number of bytes.
func (b Bytes) String() string {
	text := humanize.IBytes(uint64(b))
	if n, err := humanize.ParseBytes(text); err == nil && n == uint64(b) {
		return text
	}
	return strconv.FormatInt(int64(b), 10)
}
