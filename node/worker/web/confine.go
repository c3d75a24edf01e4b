package web

import (
	"errors"
	"fmt"
	"os"
	"runtime"
	"runtime/debug"
	"syscall"
	"time"

	"go.uber.org/zap"
	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/system/sched"
)

// confine gives up everything that the worker has inherited from the control process: its priority,
// its protection from the OOM killer and, as root, its user and its view of the filesystem.
func confine(uid, gid int, log *zap.Logger) error {
	if err := sched.Normal(); err != nil {
		log.Warn("cannot reset the scheduling priority of the web worker", zap.Error(err))
	}
	if err := os.WriteFile("/proc/self/oom_score_adj", []byte("500"), 0); err != nil {
		log.Warn("cannot make the web worker a preferred victim of the OOM killer", zap.Error(err))
	}
	_ = os.WriteFile("/proc/self/comm", []byte("clusterd"), 0) // otherwise ps shows "exe"
	runtime.GOMAXPROCS(max(1, min(runtime.GOMAXPROCS(0)/2, 4)))
	debug.SetMemoryLimit(256 << 20)
	_ = time.Local.String() // loads the time zone for the log while its file is still visible

	// A binary with cgo, such as one with the race detector, cannot make a call on all threads.
	if _, _, errno := syscall.AllThreadsSyscall(unix.SYS_PRCTL, unix.PR_SET_NO_NEW_PRIVS, 1, 0); errno != 0 &&
		!errors.Is(errno, syscall.ENOTSUP) {
		return fmt.Errorf("prevent the web worker from gaining privileges: %w", errno)
	}
	if os.Geteuid() != 0 {
		return nil
	}
	// The working directory has only the socket of the control process.
	if err := syscall.Chroot("."); err != nil {
		log.Warn("cannot hide the filesystem from the web worker", zap.Error(err))
	}
	if uid == 0 || gid == 0 {
		return errors.New("the web worker must not run as root")
	}
	if err := errors.Join(syscall.Setgroups(nil), syscall.Setgid(gid), syscall.Setuid(uid)); err != nil {
		return fmt.Errorf("change to user %d and group %d: %w", uid, gid, err)
	}
	return nil
}
