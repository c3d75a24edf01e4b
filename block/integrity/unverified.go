package integrity

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/block/file"
)

// The file of unverified units lists the units that were accepted after a crash although they did
// not match their entries (SAFETY §1.52). It is a sequence of records, little endian:
//
//	"BHUV" | u32 flags | u64 unit | u32 expected | u32 accepted | u32 length | data | crc of the bytes before
const (
	unverifiedHeader = 28
	flagUncompared   = 1
	// maxUnverified limits the memory for the list. It corresponds to 4 GiB of data.
	maxUnverified = 1 << 20
	// maxOffsets limits the offsets in Unverified.
	maxOffsets = 8
)

var magicUnverified = []byte("BHUV")

// Unverified summarizes the units that were accepted without verification since the last call of
// ClearUnverified. It outlasts restarts.
type Unverified struct {
	// Blocks is the number of those units.
	Blocks int `json:"blocks,omitempty"`
	// Kept is the number of units for which the version that matched the checksum is kept too.
	Kept int `json:"kept,omitempty"`
	// Offsets lists some of the units, in bytes. If Kept is not 0, they all have a kept version.
	Offsets []int64 `json:"offsets,omitempty"`
	// Uncompared is set if so much was in doubt that units were accepted without a comparison with
	// the other replicas.
	Uncompared bool `json:"uncompared,omitempty"`
}

// acceptedUnit describes a unit whose entry was replaced.
type acceptedUnit struct {
	unit               int64
	expected, accepted uint32 // the entry before and afterward
	flags              uint32
	// keptLen is the length of the version that matches expected, or 0. That version is at keptAt in
	// the file.
	keptLen uint32
	keptAt  int64
}

func (a acceptedUnit) appendTo(b, kept []byte) []byte {
	le, start := binary.LittleEndian, len(b)
	b = le.AppendUint64(le.AppendUint32(append(b, magicUnverified...), a.flags), uint64(a.unit))
	b = le.AppendUint32(le.AppendUint32(le.AppendUint32(b, a.expected), a.accepted), uint32(len(kept)))
	b = append(b, kept...)
	return le.AppendUint32(b, crc32.Checksum(b[start:], castagnoli))
}

// decodeAccepted decodes the record at the start of b, and returns its length, or 0 if it is damaged.
func decodeAccepted(b []byte) (a acceptedUnit, n int) {
	le := binary.LittleEndian
	if len(b) < unverifiedHeader || !bytes.HasPrefix(b, magicUnverified) || le.Uint32(b[24:]) > unit {
		return a, 0
	}
	n = unverifiedHeader + int(le.Uint32(b[24:]))
	if len(b) < n+4 || le.Uint32(b[n:]) != crc32.Checksum(b[:n], castagnoli) {
		return a, 0
	}
	return acceptedUnit{flags: le.Uint32(b[4:]), unit: int64(le.Uint64(b[8:])), expected: le.Uint32(b[16:]),
		accepted: le.Uint32(b[20:]), keptLen: le.Uint32(b[24:])}, n + 4
}

// unverifiedList is the list of accepted units. Its methods that write the file need Device.judging.
type unverifiedList struct {
	path    string // "" = the list is only in memory, and keeps no data
	unsaved []byte // records that could not be written yet; guarded by Device.judging

	mu      sync.Mutex
	units   map[int64]acceptedUnit
	summary Unverified
}

func (l *unverifiedList) load() error {
	l.units = map[int64]acceptedUnit{}
	b, err := os.ReadFile(l.path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	for at := 0; at < len(b); {
		a, n := decodeAccepted(b[at:])
		if n > 0 {
			a.keptAt = int64(at + unverifiedHeader)
			l.insert(a)
		}
		at += max(n, 1) // intact records may follow a torn one
	}
	return err
}

// HasKeptVersions reports whether a kept version can be read from the file at path, which is the
// Options.UnverifiedPath of a closed device.
func HasKeptVersions(path string) bool {
	l := unverifiedList{path: path}
	_ = l.load() // the records before an error count
	return l.summarize().Kept > 0
}

// insert adds a unit to the list in memory, and reports whether it has done so. It never replaces a
// kept version.
func (l *unverifiedList) insert(a acceptedUnit) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	old, known := l.units[a.unit]
	if old.keptLen > 0 || !known && len(l.units) >= maxUnverified {
		return false
	}
	l.units[a.unit] = a
	s := &l.summary
	s.Blocks, s.Uncompared = len(l.units), s.Uncompared || a.flags&flagUncompared != 0
	if a.keptLen > 0 {
		if s.Kept++; s.Kept == 1 {
			s.Offsets = nil
		}
	}
	if (a.keptLen > 0 || !known && s.Kept == 0) && len(s.Offsets) < maxOffsets {
		s.Offsets = append(slices.Clip(s.Offsets), a.unit*unit)
	}
	return true
}

func (l *unverifiedList) get(u int64) (acceptedUnit, bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	a, ok := l.units[u]
	return a, ok
}

func (l *unverifiedList) summarize() Unverified {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.summary
}

// save durably appends the unsaved records and then more, and returns the length of the file.
func (l *unverifiedList) save(more []byte) (int64, error) {
	if l.path == "" || len(l.unsaved)+len(more) == 0 {
		l.unsaved = nil
		return 0, nil
	}
	f, err := os.OpenFile(l.path, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return 0, err
	}
	_, err = f.Write(slices.Concat(l.unsaved, more))
	info, statErr := f.Stat()
	if err := errors.Join(err, statErr, f.Sync(), f.Close(), file.SyncDir(filepath.Dir(l.path))); err != nil {
		return 0, err
	}
	l.unsaved = nil
	return info.Size(), nil
}

// keep durably stores p as the other version of an accepted unit.
func (l *unverifiedList) keep(a acceptedUnit, p []byte) error {
	end, err := l.save(a.appendTo(nil, p))
	if err == nil && l.path != "" {
		a.keptLen, a.keptAt = uint32(len(p)), end-4-int64(len(p))
		l.insert(a)
	}
	return err
}

// saveUnverifiedOrWarn saves the list for callers that cannot fail, because a full disk must not make
// data unreadable. The next tick tries again. The caller holds d.judging.
func (d *Device) saveUnverifiedOrWarn() {
	if _, err := d.unverified.save(nil); err != nil {
		d.o.Logger.Warn("cannot write the list of unverified blocks", zap.Error(err))
	}
}

// maxLoggedAdoptions limits the log entries after a power loss, which can affect many blocks.
const maxLoggedAdoptions = 100

// accept gives units in doubt the entries of their current data, after it has listed them as
// unverified. The caller holds their locks and d.judging.
func (d *Device) accept(units []acceptedUnit) error {
	for _, a := range units {
		d.st.Lock()
		// Data that was on the store before its checksums were created has the entry 0.
		hadChecksum := a.expected != 0 || d.st.doubt[a.unit*unit/region] == 0 && !d.preset
		d.st.Unlock()
		if d.vague {
			a.flags = flagUncompared
		}
		if hadChecksum && d.unverified.insert(a) {
			d.unverified.unsaved = a.appendTo(d.unverified.unsaved, nil)
		}
	}
	d.saveUnverifiedOrWarn()
	for _, a := range units {
		if err := d.entries(background, a.unit, 1, true, func(e []byte) bool {
			binary.LittleEndian.PutUint32(e, a.accepted)
			return true
		}); err != nil {
			return err
		}
		if d.adopted.Add(1) <= maxLoggedAdoptions && !d.vague {
			d.o.Logger.Warn("block accepted without verification", zap.Int64("offset", a.unit*unit))
		}
	}
	d.o.OnUnverified()
	return nil
}

// KeptOffsets returns, in order, the offsets of the units that have a kept version and have not been
// overwritten since they were accepted.
func (d *Device) KeptOffsets(ctx context.Context) (offsets []int64, err error) {
	if err := d.enter(ctx, 0, 0, false); err != nil {
		return nil, err
	}
	defer d.life.RUnlock()
	d.unverified.mu.Lock()
	units := slices.Collect(maps.Values(d.unverified.units))
	d.unverified.mu.Unlock()
	for _, a := range units {
		if a.keptLen == 0 {
			continue
		}
		entry, err := d.entryFor(ctx, a.unit)
		if err != nil {
			return nil, err
		}
		if entry == a.accepted {
			offsets = append(offsets, a.unit*unit)
		}
	}
	slices.Sort(offsets)
	return offsets, nil
}

// ReadKept fills p with the kept version of the unit at off.
func (d *Device) ReadKept(p []byte, off int64) error {
	a, _ := d.unverified.get(off / unit)
	if off%unit != 0 || len(p) == 0 || len(p) != int(a.keptLen) {
		return fmt.Errorf("read kept block: there is none of %d bytes at %d", len(p), off)
	}
	f, err := os.Open(d.unverified.path)
	if err != nil {
		return err
	}
	defer f.Close()
	if _, err := f.ReadAt(p, a.keptAt); err != nil {
		return err
	}
	if sum(p) != a.expected {
		return fmt.Errorf("read kept block at %d: %s is damaged", off, d.unverified.path)
	}
	return nil
}

// ClearUnverified empties the list of unverified units, and discards the kept versions.
func (d *Device) ClearUnverified() error {
	d.judging.Lock()
	defer d.judging.Unlock()
	l := &d.unverified
	f, err := os.OpenFile(l.path, os.O_WRONLY|os.O_TRUNC, 0)
	if err == nil {
		err = errors.Join(f.Sync(), f.Close())
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("clear the list of unverified blocks: %w", err)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.units, l.summary, l.unsaved = map[int64]acceptedUnit{}, Unverified{}, nil
	return nil
}
