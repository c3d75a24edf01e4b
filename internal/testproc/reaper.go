package testproc

import (
	"crypto/rand"
	"fmt"
	"os"
	"os/exec"
	"sync"
	"syscall"
)

// reaperScript is the reaper, a shell that runs in its own session, once per test binary. It reads
// "+ GROUP" and "- GROUP" lines. Its input ends when the test binary exits for any reason, and it
// then kills the process groups that are still on its list. It also kills every process that has its
// argument in the environment, because a daemon's workers leave the group before a test can list them.
//
// The test binary does not wait for the reaper. The reaper outlives the binary by design, holds
// none of its descriptors, and has nothing to do if all children were closed.
const reaperScript = `trap '' INT TERM HUP QUIT
set --
while read -r op group; do
	case $op in
	+) set -- "$@" "$group" ;;
	-) keep=
		for g in "$@"; do [ "$g" = "$group" ] || keep="$keep $g"; done
		set -- $keep ;;
	esac
done
for g in "$@"; do kill -s KILL -- "-$g"; done
for f in $(grep -lzxF "$0" /proc/[0-9]*/environ); do f=${f%/*}; kill -s KILL "${f#/proc/}"; done
`

// ownerMark is in the environment of every child of this test binary, and of no other process.
var ownerMark = "BLOCKHOUSE_TEST_OWNER=" + rand.Text()

var reaper struct {
	mu   sync.Mutex
	pipe *os.File
	pid  int
}

func reaperStart() error {
	reaper.mu.Lock()
	defer reaper.mu.Unlock()
	if reaper.pipe != nil {
		return nil
	}
	r, w, err := os.Pipe()
	if err != nil {
		return fmt.Errorf("start reaper: %w", err)
	}
	defer r.Close()
	cmd := exec.Command("/bin/sh", "-c", reaperScript, ownerMark)
	cmd.Env = []string{"PATH=/usr/bin:/bin:" + os.Getenv("PATH")} // without the mark of an outer test binary
	cmd.Stdin = r
	cmd.Dir = "/"
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if err := cmd.Start(); err != nil {
		w.Close()
		return fmt.Errorf("start reaper: %w", err)
	}
	reaper.pid = cmd.Process.Pid
	_ = cmd.Process.Release()
	reaper.pipe = w
	return nil
}

func reaperAdd(pgid int) error {
	reaper.mu.Lock()
	defer reaper.mu.Unlock()
	if _, err := fmt.Fprintf(reaper.pipe, "+ %d\n", pgid); err != nil {
		return fmt.Errorf("register process group %d with the reaper: %w", pgid, err)
	}
	return nil
}

func reaperDel(pgid int) {
	reaper.mu.Lock()
	defer reaper.mu.Unlock()
	// Ignore the error, because a reaper that has exited has no list to update.
	_, _ = fmt.Fprintf(reaper.pipe, "- %d\n", pgid)
}
