package resource

import (
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"syscall"
	"time"
)

// log returns the file to which the server writes its errors. Debian's logrotate rules cover the
// directory.
func (database) log(j job) string { return "/var/log/mysql/" + j.service + ".log" }

// note appends a warning to the server's log, where an administrator looks for the reason of a
// setting.
func (x database) note(j job, text string) error {
	// The directory belongs to the server's user, who must not make root write through a link or wait
	// on a FIFO.
	f, err := os.OpenFile(x.log(j), os.O_WRONLY|os.O_APPEND|syscall.O_NOFOLLOW|syscall.O_NONBLOCK, 0)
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
