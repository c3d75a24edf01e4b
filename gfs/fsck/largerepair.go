package fsck

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/blockhouse-san/blockhouse/gfs/disk"
	"github.com/blockhouse-san/blockhouse/gfs/fs"
	"github.com/blockhouse-san/blockhouse/gfs/journal"
	"github.com/blockhouse-san/blockhouse/gfs/ondisk"
)

// largeRepair is a repair that does not fit in a journal. For the duration of the repair, the
// journal is relocated to blocks that are free both before and after the repair, and is enlarged as
// needed. The steps are:
//
//	mark the temporary blocks as used         through the journal
//	point the journal's dinode at them        single block write
//	write the repair                          through the journal
//	point the dinode back at its old blocks   single block write
//	mark the temporary blocks as free         through the journal
//
// A crash between two steps leaves unused blocks that are marked as used.
type largeRepair struct {
	g      ondisk.Geometry
	j      *journal.Journal
	place  []fs.Change // the journal's temporary blocks
	taken  []fs.Change // the bitmaps before the repair, with place marked as used
	moved  []fs.Change // the journal's dinode, pointing at place
	repair []fs.Change // the repair, with place still marked as used
	back   []fs.Change // the journal's final dinode
	heads  []fs.Change // the final bitmaps
}

// planLarge finds space for a temporary journal that can hold the changes. It writes nothing, and
// returns fs.ErrNoSpace if there is not enough space.
func planLarge(o *disk.Overlay, before *fs.FS, j *journal.Journal, changed []fs.Change) (*largeRepair, error) {
	l := &largeRepair{g: before.Geometry(), j: j}
	after, err := fs.Open(o)
	if err != nil {
		return nil, err
	}
	rgs, err := after.RGs()
	if err != nil {
		return nil, err
	}
	if _, err := before.RGs(); damaged(err) {
		before.Believe(rgs)
	}

	blocks := uint64(journal.Room(l.g, changed))
	// Leave a margin for the additional bitmap blocks.
	blocks = max(blocks+blocks/8+64, ondisk.MinJournalMB<<20>>l.g.Shift)
	if blocks > ondisk.MaxJournalMB<<20>>l.g.Shift {
		return nil, fmt.Errorf("allocate a temporary journal of %d blocks for the repair: %w", blocks, fs.ErrNoSpace)
	}
	need := blocks
	for _, n := range l.g.TreeBlocks(blocks) {
		need += n
	}
	place, err := freeInBoth(before, after, need)
	if err != nil {
		return nil, err
	}
	s := &scratch{FS: before, dirty: map[uint64][]byte{}, free: place}
	if err := s.moved(j.Inode(), blocks); err != nil {
		return nil, err
	}
	inode := j.Inode().Num.Addr
	l.place = s.changes(func(a uint64) bool { return a != inode })
	l.moved = s.changes(func(a uint64) bool { return a == inode })

	// Read the final state of the repair now, because the device under the overlay will change.
	if l.taken, err = marked(before, place); err != nil {
		return nil, err
	}
	heads, err := marked(after, place)
	if err != nil {
		return nil, err
	}
	at := map[uint64]bool{inode: true}
	for _, h := range heads {
		at[h.Addr] = true
		b, err := after.Block(h.Addr)
		if err != nil {
			return nil, err
		}
		l.heads = append(l.heads, fs.Change{Addr: h.Addr, Data: b})
	}
	di, err := after.Block(inode)
	if err != nil {
		return nil, err
	}
	l.back = []fs.Change{{Addr: inode, Data: di}}
	for _, c := range changed {
		if !at[c.Addr] {
			l.repair = append(l.repair, c)
		}
	}
	l.repair = append(l.repair, heads...)
	if uint64(journal.Room(l.g, l.repair)) >= blocks || journal.Room(l.g, l.taken) >= j.Blocks() {
		return nil, fmt.Errorf("a temporary journal of %d blocks is too small for the repair: %w", blocks, fs.ErrNoSpace)
	}
	return l, nil
}

// put writes the repair. The blocks in fresh, which nothing refers to yet, are written before the
// repair's transaction.
func (l *largeRepair) put(dev journal.Device, fresh []fs.Change) error {
	if err := l.j.Put(dev, l.place, l.taken); err != nil {
		return err
	}
	if err := putFlush(dev, l.g, l.moved); err != nil {
		return err
	}
	if err := putThrough(dev, l.j.N, fresh, l.repair); err != nil {
		return err
	}
	if err := putFlush(dev, l.g, l.back); err != nil {
		return err
	}
	return putThrough(dev, l.j.N, nil, l.heads)
}

// putThrough writes blocks through journal n. It reopens the journal to find its current location.
func putThrough(dev journal.Device, n int, fresh, changed []fs.Change) error {
	f, err := fs.Open(dev)
	if err != nil {
		return err
	}
	j, err := journal.Open(f, n)
	if err != nil {
		return err
	}
	return j.Put(dev, fresh, changed)
}

// marked returns the bitmap changes that mark the free blocks in place as used.
func marked(f *fs.FS, place []uint64) ([]fs.Change, error) {
	tx, err := f.Begin()
	if err != nil {
		return nil, err
	}
	for _, a := range place {
		if err := tx.SetState(a, ondisk.Used); err != nil {
			return nil, err
		}
	}
	return tx.Changed(), nil
}

// freeInBoth returns n blocks that are free both before and after the repair. It uses only resource
// groups whose headers are valid before the repair.
func freeInBoth(before, after *fs.FS, n uint64) ([]uint64, error) {
	g := before.Geometry()
	is, err := before.RGs()
	if err != nil {
		return nil, err
	}
	will, err := after.RGs()
	if err != nil {
		return nil, err
	}
	var list []uint64
	for i := range is {
		r := &is[i]
		if !slices.Contains(will, *r) {
			continue
		}
		bits := [2][]byte{}
		for k, f := range []*fs.FS{before, after} {
			bits[k] = make([]byte, int(r.Length)<<g.Shift)
			if err := f.ReadBlocks(bits[k], r.Addr); err != nil {
				return nil, err
			}
		}
		sound := true
		for k := range int(r.Length) {
			sound = sound && headerSound(bits[0][k<<g.Shift:(k+1)<<g.Shift], k, r)
		}
		for k := uint64(0); sound && k < uint64(r.Data); k++ {
			if g.GetState(bits[0], k) != ondisk.Free || g.GetState(bits[1], k) != ondisk.Free {
				continue
			}
			if b, err := before.Block(r.Data0 + k); err != nil {
				return nil, err
			} else if ondisk.TypeOf(b) != ondisk.TypeNone {
				continue
			}
			if list = append(list, r.Data0+k); uint64(len(list)) == n {
				return list, nil
			}
		}
	}
	return nil, fmt.Errorf("allocate %d blocks for a temporary journal: %w", n, fs.ErrNoSpace)
}

// scratch is an fs.Store that keeps its changes in memory and allocates blocks from a list.
type scratch struct {
	*fs.FS
	dirty map[uint64][]byte
	free  []uint64
}

func (s *scratch) Block(a uint64) ([]byte, error) {
	if b := s.dirty[a]; b != nil {
		return b, nil
	}
	return s.FS.Block(a)
}

func (s *scratch) Dirty(a uint64) ([]byte, error) {
	if s.dirty[a] == nil {
		b, err := s.FS.Block(a)
		if err != nil {
			return nil, err
		}
		s.dirty[a] = slices.Clone(b)
	}
	return s.dirty[a], nil
}

func (s *scratch) NewBlock(a uint64) ([]byte, error) {
	s.dirty[a] = make([]byte, s.Geometry().BlockSize)
	return s.dirty[a], nil
}

func (s *scratch) Alloc(bool) (uint64, error) {
	if len(s.free) == 0 {
		return 0, fs.ErrNoSpace
	}
	a := s.free[0]
	s.free = s.free[1:]
	return a, nil
}

// changes returns the modified blocks for which keep returns true, in address order.
func (s *scratch) changes(keep func(a uint64) bool) (list []fs.Change) {
	for a, b := range s.dirty {
		if keep(a) {
			list = append(list, fs.Change{Addr: a, Data: b})
		}
	}
	slices.SortFunc(list, func(x, y fs.Change) int { return cmp.Compare(x.Addr, y.Addr) })
	return list
}

// moved replaces the blocks of a journal inode with the given number of new blocks, which it
// formats as mkfs does.
func (s *scratch) moved(was *fs.Inode, blocks uint64) error {
	ip := &fs.Inode{S: s, Dinode: was.Dinode}
	b, err := s.Dirty(ip.Num.Addr)
	if err != nil {
		return err
	}
	clear(b[ondisk.DinodeSize:])
	ip.Height, ip.Size, ip.Blocks = 0, 0, 1
	if _, err := ip.MapNew(blocks - 1); err != nil { // grow the tree to its final height
		return err
	}
	for n := range blocks {
		a, err := ip.MapNew(n)
		if err != nil {
			return err
		}
		if b, err = s.Dirty(a); err != nil {
			return err
		}
		journal.FormatBlock(b, ip.Num.Addr, a, uint32(n), n)
	}
	ip.Size = blocks << s.Geometry().Shift
	return ip.Put()
}
