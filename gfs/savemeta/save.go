// Package savemeta saves the metadata of a GFS2 filesystem in a small file that is safe to share.
// It can restore that file as a sparse filesystem on which fsck finds the same problems as on the
// original. The format is described in docs/formats/savemeta.md.
//
// The file never contains user data: no file content, stuffed data, symbolic link targets or
// extended attribute values, and no copies of these from a journal. Names are kept unless the
// caller requests that they be replaced.
package savemeta

import (
	"compress/gzip"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"hash"
	"io"

	"github.com/blockhouse-san/blockhouse/gfs/fs"
	"github.com/blockhouse-san/blockhouse/gfs/journal"
	"github.com/blockhouse-san/blockhouse/gfs/ondisk"
)

var be = binary.BigEndian

// Options holds the options for Save.
type Options struct {
	NoNames bool // replace the names of files and of attributes
}

// Stats summarizes a Save or Restore.
type Stats struct {
	Blocks uint64 `json:"blocks"` // metadata blocks in the file
	Inodes uint64 `json:"inodes,omitempty"`
	// Damaged counts the references that could not be followed. The damaged block itself is saved.
	Damaged uint64 `json:"damaged,omitempty"`
}

// set is a set of block numbers. It is a paged bitmap, so it scales to filesystems of any size.
type set map[uint64]*[64]uint64

// add adds a to the set and reports whether it was new.
func (s set) add(a uint64) bool {
	p := s[a>>12]
	if p == nil {
		p = new([64]uint64)
		s[a>>12] = p
	}
	w, bit := &p[a>>6&63], uint64(1)<<(a&63)
	if *w&bit != 0 {
		return false
	}
	*w |= bit
	return true
}

func (s set) has(a uint64) bool {
	p := s[a>>12]
	return p != nil && p[a>>6&63]>>(a&63)&1 != 0
}

type saver struct {
	f    *fs.FS
	o    Options
	g    ondisk.Geometry
	w    io.Writer // the compressed stream, through the hash
	hash hash.Hash
	st   Stats

	seen    set
	system  set // dinodes of system files
	sysData set // data blocks of system files other than journals
	names   names
	todo    []uint64 // inodes that directory entries refer to
}

// Save writes the metadata of f to w. It continues despite damage, unless the superblock or the
// rindex cannot be read.
func Save(w io.Writer, f *fs.FS, o Options) (Stats, error) {
	rgs, err := f.RGs()
	if err != nil {
		return Stats{}, fmt.Errorf("find the resource groups: %w", err)
	}
	h := Header{BlockSize: f.Geometry().BlockSize, Size: f.Device().Size(), NoNames: o.NoNames}
	head := h.encode()
	if _, err := w.Write(head); err != nil {
		return Stats{}, err
	}
	z := gzip.NewWriter(w)
	s := &saver{f: f, o: o, g: f.Geometry(), hash: sha256.New(), seen: set{}, system: set{}, sysData: set{}}
	s.hash.Write(head)
	s.w = io.MultiWriter(z, s.hash)
	if err := s.run(rgs); err != nil {
		return s.st, err
	}
	if err := s.end(z); err != nil {
		return s.st, err
	}
	return s.st, z.Close()
}

func (s *saver) end(z io.Writer) error {
	var b [20]byte
	be.PutUint64(b[:], endMark)
	be.PutUint64(b[12:], s.st.Blocks)
	if _, err := s.w.Write(b[:]); err != nil {
		return err
	}
	_, err := z.Write(s.hash.Sum(nil))
	return err
}

// put writes a block without its trailing zeros.
func (s *saver) put(addr uint64, b []byte) error {
	n := len(b)
	for n >= 8 && be.Uint64(b[n-8:]) == 0 {
		n -= 8
	}
	for n > 0 && b[n-1] == 0 {
		n--
	}
	if n == 0 {
		return nil // a restored filesystem is zero where nothing is written
	}
	var h [12]byte
	be.PutUint64(h[:], addr)
	be.PutUint32(h[8:], uint32(n))
	if _, err := s.w.Write(h[:]); err != nil {
		return err
	}
	s.st.Blocks++
	_, err := s.w.Write(b[:n])
	return err
}

func (s *saver) run(rgs []ondisk.Rindex) error {
	sb, err := s.f.Block(s.g.SBBlock())
	if err != nil {
		return err
	}
	sb = append([]byte(nil), sb[:ondisk.SBSize]...)
	s.seen.add(s.g.SBBlock())
	if err := s.put(s.g.SBBlock(), sb); err != nil {
		return err
	}
	// Identify the system inodes first, because they determine which data is kept.
	if err := s.findSystem(s.f.Super.Master.Addr, 0); err != nil {
		return err
	}
	bits := []byte(nil)
	for i := range rgs {
		r := &rgs[i]
		if r.Length == 0 || uint64(r.Length) > s.f.Blocks() || uint64(r.Data) > s.f.Blocks() || r.Data0 < r.Addr ||
			s.g.BitBlocks(uint64(r.Data)) > uint64(r.Length) {
			s.st.Damaged++
			continue
		}
		if n := int(r.Length) << s.g.Shift; cap(bits) < n {
			bits = make([]byte, n)
		} else {
			bits = bits[:n]
		}
		if err := s.f.ReadBlocks(bits, r.Addr); err != nil {
			if errors.Is(err, fs.ErrRange) {
				s.st.Damaged++
				continue
			}
			return err
		}
		for k := range uint64(r.Length) {
			if s.seen.add(r.Addr + k) {
				if err := s.put(r.Addr+k, bits[k<<s.g.Shift:(k+1)<<s.g.Shift]); err != nil {
					return err
				}
			}
		}
		for n := range uint64(r.Data) {
			if st := s.g.GetState(bits, n); st == ondisk.DinodeSt || st == ondisk.Unlinked {
				if err := s.inode(r.Data0 + n); err != nil {
					return err
				}
			}
		}
	}
	// Follow the directory entries too, to find inodes that the bitmap does not mark.
	s.todo = append(s.todo, s.f.Super.Master.Addr, s.f.Super.Root.Addr)
	for len(s.todo) > 0 {
		a := s.todo[len(s.todo)-1]
		s.todo = s.todo[:len(s.todo)-1]
		if err := s.inode(a); err != nil {
			return err
		}
	}
	return nil
}

// findSystem records the inodes below the master directory, and the data blocks of those that are
// not journals.
func (s *saver) findSystem(addr uint64, depth int) error {
	if depth > 2 || !s.system.add(addr) {
		return nil
	}
	ip, err := fs.ReadInode(s.f, addr)
	if err != nil {
		s.st.Damaged++
		return nil //nolint:nilerr // damage is counted; a device that cannot be read fails again below
	}
	if ip.IsDir() {
		var sub []uint64
		if err := ip.EachEntry(func(e fs.Entry) error {
			if e.Name != "." && e.Name != ".." {
				sub = append(sub, e.Inum.Addr)
			}
			return nil
		}); err != nil {
			s.st.Damaged++
		}
		for _, a := range sub {
			if err := s.findSystem(a, depth+1); err != nil {
				return err
			}
		}
		return nil
	}
	if ip.Flags&ondisk.DIJdata == 0 {
		return nil // a journal, whose own data is not journaled
	}
	return s.tree(ip, func(a uint64, data bool) error {
		if data {
			s.sysData.add(a)
		}
		return nil
	}, set{})
}

// tree calls f for every block of an inode's tree, visiting indirect blocks before their children.
// It does not descend into a block that is already in been or that is not an indirect block.
func (s *saver) tree(ip *fs.Inode, f func(a uint64, data bool) error, been set) error {
	var visit func(b []byte, off, lvl int) error
	visit = func(b []byte, off, lvl int) error {
		ptrs := make([]uint64, 0, (len(b)-off)/8)
		for ; off+8 <= len(b); off += 8 {
			if a := be.Uint64(b[off:]); a != 0 {
				ptrs = append(ptrs, a)
			}
		}
		data := lvl+1 == int(ip.Height)
		for _, a := range ptrs {
			if a >= s.f.Blocks() {
				s.st.Damaged++
				continue
			}
			if err := f(a, data); err != nil {
				return err
			}
			if data || !been.add(a) {
				continue
			}
			b, err := s.f.Block(a)
			if err != nil {
				return err
			}
			if ondisk.CheckMeta(b, ondisk.TypeIN) != nil {
				s.st.Damaged++
				continue
			}
			if err := visit(b, ondisk.MetaHeaderSize, lvl+1); err != nil {
				return err
			}
		}
		return nil
	}
	if ip.Stuffed() {
		return nil
	}
	b, err := s.f.Block(ip.Num.Addr)
	if err != nil {
		return err
	}
	return visit(b, ondisk.DinodeSize, 0)
}

// meta saves a block that is referenced as metadata, after cleaning it according to its actual
// type.
func (s *saver) meta(a uint64) error {
	if a == 0 || a >= s.f.Blocks() || !s.seen.add(a) {
		return nil
	}
	b, err := s.f.Block(a)
	if err != nil {
		return err
	}
	b = append([]byte(nil), b...)
	s.clean(b)
	return s.put(a, b)
}

// inode saves a dinode and all metadata that belongs to it.
func (s *saver) inode(a uint64) error {
	if a == 0 || a >= s.f.Blocks() || s.seen.has(a) {
		return nil
	}
	if err := s.meta(a); err != nil {
		return err
	}
	ip, err := fs.ReadInode(s.f, a)
	if err != nil {
		if !errors.Is(err, fs.ErrCorrupt) {
			return err
		}
		s.st.Damaged++
		return nil
	}
	s.st.Inodes++
	sys := s.system.has(a)
	if sys && !ip.IsDir() && ip.Flags&ondisk.DIJdata == 0 {
		return s.journal(ip)
	}
	if err := s.tree(ip, func(a uint64, data bool) error {
		switch {
		case !data || ip.IsDir():
			return s.meta(a)
		case sys && s.seen.add(a):
			b, err := s.f.Block(a)
			if err != nil {
				return err
			}
			return s.put(a, b)
		}
		return nil
	}, set{}); err != nil {
		return err
	}
	if ip.IsDir() {
		if err := s.dir(ip); err != nil {
			return err
		}
	}
	return s.damage(ip.EABlocks(func(a uint64, _ ondisk.MetaType) error { return s.meta(a) }))
}

// damage counts err and returns nil if err describes filesystem damage. It returns any other error
// unchanged.
func (s *saver) damage(err error) error {
	if errors.Is(err, fs.ErrCorrupt) || errors.Is(err, fs.ErrRange) {
		s.st.Damaged++
		return nil
	}
	return err
}

func (s *saver) dir(ip *fs.Inode) error {
	entries := func(b []byte) {
		if err := ondisk.EachEntry(b, func(e *ondisk.Entry) bool {
			if !e.Sentinel() && !s.seen.has(e.Inum.Addr) {
				s.todo = append(s.todo, e.Inum.Addr)
			}
			return true
		}); err != nil {
			s.st.Damaged++
		}
	}
	if !ip.Exhash() {
		b, err := s.f.Block(ip.Num.Addr)
		if err == nil {
			entries(b)
		}
		return err
	}
	table, err := ip.HashTable()
	if err != nil {
		return s.damage(err)
	}
	for _, a := range table {
		// Follow the chain that starts at the leaf in the table.
		for a != 0 && a < s.f.Blocks() && !s.seen.has(a) {
			if err := s.meta(a); err != nil {
				return err
			}
			b, err := s.f.Block(a)
			if err != nil {
				return err
			}
			var lf ondisk.Leaf
			if ondisk.CheckMeta(b, ondisk.TypeLF) != nil || lf.Decode(b) != nil {
				s.st.Damaged++
				break
			}
			entries(b)
			a = lf.Next
		}
	}
	return nil
}

// journal saves a journal. Copies of metadata in the journal are cleaned like the originals. A
// block without a header is journaled file data, and is kept only if a replay would write it to a
// system file.
func (s *saver) journal(ip *fs.Inode) error {
	var blocks []uint64
	if err := s.tree(ip, func(a uint64, data bool) error {
		if data {
			blocks = append(blocks, a)
			return nil
		}
		return s.meta(a)
	}, set{}); err != nil {
		return err
	}
	keep := s.live(ip)
	for _, a := range blocks {
		if !s.seen.add(a) {
			continue
		}
		b, err := s.f.Block(a)
		if err != nil {
			return err
		}
		b = append([]byte(nil), b...)
		switch t := ondisk.TypeOf(b); {
		case t == ondisk.TypeLH || t == ondisk.TypeLD || t == ondisk.TypeLB || t == ondisk.TypeRG || t == ondisk.TypeRB:
		case t.Known():
			s.clean(b)
		case !keep.has(a):
			continue
		}
		if err := s.put(a, b); err != nil {
			return err
		}
	}
	return nil
}

// live returns the blocks of a dirty journal that a replay would write to the data of system files.
// It excludes a transaction that has no header yet, because its blocks may still hold the data of
// an older transaction.
func (s *saver) live(ip *fs.Inode) set {
	out := set{}
	n, err := s.f.Journals()
	for i := 0; i < n && err == nil; i++ {
		j, err := journal.Open(s.f, i)
		if err != nil || j.Inode().Num.Addr != ip.Num.Addr {
			continue
		}
		h, err := j.Head()
		if err != nil || h.Clean() || h.Tail >= j.Blocks() || h.Blkno >= j.Blocks() {
			return out
		}
		at := func(pos uint64) uint64 { return j.Addr(uint32(pos % uint64(j.Blocks()))) }
		end := uint64(h.Blkno)
		if h.Blkno < h.Tail {
			end += uint64(j.Blocks())
		}
		for pos := uint64(h.Tail); pos < end; {
			b, err := s.f.Block(at(pos))
			if err != nil || ondisk.TypeOf(b) != ondisk.TypeLD {
				pos++
				continue
			}
			if list, err := s.g.LogEntries(b); err == nil {
				for k, e := range list {
					if s.sysData.has(e.Block) {
						out.add(at(pos + 1 + uint64(k)))
					}
				}
			}
			pos += max(1, uint64(be.Uint32(b[28:])))
		}
		return out
	}
	return out
}
