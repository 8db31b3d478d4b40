package procfs

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"
)

// clockTick is the unit of CPU times in /proc (USER_HZ).
const clockTick = 10 * time.Millisecond

// times holds a process's parent pid and CPU time.
type times struct {
	parent int
	used   time.Duration
}

// CPU returns the cumulative CPU time of a process and its descendants, including reaped ones. It
// returns zero for pid 0.
func CPU(pid int) (time.Duration, error) {
	if pid == 0 {
		return 0, nil
	}

	paths, err := filepath.Glob("/proc/[0-9]*/stat")
	if err != nil || len(paths) == 0 {
		return 0, fmt.Errorf("read CPU time of process %d: /proc is unavailable", pid)
	}

	all := make(map[int]times, len(paths))
	for _, path := range paths {
		id, err := strconv.Atoi(filepath.Base(filepath.Dir(path)))
		if err != nil {
			continue
		}
		text, err := os.ReadFile(path)
		if err != nil {
			continue // the process has exited
		}
		if t, err := parseStat(string(text)); err == nil {
			all[id] = t
		}
	}
	if _, ok := all[pid]; !ok {
		return 0, fmt.Errorf("read CPU time of process %d: no such process", pid)
	}

	var sum time.Duration
	for id, t := range all {
		if descends(all, id, pid) {
			sum += t.used
		}
	}
	return sum, nil
}

// descends reports whether id is root or one of its descendants.
func descends(all map[int]times, id, root int) bool {
	for range 64 { // limit the depth, because pid reuse could create a cycle
		if id == root {
			return true
		}
		t, ok := all[id]
		if !ok {
			return false
		}
		id = t.parent
	}
	return false
}

// parseStat parses the text of /proc/<pid>/stat. The returned CPU time includes that of reaped
// children. Parsing starts after the last ")" because the command name may contain spaces and
// parentheses.
func parseStat(text string) (times, error) {
	fields := strings.Fields(text[strings.LastIndexByte(text, ')')+1:])
	const (
		ppid  = 1  // field 4 of proc(5)
		utime = 11 // field 14; then stime, cutime, cstime
	)
	if len(fields) < utime+4 {
		return times{}, fmt.Errorf("malformed /proc/<pid>/stat: %q", text)
	}
	parent, err := strconv.Atoi(fields[ppid])
	if err != nil {
		return times{}, fmt.Errorf("parent in /proc/<pid>/stat: %w", err)
	}
	t := times{parent: parent}
	for _, field := range fields[utime : utime+4] {
		ticks, err := strconv.ParseInt(field, 10, 64)
		if err != nil {
			return times{}, fmt.Errorf("time in /proc/<pid>/stat: %w", err)
		}
		t.used += time.Duration(ticks) * clockTick
	}
	return t, nil
}
