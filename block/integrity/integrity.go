// Package integrity keeps a crc32c of every 4 KiB unit of a backing store in a separate file, and
// verifies all reads. A mismatch returns block.ErrChecksum instead of the data.
//
// Data and checksums are stored separately and a power loss may preserve only one of them, so a
// checksum alone cannot distinguish corruption from an interrupted write. The package therefore
// keeps a write-intent bit for each 4 MiB region. The bit is made durable before the first write to
// the region, and is cleared a few seconds after the last write, once data and checksums have been
// flushed.
//
// After a crash, the regions whose bit is set are "in doubt". A mismatch there is attributed to an
// unflushed write, whose data a store without checksums would also have returned. The data is
// accepted, its checksum is recomputed, and the unit is listed as unverified (unverified.go). A caller
// that has the data elsewhere can request an error instead (block.Vouched), or offer the version of a
// replica that is out of sync (outdated.go). In all other regions, a mismatch is damage. A power loss
// therefore never makes good data unreadable, and never hides damage.
//
// A unit that is known to be damaged is never accepted in this way (damaged.go), and a failed write
// makes only its own units uncertain (failed.go). See docs/formats/integrity.md.
//
// Lock order: units → judging → io → st. The sector locks of the checksum file are
// leaves.
package integrity

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/google/uuid"
	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/internal/volume/budget"
)

// Options configures Open.
type Options struct {
	UUID   uuid.UUID // of the volume; stored in the checksum file
	Logger *zap.Logger
	// Tick is how often the intent bits of idle regions are cleared. 0 means 5 s, and a negative
	// value means never, for tests.
	Tick time.Duration
	// OnBad, if not nil, is called with the offset of each unit when it is first found to be
	// damaged. It must not block.
	OnBad func(off int64)
	// Budget paces scrubs. nil means that only their rate limits them.
	Budget *budget.Budget
	// Holds means that space added by a resize may already contain data. That space is in doubt
	// until it has been read once, as with the adopt argument of Format. Otherwise it must read as
	// zeroes.
	Holds bool
	// Elsewhere reports whether another good replica of the volume currently exists. While one
	// does, mismatches in regions in doubt are left for the comparison of the replicas to resolve.
	// nil means that there never is one.
	Elsewhere func() bool
	// Awaited reports whether a replica that is out of sync may yet supply blocks for Offer. For a
	// limited time, only the caller's reads then accept mismatches in regions in doubt. nil = never.
	Awaited func() bool
	// UnverifiedPath is the file that lists the units that were accepted without verification. If it
	// is empty, the list ends with Close, and Offer keeps nothing.
	UnverifiedPath string
	// OnUnverified, if not nil, is called when that list has grown. It must not block.
	OnUnverified func()
}

// piece and zeroPiece are the number of bytes that are locked and processed at a time.
const (
	piece     = 1 << 20
	zeroPiece = 64 << 20
)

// Device is a store with checksums. It implements block.Device.
type Device struct {
	data, side block.Device
	starter    block.ReadStarter // data, if it implements ReadStarter
	cached     pageCached        // side, if it implements pageCached
	started    requestQueue      // started but not yet pushed
	done       requestQueue      // completed by the store, with checksum handling pending
	o          Options
	g          atomic.Pointer[geometry] // changed with life held, like info
	info       atomic.Pointer[block.Info]

	units unitLocks
	secs  [64]sync.Mutex // striped by sector of entries; guards read-modify-write

	judging sync.Mutex // held while a mismatch is handled
	io      sync.Mutex // held while intents or the list of damaged units are written
	st      struct {
		sync.Mutex
		bits    []*intents
		hot     map[int64]*activeRegion
		pending map[int64]bool   // active regions whose bit is not yet durable
		doubt   map[int64]uint64 // regions in doubt, with the value of doubts at that time
		doubts  uint64
		gen     uint64 // incremented by each flush
		flushed uint64 // writes up to this generation are durable, with their entries
		tick    uint64
		stream  sequentialRun
		flushes uint64         // number of flushes, to detect whether the caller flushes
		bad     map[int64]bool // offsets of damaged units, for Stats
		damaged damagedList
		unsaved bool                         // damaged differs from the list in the file
		failed  map[int64]map[int64]*outcome // by region and unit: what failed writes may have left
		refused map[int64]map[int64]bool     // by region in doubt: units that a block.Vouched read has refused
	}
	failed  atomic.Pointer[error]
	damaged bool           // some intents could not be read at open
	doubts  []block.Extent // ranges in doubt at open
	vague   bool           // too much is in doubt to fetch from another replica
	preset  bool           // some bits were set when their sector was created, and not by writes

	unverified unverifiedList
	// wantExact is the value of SetExact, and exact is the durable flag. syncsEntries is set from before
	// that flag is set until after it is cleared.
	wantExact, exact, syncsEntries atomic.Bool
	exactChanged                   chan struct{} // wakes watchExact

	verified, mismatches, adopted atomic.Uint64

	scrub scrubber

	life     sync.RWMutex
	closed   bool // guarded by life
	stop     context.CancelFunc
	repaired chan struct{} // wakes watchMerged
	wg       sync.WaitGroup
}

// Format creates an empty checksum file on side, which must read as zeroes and have SideSize bytes.
// Set adopt if the store already contains data. Every region is then in doubt until it has been
// read once.
func Format(ctx context.Context, side block.Device, size int64, id uuid.UUID, adopt bool) error {
	g := geometryOf(size)
	if got := side.Info().Size; got != g.total {
		return fmt.Errorf("format checksums: the checksum file has %d bytes, expected %d", got, g.total)
	}
	for n := range g.sectors {
		s := newIntents(n)
		for k := int64(0); adopt && k < perSector && n*perSector+k < g.regions; k++ {
			s.set(k, true)
		}
		s.seal()
		if err := side.WriteAt(ctx, s[:], intentsAt+n*sector, 0); err != nil {
			return fmt.Errorf("format checksums: %w", err)
		}
	}
	if err := side.Flush(ctx); err != nil {
		return fmt.Errorf("format checksums: %w", err)
	}
	// Write the header last, because it marks the file as valid.
	h := header(&g, id)
	if err := errors.Join(side.WriteAt(ctx, h, 0, block.FUA), side.WriteAt(ctx, h, sector, block.FUA)); err != nil {
		return fmt.Errorf("format checksums: %w", err)
	}
	return nil
}

// Open returns a Device that protects data with the checksums stored on side. Close closes both
// devices. If Open fails, the caller must close them.
func Open(ctx context.Context, data, side block.Device, o Options) (*Device, error) {
	if o.Logger == nil {
		o.Logger = zap.NewNop()
	}
	if o.Tick == 0 {
		o.Tick = 5 * time.Second
	}
	if o.OnUnverified == nil {
		o.OnUnverified = func() {}
	}
	d := &Device{data: data, side: side, o: o, repaired: make(chan struct{}, 1), exactChanged: make(chan struct{}, 1)}
	d.st.refused, d.unverified.path = map[int64]map[int64]bool{}, o.UnverifiedPath
	if err := d.unverified.load(); err != nil { // the volume's data does not depend on the list
		o.Logger.Error("cannot read the list of unverified blocks", zap.Error(err))
	}
	d.starter, _ = data.(block.ReadStarter)
	d.cached, _ = side.(pageCached)
	g, info := geometryOf(data.Info().Size), data.Info()
	d.g.Store(&g)
	d.info.Store(&info)
	d.st.hot, d.st.pending, d.st.doubt, d.st.bad = map[int64]*activeRegion{}, map[int64]bool{}, map[int64]uint64{},
		map[int64]bool{}
	d.st.gen, d.st.doubts, d.st.failed = 1, 1, map[int64]map[int64]*outcome{}
	if err := d.load(ctx); err != nil {
		return nil, fmt.Errorf("open checksums: %w", err)
	}
	run, stop := context.WithCancel(context.Background())
	d.stop = stop
	if o.Tick > 0 {
		d.wg.Go(func() { d.runMaintenance(run) })
		d.wg.Go(func() { d.watchDoubts(run) })
		d.wg.Go(func() { d.watchMerged(run) })
		d.wg.Go(func() { d.watchExact(run) })
	}
	return d, nil
}

func (d *Device) load(ctx context.Context) error {
	b := make([]byte, intentsAt)
	if err := d.side.ReadAt(ctx, b, 0); err != nil {
		return err
	}
	size := d.g.Load().size
	g, err := parseHeader(b[:sector], size, d.o.UUID)
	if err != nil {
		var second error
		if g, second = parseHeader(b[sector:], size, d.o.UUID); second != nil {
			return err
		}
	}
	if got := d.side.Info().Size; got < g.total { // a failed resize may leave it longer
		return fmt.Errorf("the checksum file has %d bytes, expected at least %d", got, g.total)
	}
	d.g.Store(&g)
	d.loadDamaged(b[damagedAt:])
	for n := range g.sectors {
		s := &intents{}
		err := d.side.ReadAt(ctx, s[:], g.intentAt(n))
		if err == nil && !s.valid(n) {
			err = fmt.Errorf("%w: write-intent bitmap", block.ErrChecksum)
		}
		if err != nil {
			// It is unknown which regions were being written, so assume that all were.
			d.damaged = true
			d.o.Logger.Error("write-intent bitmap is damaged; treating the regions that it covers as unverified",
				zap.Int64("sector", n), zap.Error(err))
			s = newIntents(n)
			for k := range int64(perSector) {
				s.set(k, true)
			}
			s.seal()
			if err := d.side.WriteAt(ctx, s[:], g.intentAt(n), block.FUA); err != nil {
				return err
			}
		}
		for k := int64(0); k < perSector && n*perSector+k < g.regions; k++ {
			if s.get(k) {
				d.st.doubt[n*perSector+k] = 0
				d.preset = d.preset || s.isNew()
			}
		}
		d.st.bits = append(d.st.bits, s)
	}
	for _, flag := range []*atomic.Bool{&d.wantExact, &d.exact, &d.syncsEntries} {
		flag.Store(d.st.bits[0].exact())
	}
	if g.size < size {
		if err := d.grow(ctx, size, func() error { return nil }); err != nil {
			return err
		}
	}
	if err := d.trim(); err != nil {
		return err
	}
	if n := len(d.st.doubt); n > 0 {
		d.o.Logger.Warn("backing store was not closed cleanly; regions that were being written must be verified",
			zap.Int("regions", n))
	}
	if d.vague = len(d.st.doubt) > maxCrashDoubts || d.preset && len(d.st.doubt) > maxPresetDoubts; !d.vague {
		for r := range d.st.doubt {
			d.doubts = append(d.doubts, block.Extent{Off: r * region, Len: min(region, size-r*region), Mapped: true})
		}
		slices.SortFunc(d.doubts, func(a, b block.Extent) int { return cmp.Compare(a.Off, b.Off) })
	}
	return nil
}

// Inner returns the underlying store (block.Wrapper).
func (d *Device) Inner() block.Device { return d.data }

// Info describes the store.
func (d *Device) Info() block.Info { return *d.info.Load() }

// Failed returns the error if the store has failed permanently (block.Failer).
func (d *Device) Failed() error {
	if e := d.failed.Load(); e != nil {
		return *e
	}
	if err := block.Failed(d.data); err != nil {
		return err
	}
	return block.Failed(d.side)
}

// fail marks the device as failed because the checksums can no longer be made durable.
func (d *Device) fail(err error) error {
	if !errors.Is(err, block.ErrFlushFailed) {
		err = fmt.Errorf("%w: %w", block.ErrFlushFailed, err)
	}
	err = fmt.Errorf("checksums: %w", err)
	if d.failed.CompareAndSwap(nil, &err) {
		d.o.Logger.Error("cannot flush the checksums; the backing store accepts no more writes", zap.Error(err))
	}
	return *d.failed.Load()
}

// enter starts a call. If it returns nil, the caller must call d.life.RUnlock.
func (d *Device) enter(ctx context.Context, off, n int64, write bool) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	d.life.RLock()
	err := d.checkAllowed(off, n, write)
	if err != nil {
		d.life.RUnlock()
	}
	return err
}

// checkAllowed returns an error if a call must be rejected. The caller holds d.life.
func (d *Device) checkAllowed(off, n int64, write bool) error {
	info := d.info.Load()
	err := info.Check(off, n)
	switch {
	case d.closed:
		return block.ErrClosed
	case err != nil || !write:
		return err
	case info.Caps.ReadOnly:
		return block.ErrReadOnly
	}
	if e := d.failed.Load(); e != nil {
		return *e
	}
	return nil
}

// span returns the k units from unit u that overlap a range, and their byte range [from, to).
func (d *Device) span(off, n int64) (u, k, from, to int64) {
	u = off / unit
	k = (off+n+unit-1)/unit - u
	return u, k, u * unit, min((u+k)*unit, d.g.Load().size)
}

// entries calls f with the entries of the units [u, u+n). If store is set, it writes them back, but
// only if f reports a change, so that holes in the checksum file stay holes.
func (d *Device) entries(ctx context.Context, u, n int64, store bool, f func(e []byte) (changed bool)) error {
	s0, s1 := u/perEntries, (u+n-1)/perEntries
	buf := block.Get(int(s1-s0+1) * sector)
	defer buf.Free()
	if store {
		// A call covers at most zeroPiece of data, which is 128 sectors. If there are more sectors
		// than locks, all locks are taken.
		for _, k := range sectorLocks(s0, s1, int64(len(d.secs))) {
			d.secs[k].Lock()
			defer d.secs[k].Unlock()
		}
	}
	g := d.g.Load()
	if err := g.eachEntryRun(buf.B, s0*perEntries, func(p []byte, off int64) error {
		return d.side.ReadAt(ctx, p, off)
	}); err != nil {
		return fmt.Errorf("read checksums: %w", err)
	}
	if f(buf.B[(u-s0*perEntries)*4:][:n*4]) && store {
		if err := g.eachEntryRun(buf.B, s0*perEntries, func(p []byte, off int64) error {
			return d.side.WriteAt(ctx, p, off, 0)
		}); err != nil {
			return fmt.Errorf("write checksums: %w", err)
		}
	}
	return nil
}

func sectorLocks(s0, s1, m int64) []int64 {
	var out []int64
	for s := s0; s <= s1 && s-s0 < m; s++ {
		out = append(out, s%m)
	}
	slices.Sort(out)
	return out
}

// put writes the sums of the whole units in p, which begins at unit u.
func (d *Device) put(u int64, p []byte) error {
	n := (int64(len(p)) + unit - 1) / unit
	if err := d.putCached(u, n, p); !errors.Is(err, errors.ErrUnsupported) {
		return err
	}
	return d.entries(background, u, n, true, func(e []byte) (changed bool) {
		for k := range n {
			v := sum(p[k*unit : min((k+1)*unit, int64(len(p)))])
			changed = changed || v != binary.LittleEndian.Uint32(e[4*k:])
			binary.LittleEndian.PutUint32(e[4*k:], v)
		}
		return changed
	})
}

// background is the context for steps that must not be left half done when the caller cancels.
var background = context.Background()

// ReadAt fills p with the data at off and verifies its checksums.
func (d *Device) ReadAt(ctx context.Context, p []byte, off int64) error {
	if err := d.enter(ctx, off, int64(len(p)), false); err != nil {
		return err
	}
	defer d.life.RUnlock()
	return d.readAll(ctx, p, off)
}

func (d *Device) readAll(ctx context.Context, p []byte, off int64) error {
	for len(p) > 0 {
		n := min(int64(len(p)), piece-off%piece)
		if err := d.read(ctx, p[:n], off); err != nil {
			return err
		}
		p, off = p[n:], off+n
	}
	return nil
}

func (d *Device) read(ctx context.Context, p []byte, off int64) error {
	u, n, from, to := d.span(off, int64(len(p)))
	unlock := d.lock(u, n, false)
	defer unlock()
	if from == off && to == off+int64(len(p)) {
		if err := d.data.ReadAt(ctx, p, off); err != nil {
			return err
		}
		_, err := d.check(ctx, u, p)
		return err
	}
	buf := block.Get(int(to - from))
	defer buf.Free()
	if err := d.data.ReadAt(ctx, buf.B, from); err != nil {
		return err
	}
	if _, err := d.check(ctx, u, buf.B); err != nil {
		return err
	}
	copy(p, buf.B[off-from:])
	return nil
}

// WriteAt writes p and its checksums.
func (d *Device) WriteAt(ctx context.Context, p []byte, off int64, fl block.Flags) error {
	if err := d.enter(ctx, off, int64(len(p)), true); err != nil {
		return err
	}
	defer d.life.RUnlock()
	return d.writeAll(ctx, p, off, fl)
}

func (d *Device) writeAll(ctx context.Context, p []byte, off int64, fl block.Flags) error {
	for len(p) > 0 {
		n := min(int64(len(p)), piece-off%piece)
		if err := d.write(ctx, p[:n], off, fl); err != nil {
			return err
		}
		p, off = p[n:], off+n
	}
	return d.syncEntries(fl)
}

func (d *Device) write(ctx context.Context, p []byte, off int64, fl block.Flags) error {
	u, n, from, to := d.span(off, int64(len(p)))
	unlock := d.lock(u, n, true)
	defer unlock()
	whole := p
	if from != off || to != off+int64(len(p)) {
		// The write covers only part of a unit. Verify the rest first, or any damage there would
		// get a valid checksum.
		buf := block.Get(int(to - from))
		defer buf.Free()
		if err := d.readEdgeUnits(ctx, buf.B, u, from, off, int64(len(p))); err != nil {
			return err
		}
		copy(buf.B[off-from:], p)
		whole = buf.B
		if !d.data.Info().Caps.UnmapZeroes {
			p, off = whole, from // the rest of the unit may have been deallocated
		}
	}
	if err := d.begin(off, int64(len(p))); err != nil {
		return err
	}
	return d.finishWrite(d.data.WriteAt(background, p, off, fl), u, whole, off, int64(len(p)))
}

// finishWrite finishes a write of [off, off+n) for which the store returned err. whole is the new
// contents of the affected units, starting at unit u.
func (d *Device) finishWrite(err error, u int64, whole []byte, off, n int64) error {
	defer d.end(off, n)
	if err == nil {
		err = d.put(u, whole)
	}
	if err != nil {
		d.writeFailed(off, n, func(k int64) uint32 { return sum(unitOf(whole, k-u)) })
		return err
	}
	return d.recordRewritten(u, (int64(len(whole))+unit-1)/unit)
}

// readEdgeUnits reads and verifies the first and last unit of b, which starts at offset from,
// unless [off, off+n) covers them completely.
func (d *Device) readEdgeUnits(ctx context.Context, b []byte, u, from, off, n int64) error {
	one := func(at int64) error { return d.readRest(ctx, unitOf(b, at/unit), u+at/unit) }
	last := (int64(len(b)) - 1) / unit * unit
	if off != from {
		if err := one(0); err != nil {
			return err
		}
	}
	if off+n != from+int64(len(b)) && (last > 0 || off == from) {
		return one(last)
	}
	return nil
}

// readRest reads and verifies unit u, of which a write changes only a part.
func (d *Device) readRest(ctx context.Context, p []byte, u int64) error {
	err := d.data.ReadAt(ctx, p, u*unit)
	if err == nil {
		_, err = d.check(ctx, u, p)
	}
	if err != nil && ctx.Err() == nil {
		return fmt.Errorf("%w: %w", block.ErrPartialWrite, err)
	}
	return err
}

// Unmap deallocates the range. If the store does not guarantee zeroes afterwards, only whole units
// are deallocated.
func (d *Device) Unmap(ctx context.Context, off, n int64) error {
	if d.data.Info().Caps.UnmapZeroes {
		return d.zero(ctx, off, n, 0, func(off, n int64) error { return d.data.Unmap(background, off, n) })
	}
	if err := d.enter(ctx, off, n, true); err != nil {
		return err
	}
	defer d.life.RUnlock()

	end := off + n
	if end != d.g.Load().size {
		end = end / unit * unit
	}
	for off = (off + unit - 1) / unit * unit; off < end; {
		k := min(end-off, zeroPiece-off%zeroPiece)
		if err := d.giveBack(off, k); err != nil {
			return err
		}
		off += k
	}
	return nil
}

// giveBack deallocates whole units on a store that may return arbitrary data for them afterwards.
func (d *Device) giveBack(off, n int64) error {
	u, k, _, _ := d.span(off, n)
	unlock := d.lock(u, k, true)
	defer unlock()
	if err := d.begin(off, n); err != nil {
		return err
	}
	defer d.end(off, n)

	err := d.data.Unmap(background, off, n)
	if err == nil {
		err = d.entries(background, u, k, true, func(e []byte) bool {
			for ; len(e) > 0; e = e[4:] {
				binary.LittleEndian.PutUint32(e, givenBack)
			}
			return true
		})
	}
	if err != nil {
		d.writeFailed(off, n, nil)
		return err
	}
	return d.recordRewritten(u, k)
}

// WriteZeroes makes the range read as zeroes.
func (d *Device) WriteZeroes(ctx context.Context, off, n int64, fl block.Flags) error {
	return d.zero(ctx, off, n, fl, func(off, n int64) error { return d.data.WriteZeroes(background, off, n, fl) })
}

func (d *Device) zero(ctx context.Context, off, n int64, fl block.Flags, do func(off, n int64) error) error {
	if err := d.enter(ctx, off, n, true); err != nil {
		return err
	}
	defer d.life.RUnlock()
	for n > 0 {
		k := min(n, zeroPiece-off%zeroPiece)
		if err := d.zeroOne(ctx, off, k, fl, do); err != nil {
			return err
		}
		off, n = off+k, n-k
	}
	return d.syncEntries(fl)
}

func (d *Device) zeroOne(ctx context.Context, off, n int64, fl block.Flags, do func(off, n int64) error) error {
	u, k, from, to := d.span(off, n)
	unlock := d.lock(u, k, true)
	defer unlock()
	// part is a partially zeroed unit with its resulting contents.
	type part struct {
		u int64
		p []byte
	}
	var parts []part
	add := func(at int64) error {
		q := make([]byte, min(unit, d.g.Load().size-at))
		if err := d.readRest(ctx, q, at/unit); err != nil {
			return err
		}
		clear(q[max(off-at, 0):min(off+n-at, int64(len(q)))])
		parts = append(parts, part{at / unit, q})
		return nil
	}
	last := (to - 1) / unit * unit
	if from != off {
		if err := add(from); err != nil {
			return err
		}
	}
	if to != off+n && (last != from || from == off) {
		if err := add(last); err != nil {
			return err
		}
	}
	if err := d.begin(off, n); err != nil {
		return err
	}
	defer d.end(off, n)
	err := do(off, n)
	for k := 0; err == nil && k < len(parts) && !d.data.Info().Caps.UnmapZeroes; k++ {
		// the rest may have been deallocated
		err = d.data.WriteAt(background, parts[k].p, parts[k].u*unit, fl&block.FUA)
	}
	if err == nil {
		err = d.entries(background, u, k, true, func(e []byte) bool {
			old := slices.ContainsFunc(e, func(b byte) bool { return b != 0 })
			clear(e)
			for _, x := range parts {
				binary.LittleEndian.PutUint32(e[4*(x.u-u):], sum(x.p))
			}
			return old || len(parts) > 0
		})
	}
	if err != nil {
		zeroes := func(int64) uint32 { return 0 }
		if !d.data.Info().Caps.UnmapZeroes {
			zeroes = nil
		}
		d.writeFailed(off, n, zeroes)
		return err
	}
	return d.recordRewritten(u, k)
}

// Flush makes data and checksums durable.
func (d *Device) Flush(ctx context.Context) error {
	if err := d.enter(ctx, 0, 0, true); err != nil {
		if errors.Is(err, block.ErrReadOnly) {
			return nil
		}
		return err
	}
	defer d.life.RUnlock()
	return d.flush()
}

func (d *Device) flush() error {
	d.st.Lock()
	gen := d.st.gen
	d.st.gen++
	d.st.flushes++
	d.st.Unlock()
	if err := d.data.Flush(background); err != nil {
		return err
	}
	if err := d.side.Flush(background); err != nil {
		return d.fail(err)
	}
	d.st.Lock()
	d.st.flushed = max(d.st.flushed, gen)
	d.st.Unlock()
	return nil
}

// Stats holds the verification statistics of a device.
type Stats struct {
	Verified   uint64  `json:"verified"`          // units verified since Open
	Mismatches uint64  `json:"mismatches"`        // comparisons that failed
	Adopted    uint64  `json:"adopted"`           // units in doubt whose data was accepted
	Doubt      int     `json:"doubt"`             // regions in doubt
	Bad        []int64 `json:"bad,omitempty"`     // offsets of damaged units, at most 16
	BadUnits   int     `json:"bad_units"`         // number of known damaged units, at most 1024
	Damaged    bool    `json:"damaged,omitempty"` // the intents themselves were damaged
	Scrub      Scrub   `json:"scrub"`

	Unverified Unverified `json:"unverified,omitzero"`
}

// Stats returns the current statistics.
func (d *Device) Stats() Stats {
	s := Stats{Verified: d.verified.Load(), Mismatches: d.mismatches.Load(), Adopted: d.adopted.Load(),
		Damaged: d.damaged, Scrub: d.scrub.get(), Unverified: d.unverified.summarize()}
	d.st.Lock()
	defer d.st.Unlock()
	s.Doubt, s.BadUnits = len(d.st.doubt), len(d.st.bad)
	for r := range d.st.failed {
		if _, counted := d.st.doubt[r]; !counted {
			s.Doubt++
		}
	}
	for off := range d.st.bad {
		s.Bad = append(s.Bad, off)
	}
	slices.Sort(s.Bad)
	if len(s.Bad) > 16 {
		s.Bad = s.Bad[:16]
	}
	return s
}

// Close waits for all calls in flight, makes everything durable, and clears the intent bits, so
// that nothing is in doubt at the next Open.
func (d *Device) Close() error {
	d.stop()
	d.scrub.end()
	d.wg.Wait()
	// Resolve failed writes, or their regions would be in doubt at the next Open. A bad sector
	// takes two scans.
	for range 2 {
		d.settleFailed(block.Vouched(background))
	}
	d.saveDamagedOrWarn()
	d.life.Lock()
	defer d.life.Unlock()
	if d.closed {
		return fmt.Errorf("close checksums: %w", block.ErrClosed)
	}
	d.closed = true
	var err error
	if !d.info.Load().Caps.ReadOnly {
		if err = d.Failed(); err == nil {
			err = d.flush()
		}
		if err == nil {
			err = d.clearIdleIntents(func(*activeRegion) bool { return true }, block.FUA)
		}
	}
	e := errors.Join(d.data.Close(), d.side.Close())
	if err == nil {
		err = e
	}
	return err
}
