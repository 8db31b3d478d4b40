package host

import (
	"fmt"
	"os"
)

// Resident returns the resident memory of a process in bytes.
func Resident(pid int) (float64, error) {
	var size, pages float64
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/statm", pid))
	if err == nil {
		_, err = fmt.Sscan(string(text), &size, &pages)
	}
	if err != nil {
		return 0, fmt.Errorf("read resident memory of process %d: %w", pid, err)
	}
	return pages * float64(os.Getpagesize()), nil
}
