package core

import (
	"math/bits"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/env"
)

// Each addition to the activity log makes writes wait for a sync. While additions are frequent,
// the neighbors of each new extent are therefore added too. This keeps the log ahead of sequential
// writes, and fills it in a few hundred syncs when random writes begin.

const (
	// maxLogAhead is the largest number of extents that enter the log for one write.
	maxLogAhead = 64
	// missHalfLife is the time after which an addition counts half. Groups therefore stay small
	// below about twenty additions per second.
	missHalfLife = 100 * time.Millisecond
)

// missRate counts the recent additions to the log.
type missRate struct {
	count uint
	last  env.Boot // when count was last halved
}

// observe counts one addition, and returns the size of the aligned group of extents to add.
func (r *missRate) observe(now env.Boot) uint32 {
	halvings := now.Sub(r.last) / missHalfLife
	r.count = min(r.count>>halvings+1, maxLogAhead)
	r.last = r.last.Add(halvings * missHalfLife)
	return 1 << (bits.Len(r.count) - 1)
}

// logAhead adds the neighbors of the extents that are about to enter the log. It stops well below
// the size at which evictions begin, so that it never displaces an extent that is in use.
func (m *Member) logAhead() {
	a := &m.writes.log
	group := a.misses.observe(m.now)
	room := m.logLimits().target*3/4 - a.unpinned()
	for _, needed := range a.adding {
		first := needed &^ (group - 1)
		for id := first; id < first+group && room > 0 && int64(id)*a.extentSize() < m.installedConfig.Size; id++ {
			if a.add(id, m.now) {
				room--
			}
		}
	}
}
