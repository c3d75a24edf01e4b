package resource

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/files/durable"
)

// log returns the name of the server's error log.
func (database) log(j job) string { return "/var/log/mysql/" + j.service + ".log" }

// rotatedExtension ends the name of the file to which log is a link. Debian's logrotate rule for *.log fails without
// a server on the default socket, but it skips links. packaging/logrotate covers this extension.
const rotatedExtension = ".blockhouse.err"

// logFile returns the file that has the server's error log. Root must follow no other link in that directory.
func (x database) logFile(j job) string {
	if target, _ := os.Readlink(x.log(j)); target == j.service+rotatedExtension {
		return filepath.Join(filepath.Dir(x.log(j)), target)
	}
	return x.log(j)
}

// linkLog renames the error log, which prepare has created, and replaces it by a link.
func (l *launch) linkLog() error {
	log := l.kind.log(l.job)
	file := strings.TrimSuffix(log, ".log") + rotatedExtension
	if l.kind.logFile(l.job) == log {
		moved := file
		if sizeOf(file) > 0 { // Someone has removed the link.
			moved = log + ".old"
		}
		if err := cmp.Or(durable.Move(log, moved), os.Symlink(filepath.Base(file), log)); err != nil {
			return fmt.Errorf("prepare the server's log: %w", err)
		}
	}
	return os.Lchown(file, l.uid, l.gid)
}

// kernelLog returns the kernel's message buffer, or "".
func kernelLog() string {
	b := make([]byte, 1<<20)
	n, _ := unix.Klogctl(unix.SYSLOG_ACTION_READ_ALL, b) // This needs a privilege.
	return string(b[:max(0, n)])
}

// killReason returns who has sent SIGKILL to a process, according to the kernel's log.
func killReason(kernelLog string, pid int) string {
	if strings.Contains(kernelLog, fmt.Sprintf("Killed process %d (", pid)) {
		return "the kernel's OOM killer has killed it: lower innodb_buffer_pool_size or max_connections, or add memory"
	}
	return "it was killed with SIGKILL; if the kernel did that for lack of memory, dmesg has the details"
}

// note appends a warning to the server's log, where an administrator looks for the reason of a
// setting.
func (x database) note(j job, text string) error {
	// The directory belongs to the server's user, who must not make root write through a link or wait
	// on a FIFO.
	f, err := os.OpenFile(x.logFile(j), os.O_WRONLY|os.O_APPEND|syscall.O_NOFOLLOW|syscall.O_NONBLOCK, 0)
	if err != nil {
		return fmt.Errorf("write to the server's log: %w", err)
	}
	_, err = fmt.Fprintf(f, "%s [Warning] Blockhouse: %s\n", time.Now().Format(time.DateTime), text)
	return errors.Join(err, f.Close())
}

// sizeOf returns the size of a file, or 0 if the file is missing.
func sizeOf(file string) int64 {
	s, err := os.Stat(file)
	if err != nil {
		return 0
	}
	return s.Size()
}

// exitReason returns the error that made a server exit, from the part of its log that begins at
// offset from. It returns "" if the log has no such error.
func exitReason(file string, from int64) string {
	f, err := os.Open(file)
	if err != nil {
		return ""
	}
	defer f.Close()
	b, err := io.ReadAll(io.NewSectionReader(f, from, 1<<20))
	if err != nil {
		return ""
	}
	return exitReasonIn(string(b))
}

// exitReasonIn returns the decisive error in a server's output. For a failed start that is the
// first error, because the others follow from it. For a server that was running it is the last
// error.
func exitReasonIn(output string) (why string) {
	up, over := false, false
	for l := range strings.Lines(output) {
		l = strings.TrimSpace(l)
		_, text, found := strings.Cut(l, "[ERROR] ")
		switch {
		case strings.Contains(l, "starting as process"):
			up, over, why = false, false, ""
		case strings.Contains(l, "ready for connections"):
			up = true
		case found && strings.HasSuffix(text, "Aborting"):
			over = true
		case found && !over && (up || why == ""):
			why = text
		}
	}
	return why
}
