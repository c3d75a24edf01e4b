package core

// This file decides the size of the activity log and of its extents. The metadata file has space for a
// limited number of extents, so a log that covers more than MaxLogSize uses larger ones. The size of an
// extent changes only while the log is empty, and is stored with the log.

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

// scaleExtents chooses the size of the extents if the log is empty. Scaled extents leave the volume room
// to double, and few enough of them that random writes return to each one before it is evicted.
func (m *Member) scaleExtents() {
	a := &m.writes.log
	if len(a.extents) > 0 {
		return
	}
	a.shift = 0
	size, most := min(m.opts.LogSize, m.installedConfig.Size), int64(m.opts.ScaleAbove)*ExtentSize
	if m.format < FormatWithLargeLogs || size <= most {
		return
	}
	for size>>a.shift > most/2 {
		a.shift++
	}
}

// extentSize returns the number of bytes in one extent.
func (a *activityLog) extentSize() int64 { return ExtentSize << a.shift }

// span returns the first and the last extent of a range.
func (a *activityLog) span(off, end int64) (first, last uint32) {
	return uint32(off / ExtentSize >> a.shift), uint32((end - 1) / ExtentSize >> a.shift)
}
