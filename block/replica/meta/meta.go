// Package meta stores the metadata of a replica (core.Durable) in one file next to its backing
// store. The metadata includes the promised epoch, the activity log, and a dirty map for each
// absent peer (docs/formats/replica.md).
//
// Each state is written twice, one copy after the other, and never over the state that would
// survive a power loss. A torn write therefore leaves the previous state, and a damaged sector
// leaves the other copy. Dirty maps are updated in place. An unreadable sector of a map counts as
// entirely dirty, which costs resync time but loses no data.
package meta

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"maps"
	"math"
	"os"
	"path/filepath"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/internal/files/durable"
	"github.com/blockhouse-san/blockhouse/internal/files/filelock"
)

// File layout of format 1, which must not change. Numbers are big endian and checksums are crc32c.
//
//	0      four slots of 256 KiB: copy 1 of the states a and b, then copy 2 of them;
//	       the valid slot with the highest generation is current
//	1 MiB  dirty maps, and from cluster format 4 an area of records (records.go), at the offsets
//	       given in the state
//
// A slot:
//
//	byte 0  magic "BHREPD\x00\x01"     8  checksum of everything from byte 12
//	    12  length of the JSON(4)     16  generation(8)
//	    24  extents in the activity log(4)
//	    28  0(4)                      32  JSON, then the extents(4 each, in any order)
//
// An entry with the highest bit set represents all extents from the previous entry up to its own
// number. See encodeActivityLog.
//
// A sector of a map:
//
//	byte 0  checksum from byte 4       4  id of the map(4)
//	     8  number of the sector(4)   12  0(4)
//	    16  62 words of 64 bits, a bit for each 64 KiB, lowest first
//
// A sector that is all zeroes or belongs to another map has no bits set.
const (
	slotSize = 256 << 10
	states   = 2
	mapsAt   = 1 << 20
	slotHead = 32

	sector     = 512
	sectorHead = 16
	perSector  = (sector - sectorHead) / 8 // words

	upTo = uint32(1) << 31 // marks an activity log entry that ends a run
)

var (
	magic      = [8]byte{'B', 'H', 'R', 'E', 'P', 'D', 0, 1}
	castagnoli = crc32.MakeTable(crc32.Castagnoli)
	be         = binary.BigEndian
)

// Errors returned by Open.
var (
	ErrDamaged = errors.New("the replica's metadata is corrupt")
	ErrInUse   = errors.New("the replica is in use by another process")
	ErrForeign = errors.New("the metadata belongs to a different volume")
)

// disk is the part of *os.File that File uses. Tests replace it to simulate a power loss.
type disk interface {
	io.ReaderAt
	io.WriterAt
	Sync() error
	// WriteDurably is like WriteAt followed by a sync of only that range.
	WriteDurably(p []byte, off int64) error
	Truncate(size int64) error
	Close() error
}

// dataSyncFile is a file whose Sync omits the timestamps. Syncing them would commit the
// filesystem's journal for every update.
type dataSyncFile struct{ *os.File }

// Sync makes the file's contents and its length durable.
func (f dataSyncFile) Sync() error {
	for {
		if err := unix.Fdatasync(int(f.Fd())); !errors.Is(err, unix.EINTR) {
			return os.NewSyscallError("fdatasync", err)
		}
	}
}

// WriteDurably writes p and syncs its range with one system call.
func (f dataSyncFile) WriteDurably(p []byte, off int64) error {
	for len(p) > 0 {
		n, err := unix.Pwritev2(int(f.Fd()), [][]byte{p}, off, unix.RWF_DSYNC)
		switch {
		case errors.Is(err, unix.EINTR):
		case errors.Is(err, unix.ENOSYS), errors.Is(err, unix.EOPNOTSUPP): // an old kernel
			_, err = f.WriteAt(p, off)
			return errors.Join(err, f.Sync())
		case err != nil:
			return os.NewSyscallError("pwritev2", err)
		default:
			p, off = p[n:], off+int64(n)
		}
	}
	return nil
}

// state is the JSON of a slot.
type state struct {
	UUID     string            `json:"uuid"`
	Lineage  string            `json:"lineage,omitempty"`
	Promised uint64            `json:"promised,omitempty"`
	Config   core.Config       `json:"config"`
	Commit   core.LSN          `json:"commit"`
	Granted  []core.Holder     `json:"granted,omitempty"`
	GrantTTL time.Duration     `json:"granted_ttl,omitempty"`
	Age      uint64            `json:"age,omitempty"`
	Ages     map[string]uint64 `json:"ages,omitempty"` // of the other replicas
	Boot     string            `json:"boot,omitempty"`
	Clean    bool              `json:"clean,omitempty"`
	Cached   bool              `json:"cached,omitempty"` // see SetCached
	Lost     bool              `json:"lost,omitempty"`   // see SetLost
	Maps     []*dirty          `json:"maps,omitempty"`
	MapID    uint32            `json:"map_id,omitempty"`       // last ID assigned
	Length   int64             `json:"length"`                 // of the file
	Shift    uint8             `json:"extent_shift,omitempty"` // core.Durable.ExtentShift
	Records  int64             `json:"records,omitempty"`      // offset of the area of records, or 0
}

// dirty is a dirty map and its location in the file.
type dirty struct {
	Peer    string `json:"peer"`
	Since   uint64 `json:"since"`
	ID      uint32 `json:"id"`
	Off     int64  `json:"off"`
	Sectors int64  `json:"sectors"`
	All     bool   `json:"all,omitempty"` // no space to write its bits, so all count as set

	bits    []uint64       // Sectors*perSector
	touched map[int64]bool // sectors to write
}

// File is the metadata file of one replica. It is not safe for concurrent use.
type File struct {
	f      disk
	path   string
	st     state
	active map[uint32]bool
	// entries is the encoded activity log, or nil if it must be encoded again. New extents are
	// appended, so that the rest of a long log stays where it is.
	entries []byte
	// written holds the contents of each state slot, if this process has written the slot.
	written [states][]byte
	spare   []byte // spare is a buffer for the next state

	gen    uint64
	last   int // state slot of gen
	synced int // slot of the newest state that survives a power loss
	// loose means that map bits were written but not synced. A state that drops extents must not
	// reach the disk before those bits.
	loose  bool
	freed  []dirty // areas of deleted maps that the synced state may still reference
	length int64   // of the file
	slot   int     // maximum size of a state: slotSize, or less in tests
	err    error   // sticky, because the file's contents are unknown after a failed write or fsync

	appended int    // appended is the number of records that extend the state of gen
	record   []byte // record is a buffer for both copies of a record
	noSpace  bool   // noSpace is set if the area of records could not be allocated

	// AllowRecords lets Apply append an addition to the activity log as a record. Versions before
	// core.FormatWithLargeLogs would ignore the record.
	AllowRecords bool

	// Unreadable is the number of dirty map sectors that Open could not read and counted as dirty.
	Unreadable int
}

// Create creates an empty metadata file. It returns fs.ErrExist if the file exists.
func Create(path, uuid string) (*File, error) {
	if _, err := os.Lstat(path); !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("create replica metadata %s: %w", path, errors.Join(fs.ErrExist, err))
	}
	// Build the file under a temporary name, because an incomplete file would look damaged.
	var f *File
	w, err := durable.CreateVia(path+".new", path, func(w *os.File) (err error) {
		if err := lock(w); err != nil {
			return err
		}
		reserve(w)
		f, err = create(dataSyncFile{w}, path, uuid)
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("create replica metadata %s: %w", path, err)
	}
	if err := durable.SyncDir(filepath.Dir(path)); err != nil {
		return nil, errors.Join(fmt.Errorf("create replica metadata %s: %w", path, err), w.Close())
	}
	return f, nil
}

func create(w disk, path, uuid string) (*File, error) {
	f := &File{f: w, path: path, slot: slotSize, active: map[uint32]bool{}, st: state{UUID: uuid, Length: mapsAt}}
	if err := w.Truncate(mapsAt); err != nil {
		return nil, err
	}
	f.length = mapsAt
	return f, f.write(true)
}

// reserve preallocates the space for all state slots. The backing store may fill the filesystem at
// the very time that the activity log grows. Errors (no space, or no fallocate) are ignored,
// because space may be available when it is needed.
func reserve(f *os.File) { _ = unix.Fallocate(int(f.Fd()), 0, 0, mapsAt) }

func lock(f *os.File) error {
	err := filelock.Try(f, filelock.Exclusive)
	if errors.Is(err, filelock.ErrHeld) {
		return ErrInUse
	}
	return err
}

// Open locks and reads the file. It returns fs.ErrNotExist if the file is missing, and ErrDamaged
// if its contents cannot be trusted.
func Open(path, uuid string) (*File, error) {
	w, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return nil, fmt.Errorf("open replica metadata: %w", err)
	}
	if err = lock(w); err == nil {
		var st fs.FileInfo
		if st, err = w.Stat(); err == nil {
			var f *File
			if f, err = open(dataSyncFile{w}, path, uuid, st.Size()); err == nil {
				reserve(w)
				return f, nil
			}
		}
	}
	return nil, errors.Join(fmt.Errorf("open replica metadata %s: %w", path, err), w.Close())
}

func open(w disk, path, uuid string, size int64) (*File, error) {
	if size < mapsAt {
		// The missing part may have contained a newer state.
		return nil, fmt.Errorf("%w: the file has %d bytes, expected at least %d", ErrDamaged, size, mapsAt)
	}
	f := &File{f: w, path: path, slot: slotSize, active: map[uint32]bool{}, length: size}
	for k := range 2 * states {
		b, err := slot(w, int64(k)*slotSize)
		if err != nil {
			continue // use the other copy
		}
		st, active, gen, ok := parse(b)
		if !ok || gen <= f.gen {
			continue
		}
		f.st, f.gen, f.last = st, gen, k%states
		clear(f.active)
		for _, e := range active {
			f.active[e] = true
		}
	}
	if f.gen == 0 {
		return nil, fmt.Errorf("%w: the file has no valid state slot", ErrDamaged)
	}
	if f.st.UUID != uuid {
		return nil, fmt.Errorf("%w: %s", ErrForeign, f.st.UUID)
	}
	if size < f.st.Records+recordArea {
		return nil, fmt.Errorf("%w: the file ends before the records of its activity log", ErrDamaged)
	}
	for _, m := range f.st.Maps {
		f.load(m)
	}
	added, err := replayRecords(w, &f.st, f.gen)
	if err != nil {
		return nil, err
	}
	for _, e := range added {
		f.active[e] = true
	}
	f.appended = maxRecords // the next update writes a state, so that no damaged record precedes a new one
	// The state just read may exist only in the page cache, and the older states are no safer.
	f.synced = f.last
	if err := w.Sync(); err != nil {
		return nil, err
	}
	return f, nil
}

func readFull(r io.ReaderAt, p []byte, off int64) error {
	n, err := r.ReadAt(p, off)
	if n == len(p) {
		return nil
	}
	return err
}

// slot reads a slot up to the length given in its header.
func slot(r io.ReaderAt, at int64) ([]byte, error) {
	b := make([]byte, 4096)
	if err := readFull(r, b, at); err != nil {
		return nil, err
	}
	n := slotHead + int64(be.Uint32(b[12:])) + 4*int64(be.Uint32(b[24:]))
	if n <= int64(len(b)) || n > slotSize {
		return b, nil
	}
	b = make([]byte, n)
	return b, readFull(r, b, at)
}

func parse(b []byte) (st state, active []uint32, gen uint64, ok bool) {
	if [8]byte(b[:8]) != magic {
		return
	}
	nj, na := int64(be.Uint32(b[12:])), int64(be.Uint32(b[24:]))
	end := slotHead + nj + 4*na
	if end > int64(len(b)) || crc32.Checksum(b[12:end], castagnoli) != be.Uint32(b[8:]) {
		return
	}
	if json.Unmarshal(b[slotHead:slotHead+nj], &st) != nil {
		return
	}
	for at := slotHead + nj; at < end; at += 4 {
		e := be.Uint32(b[at:])
		if e&upTo != 0 && len(active) > 0 {
			for n := active[len(active)-1] + 1; n < e&^upTo; n++ {
				active = append(active, n)
			}
			e &^= upTo
		}
		active = append(active, e)
	}
	slices.Sort(active)
	return st, slices.Compact(active), be.Uint64(b[16:]), true
}

// load reads a dirty map. Unreadable sectors count as dirty.
func (f *File) load(m *dirty) {
	m.bits, m.touched = make([]uint64, m.Sectors*perSector), map[int64]bool{}
	b := make([]byte, sector)
	zero := [sector]byte{}
	for n := range m.Sectors {
		w := m.bits[n*perSector:][:perSector]
		err := readFull(f.f, b, m.Off+n*sector)
		switch {
		case m.All:
			m.touched[n] = true
			for i := range w {
				w[i] = math.MaxUint64
			}
		case err == nil && [sector]byte(b) == zero:
		case err == nil && crc32.Checksum(b[4:], castagnoli) == be.Uint32(b):
			if be.Uint32(b[4:]) == m.ID && be.Uint32(b[8:]) == uint32(n) {
				for i := range w {
					w[i] = be.Uint64(b[sectorHead+8*i:])
				}
			}
		default:
			f.Unreadable++
			m.touched[n] = true
			for i := range w {
				w[i] = math.MaxUint64
			}
		}
	}
}

// Durable returns a copy of the file's contents.
func (f *File) Durable() core.Durable {
	s := &f.st
	d := core.Durable{Lineage: s.Lineage, Promised: s.Promised, Config: s.Config.Clone(), Commit: s.Commit,
		Granted: slices.Clone(s.Granted), GrantedTTL: s.GrantTTL,
		Age: s.Age, Ages: maps.Clone(s.Ages), Boot: s.Boot, Clean: s.Clean,
		Active: slices.Sorted(maps.Keys(f.active)), ExtentShift: s.Shift}
	words := (s.Config.Size + 64*core.ChunkSize - 1) / (64 * core.ChunkSize)
	for _, m := range s.Maps {
		bits := make([]uint64, words)
		copy(bits, m.bits)
		if r := s.Config.Size % (64 * core.ChunkSize); r != 0 && words > 0 {
			bits[words-1] &= 1<<((r+core.ChunkSize-1)/core.ChunkSize) - 1
		}
		d.Dirty = append(d.Dirty, core.Dirty{Peer: m.Peer, Since: m.Since, Map: bits})
	}
	return d
}

// Apply applies the updates in order. When it returns nil, all of them survive a crash of this
// process, and also a power loss if any of them has Sync. After an error, the file rejects all
// further updates, because a retried fsync cannot be trusted.
func (f *File) Apply(ps ...*core.Persist) error {
	if f.err != nil {
		return f.err
	}
	if err := f.persistAgesFirst(ps); err != nil {
		f.err = fmt.Errorf("write replica metadata %s: %w", f.path, err)
		return f.err
	}
	changed, forgets, sync, asRecord := false, false, false, f.fitsRecord(ps)
	for _, p := range ps {
		c := f.change(p)
		changed = changed || c
		forgets = forgets || len(p.Drop) > 0 || len(p.Forget) > 0
		sync = sync || p.Sync
	}
	if asRecord {
		if err := f.appendRecord(ps); err != nil {
			f.err = fmt.Errorf("write replica metadata %s: %w", f.path, err)
		}
		return f.err
	}
	err := f.allocateRecords(ps)
	if err == nil && f.length < f.st.Length {
		// Extend the file, because unwritten map sectors read as zeroes but missing ones count as
		// dirty.
		if err = f.f.Truncate(f.st.Length); err == nil {
			f.length = f.st.Length
		}
	}
	if err == nil {
		var found bool
		found, err = f.flushMaps()
		changed, forgets = changed || found, forgets || found
	}
	if err == nil && forgets && f.loose {
		if err = f.f.Sync(); err == nil {
			f.loose = false
		}
	}
	if err == nil && changed {
		err = f.write(sync)
	} else if err == nil && sync {
		err = f.sync()
	}
	if err != nil {
		f.err = fmt.Errorf("write replica metadata %s: %w", f.path, err)
	}
	return f.err
}

// persistAgesFirst persists the peers' ages first if the same updates also clear map bits. Bits are
// changed in place, so a power loss could otherwise keep the cleared bits but lose the new state.
func (f *File) persistAgesFirst(ps []*core.Persist) error {
	clears, known := false, f.st.Ages
	for _, p := range ps {
		clears = clears || len(p.Clear) > 0
		if p.Ages != nil {
			known = p.Ages
		}
	}
	if !clears || maps.Equal(known, f.st.Ages) {
		return nil
	}
	f.st.Ages = maps.Clone(known)
	return f.write(true)
}

// change applies p in memory and reports whether the state has changed.
func (f *File) change(p *core.Persist) (changed bool) {
	s := &f.st
	if p.Promised != 0 {
		s.Promised, changed = p.Promised, true
	}
	if p.Lineage != "" {
		s.Lineage, changed = p.Lineage, true
	}
	if p.Config != nil {
		s.Config, changed = p.Config.Clone(), true
	}
	if p.Commit != (core.LSN{}) {
		s.Commit, changed = p.Commit, true
	}
	if p.Granted != nil {
		s.Granted, s.GrantTTL, changed = slices.Clone(p.Granted), p.GrantedTTL, true
	}
	if p.Age != 0 {
		s.Age, changed = p.Age, true
	}
	if p.Ages != nil {
		s.Ages, changed = maps.Clone(p.Ages), true
	}
	if p.Boot != "" {
		s.Boot, s.Clean, changed = p.Boot, false, true
	}
	if len(p.Add) > 0 && p.ExtentShift != s.Shift {
		s.Shift, f.entries = p.ExtentShift, nil
		clear(f.active)
	}
	for _, e := range p.Add {
		if f.entries != nil && !f.active[e] {
			f.entries = be.AppendUint32(f.entries, e)
		}
		f.active[e] = true
	}
	for _, e := range p.Drop {
		delete(f.active, e)
		f.entries = nil
	}
	changed = changed || len(p.Add)+len(p.Drop) > 0
	for _, peer := range p.Forget {
		s.Maps = slices.DeleteFunc(s.Maps, func(m *dirty) bool {
			if m.Peer != peer {
				return false
			}
			f.freed, changed = append(f.freed, *m), true
			return true
		})
	}
	for _, k := range p.Mark {
		changed = f.mark(k) || changed
	}
	for _, k := range p.Clear {
		if m := f.dirty(k.Peer); m != nil {
			m.set(k.Ranges, false, f.st.Config.Size)
		}
	}
	return changed
}

func (f *File) dirty(peer string) *dirty {
	for _, m := range f.st.Maps {
		if m.Peer == peer {
			return m
		}
	}
	return nil
}

// mapSectors returns the length of a dirty map for a volume of size bytes.
func mapSectors(size int64) int64 { return (size/core.ChunkSize + 64*perSector) / (64 * perSector) }

// LargestSize returns the length to which the file of a volume of size bytes can grow.
func LargestSize(size int64) int64 {
	const maps = 9 // up to three peers, each with a map, a deleted map, and a gap that a growth has left
	return mapsAt + recordArea + page + maps*mapSectors(size)*sector
}

func (f *File) mark(k core.Mark) (changed bool) {
	end := f.st.Config.Size
	for _, r := range k.Ranges {
		end = max(end, r.Off+r.Len)
	}
	need := mapSectors(end)
	m := f.dirty(k.Peer)
	if m == nil || m.Sectors < need {
		n := &dirty{Peer: k.Peer, Sectors: need, bits: make([]uint64, need*perSector), touched: map[int64]bool{}}
		if m != nil { // the volume has grown
			copy(n.bits, m.bits)
			for i := range m.Sectors {
				n.touched[i] = true
			}
			f.freed = append(f.freed, *m)
			f.st.Maps = slices.DeleteFunc(f.st.Maps, func(o *dirty) bool { return o == m })
		}
		f.st.MapID++
		n.ID, n.Off = f.st.MapID, f.findFreeOffset(need*sector)
		f.st.Length = max(f.st.Length, n.Off+need*sector)
		f.st.Maps = append(f.st.Maps, n)
		m, changed = n, true
	}
	if m.Since != k.Since {
		m.Since, changed = k.Since, true
	}
	m.set(k.Ranges, true, f.st.Config.Size)
	return changed
}

// findFreeOffset returns the offset of n bytes that no map uses, including the deleted maps that a
// power loss could bring back.
func (f *File) findFreeOffset(n int64) int64 {
	var used []dirty
	for _, m := range f.st.Maps {
		used = append(used, *m)
	}
	used = append(used, f.freed...)
	if f.st.Records != 0 {
		used = append(used, dirty{Off: f.st.Records, Sectors: recordArea / sector})
	}
	slices.SortFunc(used, func(a, b dirty) int { return int(a.Off/sector - b.Off/sector) })
	at := int64(mapsAt)
	for _, m := range used {
		if m.Off-at >= n {
			break
		}
		at = max(at, m.Off+m.Sectors*sector)
	}
	return at
}

// set sets the bits of all chunks that the ranges overlap or, if on is false, clears the bits of
// the chunks that a range covers entirely. The last chunk ends at the volume's size.
func (m *dirty) set(rs []core.Range, on bool, size int64) {
	for _, r := range rs {
		from, to := r.Off/core.ChunkSize, (r.Off+r.Len+core.ChunkSize-1)/core.ChunkSize
		if !on {
			from = (r.Off + core.ChunkSize - 1) / core.ChunkSize
			if r.Off+r.Len < size {
				to = (r.Off + r.Len) / core.ChunkSize
			}
		}
		for c := from; c < to && r.Len > 0; {
			w := c / 64
			if w >= int64(len(m.bits)) {
				break
			}
			k := min(64-c%64, to-c)
			mask := uint64(math.MaxUint64) >> (64 - k) << (c % 64)
			old := m.bits[w]
			if on {
				m.bits[w] |= mask
			} else {
				m.bits[w] &^= mask
			}
			if m.bits[w] != old {
				m.touched[w/perSector] = true
			}
			c += k
		}
	}
}

// flushMaps writes the changed sectors. A map for which the filesystem has no space gets the flag
// All and is retried on every call. changed reports that this flag has changed, so the state must
// be written.
func (f *File) flushMaps() (changed bool, err error) {
	for _, m := range f.st.Maps {
		if len(m.touched) == 0 {
			continue
		}
		err := f.flushMap(m)
		full := errors.Is(err, unix.ENOSPC)
		if err != nil && !full {
			return changed, err
		}
		changed = changed || m.All != full
		m.All = full
		if !full {
			clear(m.touched)
		}
		f.loose = true
	}
	return changed, nil
}

// flushMap writes the changed sectors of one map, combining adjacent sectors into one write.
func (f *File) flushMap(m *dirty) error {
	const most = 2048
	ns := slices.Sorted(maps.Keys(m.touched))
	for len(ns) > 0 {
		k := 1
		for k < len(ns) && k < most && ns[k] == ns[0]+int64(k) {
			k++
		}
		b := make([]byte, k*sector)
		for i := range k {
			s := b[i*sector:][:sector]
			n := ns[i]
			be.PutUint32(s[4:], m.ID)
			be.PutUint32(s[8:], uint32(n))
			for j, w := range m.bits[n*perSector:][:perSector] {
				be.PutUint64(s[sectorHead+8*j:], w)
			}
			be.PutUint32(s, crc32.Checksum(s[4:], castagnoli))
		}
		if _, err := f.f.WriteAt(b, m.Off+ns[0]*sector); err != nil {
			return err
		}
		ns = ns[k:]
	}
	return nil
}

func (f *File) sync() error {
	if err := f.f.Sync(); err != nil {
		return err
	}
	f.loose, f.synced, f.freed = false, f.last, nil
	return nil
}

// Cached returns the value of SetCached. A clean Close resets it.
func (f *File) Cached() bool { return f.st.Cached }

// SetCached durably records whether the store of a sole replica may have unflushed writes.
func (f *File) SetCached(cached bool) error { return f.setMark(&f.st.Cached, cached) }

// Lost returns the value of SetLost.
func (f *File) Lost() bool { return f.st.Lost }

// SetLost durably records whether a sole replica may have lost writes without any host knowing that.
func (f *File) SetLost(lost bool) error { return f.setMark(&f.st.Lost, lost) }

func (f *File) setMark(mark *bool, value bool) error {
	if f.err == nil {
		*mark = value
		if err := f.write(true); err != nil {
			f.err = fmt.Errorf("write replica metadata %s: %w", f.path, err)
		}
	}
	return f.err
}

// Close releases the file. If clean is set, it records that the backing store was flushed and not
// written to afterwards.
func (f *File) Close(clean bool) error {
	err := f.err
	if err == nil && clean {
		f.st.Clean, f.st.Cached = true, false
		err = f.write(true)
	}
	e := f.f.Close()
	if err == nil {
		err = e
	}
	if err != nil {
		return fmt.Errorf("close replica metadata %s: %w", f.path, err)
	}
	return nil
}
