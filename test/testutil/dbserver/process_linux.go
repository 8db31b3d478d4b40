package dbserver

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"
)

// nobody is the user and group id of the servers if the test runs as root. Some servers, such as
// PostgreSQL, refuse to run as root.
const nobody = 65534

// processAttributes returns the attributes for a child process. If the test runs as root, the child
// runs as nobody. The kernel sends onParentExit to the child if the test binary exits first.
func processAttributes(onParentExit syscall.Signal) *syscall.SysProcAttr {
	attr := &syscall.SysProcAttr{Pdeathsig: onParentExit}
	if os.Geteuid() == 0 {
		attr.Credential = &syscall.Credential{Uid: nobody, Gid: nobody}
	}
	return attr
}

// chown gives a file to the user that runs the servers.
func chown(path string) error {
	if os.Geteuid() != 0 {
		return nil
	}
	return os.Chown(path, nobody, nobody)
}

// tempRoot returns the default parent of the servers' directories. It prefers the memory file
// system /dev/shm if more than 4 GiB are free there.
func tempRoot() string {
	var fs syscall.Statfs_t
	if syscall.Statfs("/dev/shm", &fs) == nil && fs.Bavail*uint64(fs.Bsize) > 4<<30 {
		return "/dev/shm"
	}
	return os.TempDir()
}

// killTree kills a process and its children, and waits for the children to exit. Signaling the
// process group is not enough, because each PostgreSQL process starts its own group.
func killTree(parent *os.Process) {
	// Suspend the parent so that it starts no more children.
	if parent.Signal(syscall.SIGSTOP) != nil {
		return
	}
	waitForState(parent.Pid, "TZX")
	var children []int
	entries, _ := os.ReadDir("/proc")
	for _, entry := range entries {
		pid, _ := strconv.Atoi(entry.Name())
		if _, ppid := processStatus(pid); ppid == parent.Pid {
			children = append(children, pid)
		}
	}
	for _, pid := range children {
		_ = syscall.Kill(pid, syscall.SIGKILL)
	}
	for _, pid := range children {
		waitForState(pid, "ZX")
	}
	_ = parent.Kill()
}

// Suspend stops a process with SIGSTOP until resume is called or the test ends.
func Suspend(t testing.TB, pid int) (resume func()) {
	t.Helper()
	if err := syscall.Kill(pid, syscall.SIGSTOP); err != nil {
		t.Fatalf("suspend process %d: %v", pid, err)
	}
	waitForState(pid, "TZX")
	resume = sync.OnceFunc(func() { _ = syscall.Kill(pid, syscall.SIGCONT) })
	t.Cleanup(resume)
	return resume
}

// waitForState waits until the process's state is one of the letters in states, or until timeout
// elapses. See proc(5) for the letters.
func waitForState(pid int, states string) {
	for deadline := time.Now().Add(timeout); time.Now().Before(deadline); time.Sleep(time.Millisecond) {
		if state, _ := processStatus(pid); strings.Contains(states, state) {
			return
		}
	}
}

// processStatus returns the state letter and the parent of a process, as described in proc(5). The
// state is "X" if the process does not exist.
func processStatus(pid int) (state string, ppid int) {
	stat, _ := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/stat")
	fields := strings.Fields(string(stat[bytes.LastIndexByte(stat, ')')+1:]))
	if len(fields) < 2 {
		return "X", 0
	}
	ppid, _ = strconv.Atoi(fields[1])
	return fields[0], ppid
}

// removeSharedMemory removes what libfaketime and PostgreSQL leave behind when they are killed.
func removeSharedMemory(pid int, dataDir string) {
	_ = os.Remove("/dev/shm/faketime_shm_" + strconv.Itoa(pid))
	_ = os.Remove("/dev/shm/sem.faketime_sem_" + strconv.Itoa(pid))
	// Line 7 of postmaster.pid holds the key and the id of a System V segment.
	lockFile := filepath.Join(dataDir, "postmaster.pid")
	text, _ := os.ReadFile(lockFile)
	if lines := strings.Split(string(text), "\n"); len(lines) > 6 && lines[0] == strconv.Itoa(pid) {
		if segment := strings.Fields(lines[6]); len(segment) == 2 {
			_ = exec.Command("ipcrm", "-m", segment[1]).Run()
		}
		_ = os.Remove(lockFile)
	}
}
