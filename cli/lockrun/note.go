package lockrun

import (
	"fmt"
	"os"
	"strings"
)

// maxNote is the maximum number of bytes of a command line that other users are shown.
const maxNote = 200

// envWithin holds the PID of the keeper under whose lock a command runs.
const envWithin = "BLOCKHOUSE_LOCK_WITHIN"

const within = " (within pid "

// note returns the description that others see for a command that holds or waits for a lock.
func note(command []string) string {
	s := strings.ToValidUTF8(strings.Join(strings.Fields(strings.Join(command, " ")), " "), "?")
	if len(s) > maxNote {
		s = strings.ToValidUTF8(s[:maxNote], "") + "…"
	}
	if pid := os.Getenv(envWithin); pid != "" {
		s += within + pid + ")"
	}
	return s
}

// Within parses the note of a nested "lock run". It returns the PID of the keeper that holds the
// enclosing lock until this command exits, or 0 if there is none.
func Within(note string) (pid int) {
	if i := strings.LastIndex(note, within); i >= 0 {
		_, _ = fmt.Sscanf(note[i+len(within):], "%d)", &pid)
	}
	return pid
}
