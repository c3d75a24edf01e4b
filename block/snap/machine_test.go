package snap

import (
	"context"
	"io/fs"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/block"
)

const sectorSize = 512

// sector is never modified, so copies of a machine share it.
type sector [sectorSize]byte

// cached is a map whose changes are durable only after sync. A nil value deletes its key.
type cached[K comparable, V any] struct {
	now, durable map[K]*V
	unsynced     []change[K, V]
}

type change[K comparable, V any] struct {
	key   K
	value *V
}

func (c change[K, V]) apply(m map[K]*V) {
	m[c.key] = c.value
	if c.value == nil {
		delete(m, c.key)
	}
}

func newCached[K comparable, V any]() *cached[K, V] {
	return &cached[K, V]{now: map[K]*V{}, durable: map[K]*V{}}
}

func (c *cached[K, V]) set(key K, value *V) {
	c.unsynced = append(c.unsynced, change[K, V]{key, value})
	c.unsynced[len(c.unsynced)-1].apply(c.now)
}

func (c *cached[K, V]) sync() {
	for _, x := range c.unsynced {
		x.apply(c.durable)
	}
	c.unsynced = nil
}

// cutPower keeps none, some, most or all of the unsynced changes.
func (c *cached[K, V]) cutPower(r *rand.Rand) {
	keep := []float64{0, 0.5, 0.9, 1}[r.IntN(4)]
	c.unsynced = slices.DeleteFunc(c.unsynced, func(change[K, V]) bool { return r.Float64() >= keep })
	c.sync()
	c.now = maps.Clone(c.durable)
}

func (c *cached[K, V]) clone() *cached[K, V] {
	return &cached[K, V]{maps.Clone(c.now), maps.Clone(c.durable), slices.Clone(c.unsynced)}
}

type inode = cached[int64, sector]

// machine holds a volume and the files of its snapshots in memory. It implements Files.
type machine struct {
	// before, if not nil, is called before each operation and can fail it. The volume's name is "".
	before func(op, name string) error

	mu       sync.Mutex
	dir      *cached[string, int] // indexes of inodes
	inodes   []*inode             // the first one is the volume
	info     block.Info
	capacity int64
	open     int // number of open files
}

func newMachine(size int64, blockSize int) *machine {
	return &machine{dir: newCached[string, int](), inodes: []*inode{newCached[int64, sector]()}, capacity: math.MaxInt64,
		info: block.Info{Size: size, BlockSize: blockSize, PhysBlock: BlockSize,
			Caps: block.Caps{Thin: true, UnmapZeroes: true, WriteCache: true}}}
}

// crash returns what the next process would find if the current one died now.
func (m *machine) crash() *machine {
	m.mu.Lock()
	defer m.mu.Unlock()
	next := &machine{dir: m.dir.clone(), info: m.info, capacity: m.capacity}
	for _, n := range m.inodes {
		next.inodes = append(next.inodes, n.clone())
	}
	return next
}

// cutPower returns a state that a power cut could leave now.
func (m *machine) cutPower(r *rand.Rand) *machine {
	next := m.crash()
	next.dir.cutPower(r)
	for _, n := range next.inodes {
		n.cutPower(r)
	}
	return next
}

func (m *machine) do(op, name string, f func()) error {
	if m.before != nil {
		if err := m.before(op, name); err != nil {
			return err
		}
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	f()
	return nil
}

func (m *machine) used() int64 {
	n := len(m.inodes[0].now)
	for _, i := range m.dir.now {
		n += len(m.inodes[*i].now)
	}
	return int64(n) * sectorSize
}

func (m *machine) free() int64 { return m.capacity - m.used() }

func (m *machine) Open(name string, create bool) (f File, err error) {
	err = m.do("open", name, func() {
		if m.dir.now[name] == nil && create {
			m.dir.set(name, new(len(m.inodes)))
			m.inodes = append(m.inodes, newCached[int64, sector]())
		}
		if i := m.dir.now[name]; i != nil {
			f = memFile{m, name, m.inodes[*i]}
			m.open++
		}
	})
	if err == nil && f == nil {
		err = fs.ErrNotExist
	}
	return f, err
}

func (m *machine) Remove(name string) error {
	return m.do("remove", name, func() { m.dir.set(name, nil) })
}

func (m *machine) List() (names []string, err error) {
	err = m.do("list", ".", func() { names = slices.Sorted(maps.Keys(m.dir.now)) })
	return names, err
}

func (m *machine) Stat(name string) (size, used int64, err error) {
	err = m.do("stat", name, func() {
		if i := m.dir.now[name]; i != nil {
			for s := range m.inodes[*i].now {
				size, used = max(size, (s+1)*sectorSize), used+sectorSize
			}
		}
	})
	return size, used, err
}

func (m *machine) Sync() error { return m.do("sync", ".", m.dir.sync) }

type memFile struct {
	m    *machine
	name string
	*inode
}

func (f memFile) ReadAt(p []byte, off int64) error {
	return f.m.do("read", f.name, func() {
		for len(p) > 0 {
			s := f.now[off/sectorSize]
			if s == nil {
				s = (*sector)(zeroBlock)
			}
			n := copy(p, s[off%sectorSize:])
			p, off = p[n:], off+int64(n)
		}
	})
}

// WriteAt writes as much of p as fits on the disk.
func (f memFile) WriteAt(p []byte, off int64) error {
	err := f.m.do("write", f.name, func() {
		for free := f.m.free(); len(p) > 0; {
			var s sector
			if old := f.now[off/sectorSize]; old != nil {
				s = *old
			} else if free -= sectorSize; free < 0 {
				return
			}
			n := copy(s[off%sectorSize:], p)
			f.set(off/sectorSize, &s)
			p, off = p[n:], off+int64(n)
		}
	})
	if err == nil && len(p) > 0 {
		return unix.ENOSPC
	}
	return err
}

func (f memFile) Punch(off, n int64) error {
	return f.m.do("punch", f.name, func() {
		for s := off / sectorSize; s < (off+n)/sectorSize; s++ {
			f.set(s, nil)
		}
	})
}

func (f memFile) NextData(off int64) (next int64, err error) {
	next = math.MaxInt64
	err = f.m.do("seek", f.name, func() {
		for s := range f.now {
			if s >= off/sectorSize {
				next = min(next, max(off, s*sectorSize))
			}
		}
	})
	return next, err
}

func (f memFile) Sync() error { return f.m.do("sync", f.name, f.sync) }

func (f memFile) Close() error {
	f.m.mu.Lock()
	defer f.m.mu.Unlock()
	f.m.open--
	return nil
}

// memVolume is the volume of a machine.
type memVolume struct{ f memFile }

func (m *machine) volume() memVolume { return memVolume{memFile{m, "", m.inodes[0]}} }

func (v memVolume) Info() block.Info                            { return v.f.m.info }
func (v memVolume) Resize(size int64) error                     { v.f.m.info.Size = size; return nil }
func (v memVolume) Flush(context.Context) error                 { return v.f.Sync() }
func (v memVolume) Close() error                                { return v.f.Sync() }
func (v memVolume) Unmap(_ context.Context, off, n int64) error { return v.f.Punch(off, n) }

func (v memVolume) ReadAt(_ context.Context, p []byte, off int64) error {
	if err := v.Info().Check(off, int64(len(p))); err != nil {
		return err
	}
	return v.f.ReadAt(p, off)
}

func (v memVolume) WriteAt(_ context.Context, p []byte, off int64, _ block.Flags) error {
	err := v.f.WriteAt(p, off)
	if noSpace(err) {
		return block.ErrNoSpace
	}
	return err
}

func (v memVolume) WriteZeroes(ctx context.Context, off, n int64, fl block.Flags) error {
	return v.WriteAt(ctx, make([]byte, n), off, fl)
}

func (v memVolume) Extents(_ context.Context, off, n int64) (out []block.Extent, err error) {
	err = v.f.m.do("seek", "", func() {
		for at, size := off, int64(v.Info().BlockSize); at < off+n; at += size {
			e := block.Extent{Off: at, Len: size}
			for s := at; s < at+size; s += sectorSize {
				e.Mapped = e.Mapped || v.f.now[s/sectorSize] != nil
			}
			if last := len(out) - 1; last >= 0 && out[last].Mapped == e.Mapped {
				out[last].Len += size
			} else {
				out = append(out, e)
			}
		}
	})
	return out, err
}
