package locks

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"
)

// logBuffer holds the most recent log lines for dlm_tool dump.
type logBuffer struct {
	mu    sync.Mutex
	lines []string
}

func (n *logBuffer) add(s string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.lines = append(n.lines, s); len(n.lines) > 2000 {
		n.lines = slices.Delete(n.lines, 0, 1000)
	}
}

func (n *logBuffer) text() string {
	n.mu.Lock()
	defer n.mu.Unlock()
	return strings.Join(n.lines, "")
}

// note logs a lockspace event and adds it to the notes.
func (d *driver) note(format string, a ...any) {
	s := fmt.Sprintf(format, a...)
	d.log.Info(s)
	d.notes.add(time.Now().UTC().Format("2006-01-02T15:04:05.000Z ") + s + "\n")
}
