package core

import (
	"maps"
	"slices"
)

// This file decides the size of the activity log and of its extents. The metadata file has space for a
// limited number of extents, so a log that covers more than MaxLogSize uses larger ones. The size of an
// extent is stored with the log.

// FormatWithLargeLogs is the first cluster format with extents above ExtentSize, and with records that are
// appended to the metadata file. Older versions would misread both.
const FormatWithLargeLogs = 4

// The sizes of the activity log that WithLogSize is meant for, in bytes of the volume. A log below
// MinLogSize would make writes wait for every eviction. MaxLogSize is the largest log with extents of
// ExtentSize that fits in the metadata file next to the pinned log of a resync, and is the limit before
// FormatWithLargeLogs.
const (
	MinLogSize     = 16 << 30
	DefaultLogSize = 128 << 30
	MaxLogSize     = 160 << 30
)

// WithLogSize returns o with the limits that keep the activity log of every replica within size
// bytes. If the volume is larger, the log normally covers three quarters of that size. The rest takes
// the new extents that arrive during an eviction.
func (o Options) WithLogSize(size int64) Options {
	n := int(size / ExtentSize)
	o.LogSize, o.Extents, o.MaxExtents = size, n*3/4, n*7/8
	return o
}

// logLimits holds the sizes that control the activity log, in extents that are not pinned.
type logLimits struct {
	target  int // above this size, the least recently used extents are evicted
	primary int // at this size, the primary delays writes to new extents
	any     int // at this size, a secondary delays them too
}

// logLimits returns the limits for the active cluster format. An older secondary has a smaller log,
// and relies on the primary to delay writes before that log is full.
func (m *Member) logLimits() logLimits {
	a, size := &m.writes.log, m.installedConfig.Size
	target, primary := m.opts.Extents, m.opts.MaxExtents
	unscaled := int64(m.opts.ScaleAbove) << a.shift // the largest log for the present extents, in units of ExtentSize
	switch {
	case m.format < FormatWithHoles:
		target, primary = min(target, 1024), min(primary, 8192)
	case m.format >= FormatWithLargeLogs && size <= min(m.opts.LogSize, unscaled*ExtentSize):
		target = 2*int(size/ExtentSize) + 2<<a.shift // the size of the volume is the only limit
		primary = target
	case m.opts.LogSize > unscaled*ExtentSize:
		target, primary = int(unscaled*3/4), int(unscaled*7/8)
	}
	target, primary = max(target>>a.shift, 1), max(primary>>a.shift, 1)
	return logLimits{target: target, primary: primary, any: 2*primary - target}
}

// wantedShift returns the scale that suits the log. Scaled extents leave the volume room to double, and
// are so few that random writes return to each one before it is evicted.
func (m *Member) wantedShift() (shift uint8) {
	size, most := min(m.opts.LogSize, m.installedConfig.Size), int64(m.opts.ScaleAbove)*ExtentSize
	if m.format < FormatWithLargeLogs || size <= most {
		return 0
	}
	for size>>shift > most/2 {
		shift++
	}
	return shift
}

// rescaleLog changes the size of the extents in a log that is in use, because the log of a busy volume is
// never empty. The new extents cover the old ones, and replace them in one update of the metadata. Until
// then, the old extents cover the writes that were already logged, and new writes wait.
func (m *Member) rescaleLog() {
	a, shift := &m.writes.log, m.wantedShift()
	if shift == a.shift || !m.mayRescale(shift) {
		return
	}
	old, oldSize := a.extents, a.extentSize()
	a.init(shift)
	a.adding, a.rescales = nil, a.rescales+1
	var waiting []*task
	for _, id := range slices.Sorted(maps.Keys(old)) {
		first, last := a.span(int64(id)*oldSize, int64(id+1)*oldSize)
		for n := first; n <= last; n++ {
			a.add(n, m.now)
		}
		for _, t := range old[id].wait {
			if t.pendingExtents--; t.pendingExtents == 0 && !t.canceled {
				waiting = append(waiting, t)
			}
		}
	}
	for _, w := range m.writes.ring.q[m.writes.ring.head:] {
		m.holdExtents(w.off, w.end, nil)
	}
	for _, t := range waiting {
		m.holdExtents(t.off, t.end, t)
		a.release(t.off, t.end) // its entry in the ring holds them
	}
	m.persistAdded()
	m.retryDelayedWrites()
	m.needControl = true // runs the delayed writes
}

// mayRescale reports whether only uncommitted writes use the log, and the new extents fit the metadata.
func (m *Member) mayRescale(shift uint8) bool {
	a := &m.writes.log
	if m.format < FormatWithLargeLogs || len(a.extents) == 0 || a.evicting || a.pins > 0 || m.health.failure != "" ||
		len(a.extents)<<a.shift>>shift > m.opts.ScaleAbove {
		return false
	}
	holds := 0
	for _, e := range a.extents {
		holds += int(e.busy)
	}
	for _, w := range m.writes.ring.q[m.writes.ring.head:] {
		first, last := a.span(w.off, w.end)
		holds -= int(last - first + 1)
	}
	return holds == 0
}

// extentSize returns the number of bytes in one extent.
func (a *activityLog) extentSize() int64 { return ExtentSize << a.shift }

// span returns the first and the last extent of a range.
func (a *activityLog) span(off, end int64) (first, last uint32) {
	return uint32(off / ExtentSize >> a.shift), uint32((end - 1) / ExtentSize >> a.shift)
}
