package fs

import (
	"fmt"
	"math/bits"

	"github.com/blockhouse-san/blockhouse/gfs/ondisk"
)

// Entry is a directory entry.
type Entry struct {
	Name string
	Inum ondisk.Inum
	Type uint16 // DT...
}

// leafAt returns the leaf pointer at index idx of the hash table.
func (ip *Inode) leafAt(idx uint64) (uint64, error) {
	var p [8]byte
	if n, err := ip.ReadAt(p[:], int64(idx*8)); n < 8 {
		return 0, fmt.Errorf("hash table of directory %d, pointer %d: %w", ip.Num.Addr, idx, err)
	}
	return be.Uint64(p[:]), nil
}

func (ip *Inode) hashIndex(name []byte) uint64 {
	return uint64(ondisk.NameHash(name)) >> (32 - ip.Depth)
}

// HashTable reads the pointers of an exhash directory.
func (ip *Inode) HashTable() ([]uint64, error) {
	n := uint64(1) << ip.Depth
	if ip.Size != n*8 {
		return nil, fmt.Errorf("directory %d: %w: depth %d does not match the hash table size of %d bytes",
			ip.Num.Addr, ErrCorrupt, ip.Depth, ip.Size)
	}
	b, err := ip.ReadAll(8 << ondisk.MaxDepth)
	if err != nil {
		return nil, err
	}
	out := make([]uint64, n)
	for i := range out {
		out[i] = be.Uint64(b[8*i:])
	}
	return out, nil
}

// leaf reads a leaf block; the bytes are valid until the next read.
func (ip *Inode) leaf(addr uint64) ([]byte, ondisk.Leaf, error) {
	var lf ondisk.Leaf
	b, err := ip.S.Block(addr)
	if err != nil {
		return nil, lf, err
	}
	if err := ondisk.CheckMeta(b, ondisk.TypeLF); err != nil {
		return nil, lf, fmt.Errorf("leaf %d of directory %d: %w: %w", addr, ip.Num.Addr, ErrCorrupt, err)
	}
	return b, lf, lf.Decode(b)
}

// maxChain limits the length of lf_next chains, so that a cycle on disk cannot cause an infinite
// loop.
const maxChain = 1 << 20

// EachLeaf calls f once for every leaf of an exhash directory, in hash table order. Chained leaves
// follow the leaf that the table points to.
func (ip *Inode) EachLeaf(f func(addr uint64, b []byte, lf *ondisk.Leaf) error) error {
	table, err := ip.HashTable()
	if err != nil {
		return err
	}
	last := uint64(0)
	for _, a := range table {
		if a == last {
			continue
		}
		last = a
		for n := 0; a != 0; n++ {
			if n > maxChain {
				return fmt.Errorf("directory %d: %w: the leaf chain contains a loop", ip.Num.Addr, ErrCorrupt)
			}
			b, lf, err := ip.leaf(a)
			if err != nil {
				return err
			}
			if err := f(a, b, &lf); err != nil {
				return err
			}
			a = lf.Next
		}
	}
	return nil
}

// EachEntry calls f for every entry, "." and ".." included, in disk order.
func (ip *Inode) EachEntry(f func(Entry) error) error {
	if !ip.IsDir() {
		return fmt.Errorf("inode %d: %w", ip.Num.Addr, ErrNotDir)
	}
	block := func(b []byte) error {
		// f may read other blocks, so the entries are copied out first.
		var list []Entry
		if err := ondisk.EachEntry(b, func(e *ondisk.Entry) bool {
			if !e.Sentinel() {
				list = append(list, Entry{string(e.Name), e.Inum, e.Type})
			}
			return true
		}); err != nil {
			return fmt.Errorf("directory %d: %w: %w", ip.Num.Addr, ErrCorrupt, err)
		}
		for _, e := range list {
			if err := f(e); err != nil {
				return err
			}
		}
		return nil
	}
	if ip.Exhash() {
		return ip.EachLeaf(func(_ uint64, b []byte, _ *ondisk.Leaf) error { return block(b) })
	}
	b, err := ip.S.Block(ip.Num.Addr)
	if err != nil {
		return err
	}
	return block(b)
}

// Lookup returns the entry with the given name, or an error that wraps ErrNotExist.
func (ip *Inode) Lookup(name string) (Entry, error) {
	_, e, err := ip.find([]byte(name))
	if err != nil {
		return Entry{}, fmt.Errorf("look up %s in directory %d: %w", name, ip.Num.Addr, err)
	}
	return Entry{name, e.Inum, e.Type}, nil
}

// find returns the block that holds the entry, and the entry.
func (ip *Inode) find(name []byte) (uint64, ondisk.Entry, error) {
	if !ip.IsDir() {
		return 0, ondisk.Entry{}, ErrNotDir
	}
	if !ip.Exhash() {
		b, err := ip.S.Block(ip.Num.Addr)
		if err != nil {
			return 0, ondisk.Entry{}, err
		}
		e, ok, err := ondisk.FindEntry(b, name)
		switch {
		case err != nil:
			err = fmt.Errorf("%w: %w", ErrCorrupt, err)
		case !ok:
			err = ErrNotExist
		}
		return ip.Num.Addr, e, err
	}
	a, err := ip.leafAt(ip.hashIndex(name))
	if err != nil {
		return 0, ondisk.Entry{}, err
	}
	for n := 0; a != 0 && n < maxChain; n++ {
		b, lf, err := ip.leaf(a)
		if err != nil {
			return 0, ondisk.Entry{}, err
		}
		e, ok, err := ondisk.FindEntry(b, name)
		if err != nil {
			return a, e, fmt.Errorf("%w: %w", ErrCorrupt, err)
		}
		if ok {
			return a, e, nil
		}
		a = lf.Next
	}
	return 0, ondisk.Entry{}, ErrNotExist
}

// Open looks up name and returns its inode.
func (ip *Inode) Open(name string) (*Inode, error) {
	e, err := ip.Lookup(name)
	if err != nil {
		return nil, err
	}
	return ReadInode(ip.S, e.Inum.Addr)
}

// AddEntry adds an entry to the directory. The caller must ensure that the name does not exist yet,
// and must update the link counts.
func (ip *Inode) AddEntry(name string, ino ondisk.Inum, typ uint16) error {
	if len(name) == 0 || len(name) > ondisk.MaxName {
		return fmt.Errorf("add entry to directory %d: invalid name length %d", ip.Num.Addr, len(name))
	}
	n := []byte(name)
	if !ip.Exhash() {
		b, err := ip.S.Dirty(ip.Num.Addr)
		if err != nil {
			return err
		}
		ok, err := ondisk.AddEntry(b, ip.Entries == 0, n, ino, typ)
		if err != nil {
			return err
		}
		if ok {
			ip.Entries++
			return ip.Put()
		}
		if err := ip.hashed(); err != nil {
			return err
		}
	}
	for {
		addr, err := ip.leafAt(ip.hashIndex(n))
		if err != nil {
			return err
		}
		done, lf, err := ip.addToLeaf(addr, n, ino, typ)
		switch {
		case err != nil || done:
			return err
		case lf.Depth < ip.Depth:
			err = ip.split(ondisk.NameHash(n), addr)
		case ip.Depth < ondisk.MaxDepth:
			err = ip.double()
		default:
			return ip.addToChain(addr, n, ino, typ)
		}
		if err != nil {
			return err
		}
	}
}

func (ip *Inode) addToLeaf(addr uint64, name []byte, ino ondisk.Inum, typ uint16) (bool, ondisk.Leaf, error) {
	_, lf, err := ip.leaf(addr)
	if err != nil {
		return false, lf, err
	}
	b, err := ip.S.Dirty(addr)
	if err != nil {
		return false, lf, err
	}
	ok, err := ondisk.AddEntry(b, lf.Entries == 0, name, ino, typ)
	if err != nil || !ok {
		return false, lf, err
	}
	lf.Entries++
	ip.Entries++
	if err := lf.Encode(b); err != nil {
		return false, lf, err
	}
	return true, lf, ip.Put()
}

// addToChain adds an entry to a chain of leaves. It is used once the hash table has reached its
// maximum depth.
func (ip *Inode) addToChain(addr uint64, name []byte, ino ondisk.Inum, typ uint16) error {
	for n := 0; n < maxChain; n++ {
		done, lf, err := ip.addToLeaf(addr, name, ino, typ)
		if err != nil || done {
			return err
		}
		if lf.Next == 0 {
			na, err := ip.newLeaf(lf.Depth)
			if err != nil {
				return err
			}
			b, err := ip.S.Dirty(addr)
			if err != nil {
				return err
			}
			lf.Next = na
			if err := lf.Encode(b); err != nil {
				return err
			}
		}
		addr = lf.Next
	}
	return fmt.Errorf("directory %d: %w: the leaf chain contains a loop", ip.Num.Addr, ErrCorrupt)
}

func (ip *Inode) newLeaf(depth uint16) (uint64, error) {
	a, err := ip.take()
	if err != nil {
		return 0, err
	}
	b, err := ip.S.NewBlock(a)
	if err != nil {
		return 0, err
	}
	lf := ondisk.Leaf{MetaHeader: ondisk.Meta(ondisk.TypeLF), Depth: depth, DirentFormat: uint32(ondisk.FormatDE),
		Inode: ip.Num.Addr}
	be.PutUint16(b[ondisk.LeafSize+20:], uint16(len(b)-ondisk.LeafSize)) // one empty record
	return a, lf.Encode(b)
}

// hashed converts a linear directory to a hashed directory. The entries move to a single leaf of
// depth 0, and every pointer of the minimum-size table points to that leaf.
func (ip *Inode) hashed() error {
	g := ip.S.Geometry()
	addr, err := ip.newLeaf(0)
	if err != nil {
		return err
	}
	leaf, err := ip.S.Dirty(addr)
	if err != nil {
		return err
	}
	di, err := ip.S.Dirty(ip.Num.Addr)
	if err != nil {
		return err
	}
	if _, err := moveEntries(di, leaf, func(uint32) bool { return true }); err != nil {
		return err
	}
	table := di[ondisk.DinodeSize:]
	clear(table)
	for i := range g.HashPtrs {
		be.PutUint64(table[8*i:], addr)
	}
	ip.Depth = uint16(bits.TrailingZeros(uint(g.HashPtrs)))
	ip.Flags |= ondisk.DIExhash
	ip.Size, ip.PayloadFormat = uint64(g.HashSize), 0
	return ip.Put()
}

// moveEntries copies the entries of a directory block whose hash satisfies chosen to an empty leaf,
// preserving their order. It returns their offsets in from, and does not remove them there.
func moveEntries(from, leaf []byte, chosen func(hash uint32) bool) ([]int, error) {
	var offs []int
	var full error
	err := ondisk.EachEntry(from, func(e *ondisk.Entry) bool {
		if e.Sentinel() || !chosen(e.Hash) {
			return true
		}
		ok, err := ondisk.AddEntry(leaf, len(offs) == 0, e.Name, e.Inum, e.Type)
		if err == nil && !ok {
			err = fmt.Errorf("%w: entries do not fit into a leaf", ErrCorrupt)
		}
		full = err
		offs = append(offs, e.Off)
		return err == nil
	})
	if err == nil {
		err = full
	}
	be.PutUint16(leaf[26:], uint16(len(offs))) // lf_entries
	return offs, err
}

// split splits a leaf on the next bit of the hash. A new leaf takes the names that have a zero in
// that bit, and the lower half of the leaf's pointers.
func (ip *Inode) split(hash uint32, addr uint64) error {
	_, lf, err := ip.leaf(addr)
	if err != nil {
		return err
	}
	lf.Depth++
	sibling, err := ip.newLeaf(lf.Depth)
	if err != nil {
		return err
	}
	// All names in the old leaf share the bits above the new bit. That prefix followed by a zero
	// selects the first pointer that changes.
	prefix := uint64(hash) >> (32 - lf.Depth) &^ 1
	ptrs := make([]byte, 8<<(ip.Depth-lf.Depth))
	for i := 0; i < len(ptrs); i += 8 {
		be.PutUint64(ptrs[i:], sibling)
	}
	if _, err := ip.WriteAt(ptrs, int64(8*prefix<<(ip.Depth-lf.Depth))); err != nil {
		return err
	}
	old, err := ip.S.Dirty(addr)
	if err != nil {
		return err
	}
	fresh, err := ip.S.Dirty(sibling)
	if err != nil {
		return err
	}
	bit := uint32(1) << (32 - lf.Depth)
	moved, err := moveEntries(old, fresh, func(h uint32) bool { return h&bit == 0 })
	if err != nil {
		return err
	}
	for _, off := range moved {
		if err := ondisk.RemoveEntry(old, off); err != nil {
			return err
		}
	}
	lf.Entries -= uint16(len(moved))
	return lf.Encode(old)
}

// double doubles the hash table by duplicating each pointer. It writes the table backward, one
// block's worth at a time, so that the new blocks are allocated where mkfs.gfs2 allocates them.
func (ip *Inode) double() error {
	old, err := ip.HashTable()
	if err != nil {
		return err
	}
	table := make([]byte, 0, 16*len(old))
	for _, a := range old {
		table = be.AppendUint64(be.AppendUint64(table, a), a)
	}
	piece := ip.S.Geometry().BlockSize
	for at := len(table) - piece; at >= 0; at -= piece {
		if _, err := ip.WriteAt(table[at:at+piece], int64(at)); err != nil {
			return err
		}
	}
	ip.Depth++
	return ip.Put()
}

// RemoveEntry removes an entry from the directory.
func (ip *Inode) RemoveEntry(name string) error {
	addr, e, err := ip.find([]byte(name))
	if err != nil {
		return fmt.Errorf("remove %s from directory %d: %w", name, ip.Num.Addr, err)
	}
	return ip.removeAt(addr, e.Off)
}

func (ip *Inode) removeAt(addr uint64, off int) error {
	b, err := ip.S.Dirty(addr)
	if err != nil {
		return err
	}
	if err := ondisk.RemoveEntry(b, off); err != nil {
		return err
	}
	if addr != ip.Num.Addr {
		be.PutUint16(b[26:], be.Uint16(b[26:])-1)
	}
	ip.Entries--
	return ip.Put()
}
