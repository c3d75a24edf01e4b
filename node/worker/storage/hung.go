package storage

import (
	"fmt"
	"maps"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/internal/env"
)

// hungAfter is how long a volume's backend may complete none of its oldest commands before the volume is
// reported as hung. It exceeds the time in which a replicated volume replaces a primary whose disk hangs.
const hungAfter = 10 * time.Second

// hungDisks holds for how long each hung volume has been stalled.
type hungDisks struct {
	ages map[string]time.Duration // by uuid
	next env.Boot                 // when the commands are examined again
}

// findHung examines the commands once a second, and makes the loop check the volumes that are or
// were hung, or that have refused a write.
func (w *worker) findHung() {
	now := w.clock.Now()
	if now < w.hung.next {
		return
	}
	w.findRefusedWrites()
	ages := w.srv.Stalled()
	maps.DeleteFunc(ages, func(_ string, age time.Duration) bool { return age < hungAfter })
	for id := range ages {
		if w.hung.ages[id] == 0 {
			w.log.Error("a volume's disk is not responding", zap.String("volume", id), zap.Duration("oldest_command", ages[id]))
		}
		w.checkVolume(id)
	}
	for id := range w.hung.ages {
		w.checkVolume(id)
	}
	w.hung = hungDisks{ages, now.Add(time.Second)}
}

// report returns the error text for a hung volume, or "" if it is not hung.
func (h *hungDisks) report(id string) string {
	if h.ages[id] == 0 {
		return ""
	}
	return fmt.Sprintf("the oldest command has been waiting for the disk for %v", h.ages[id].Round(time.Second))
}
