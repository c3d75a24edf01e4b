package fsck

import (
	"fmt"
	"math/bits"
	"slices"
	"sort"

	"github.com/blockhouse-san/blockhouse/gfs/fs"
	"github.com/blockhouse-san/blockhouse/gfs/ondisk"
)

// checkInodes scans the bitmaps for dinodes and walks each dinode.
func (c *checker) checkInodes() error {
	c.files = make([]files, len(c.rgs))
	if err := c.scanAll(c.checkGroup); err != nil {
		return err
	}
	if err := c.systemFirst(); err != nil {
		return err
	}
	for _, a := range c.suspects {
		if c.blocks.get(a) != ondisk.Free {
			continue
		}
		b, err := c.block(a)
		if err != nil {
			return err
		}
		// Journals contain many copies of dinodes, and such a copy carries the address of another
		// inode. A dinode whose own address field is damaged carries nearly the right address. Any
		// other suspect counts as an inode only if a directory entry refers to it.
		var d ondisk.Dinode
		if err := d.Decode(b); err != nil {
			return err
		}
		if !differsInOneByte(d.Num.Addr, a) || c.find(d.Num.Addr) != nil {
			continue
		}
		if err := c.walkOutOfOrder(a, b); err != nil {
			return err
		}
	}
	// Everything depends on the master and root directories, so load them even if the bitmap does
	// not show them.
	for _, d := range []struct {
		name string
		num  ondisk.Inum
	}{{"master", c.f.Super.Master}, {"root", c.f.Super.Root}} {
		if c.find(d.num.Addr) != nil {
			continue
		}
		ok, err := c.recover(d.num.Addr, d.num.Formal)
		if err != nil {
			return err
		}
		if !ok {
			c.unrepairable("The %s directory (inode %d) cannot be read", d.name, d.num.Addr)
		}
	}
	return nil
}

// systemFirst records the inodes below master that the scan missed because their bitmap is damaged.
// Otherwise the blocks of a journal would look free when copies of dinodes are found in them.
func (c *checker) systemFirst() error {
	master, err := c.f.Master()
	if err != nil {
		return nil // reported elsewhere
	}
	for _, name := range []string{"", "jindex", "per_node"} {
		dir := master
		if name != "" {
			if dir, err = master.Open(name); err != nil {
				continue
			}
		}
		var list []fs.Entry
		// Unreadable entries are handled in a later pass.
		_ = dir.EachEntry(func(e fs.Entry) error {
			if e.Name != "." && e.Name != ".." {
				list = append(list, e)
			}
			return nil
		})
		for _, e := range list {
			if c.find(e.Inum.Addr) != nil || c.drop[e.Inum.Addr] {
				continue
			}
			if _, err := c.recover(e.Inum.Addr, e.Inum.Formal); err != nil {
				return err
			}
		}
	}
	return nil
}

// checkGroup merges the scanner's results for resource group i, and checks the dinodes that the
// scanner did not accept.
func (c *checker) checkGroup(i int, g *group) error {
	r := &c.rgs[i]
	if !g.sound {
		if err := c.checkHeaders(i, g.bits); err != nil {
			return err
		}
		g.rest, g.zero = dinodesIn(nil, c.g, g.bits, r)
	}
	c.clean[i] = g.zero && c.freeHeader(i, g.bits)
	for _, f := range g.files.list {
		c.markDinode(r.Data0 + f.rel())
	}
	for k := range g.plain {
		c.markDinode(g.plain[k].addr)
	}
	c.maxIno = max(c.maxIno, g.top)
	c.res.Inodes += uint64(len(g.files.list) + len(g.plain))
	c.files[i] = files{g.files.base, slices.Clip(slices.Clone(g.files.list))}
	for _, x := range g.runs {
		for a := x.start; a < x.start+x.n; a++ {
			c.claim(a)
		}
	}
	// Both lists are sorted by address. Merge them so that c.inodes stays sorted.
	plain := g.plain
	before := func(a uint64) {
		k := sort.Search(len(plain), func(k int) bool { return plain[k].addr > a })
		c.inodes = append(c.inodes, plain[:k]...)
		plain = plain[k:]
	}
	if err := eachBlock(c.f, &c.buf, g.rest, func(a uint64, b []byte) error {
		before(a)
		return c.walkInode(a, b, c.g.GetState(g.bits, a-r.Data0) == ondisk.Unlinked, false)
	}); err != nil {
		return err
	}
	before(^uint64(0))
	c.cfg.Progress("inodes", uint64(i+1), uint64(len(c.rgs)))
	return nil
}

// markDinode marks a block as a dinode. An inode that claimed the block earlier will lose it.
func (c *checker) markDinode(a uint64) {
	if c.blocks.get(a) != ondisk.Free {
		c.dups[a] = true
	}
	c.blocks.set(a, ondisk.DinodeSt)
}

// claim marks a block as used, or as multiply claimed if it is already in use.
func (c *checker) claim(a uint64) {
	if c.blocks.get(a) != ondisk.Free {
		c.dups[a] = true
		return
	}
	c.blocks.set(a, ondisk.Used)
}

// dinodesIn appends to list the blocks that the bitmap marks as dinodes, linked or unlinked. It
// also reports whether the bitmap is entirely free.
func dinodesIn(list []uint64, g ondisk.Geometry, bits []byte, r *ondisk.Rindex) ([]uint64, bool) {
	zero := true
	for k := range int(r.Length) {
		off, n, first := g.BitmapSpan(k, r.Bitbytes)
		m := bits[k<<g.Shift+off:][:n]
		for j := 0; j < len(m); j++ {
			// Bitmaps mostly show free or data blocks, so skip eight bytes at a time.
			for len(m)-j >= 8 {
				w := be.Uint64(m[j:])
				zero = zero && w == 0
				if w&0xAAAAAAAAAAAAAAAA != 0 {
					break
				}
				j += 8
			}
			if j == len(m) {
				break
			}
			x := m[j]
			zero = zero && x == 0
			// The high bit of a pair is set for dinodes.
			for s := uint64(0); x != 0; s, x = s+1, x>>2 {
				if x&2 != 0 {
					list = append(list, r.Data0+first+uint64(j)*ondisk.NBBY+s)
				}
			}
		}
	}
	return list, zero
}

// groupFlags is the mask of valid resource group flags.
const groupFlags = ondisk.RGJournal | ondisk.RGMeta | ondisk.RGData | ondisk.RGNoAlloc | ondisk.RGTrimmed

// freeHeader reports whether the header of resource group i is correct for an empty group.
func (c *checker) freeHeader(i int, bits []byte) bool {
	var h ondisk.Rgrp
	r := &c.rgs[i]
	return h.Decode(bits) == nil && h.Flags&^groupFlags == 0 && h.Free == r.Data && h.Dinodes == 0 &&
		h.Data0 == r.Data0 && h.Data == r.Data && h.Bitbytes == r.Bitbytes && ondisk.RgrpCRCOK(bits)
}

// headerType returns the metadata type of block k of a resource group.
func headerType(k int) ondisk.MetaType {
	if k == 0 {
		return ondisk.TypeRG
	}
	return ondisk.TypeRB
}

// headerSound reports whether block k of a resource group has a valid header. It ignores the
// counters.
func headerSound(b []byte, k int, r *ondisk.Rindex) bool {
	var mh ondisk.MetaHeader
	t := headerType(k)
	if ondisk.CheckMeta(b, t) != nil || mh.Decode(b) != nil || mh.Format != t.Format() {
		return false
	}
	if k > 0 {
		return true
	}
	var h ondisk.Rgrp
	// Old kernels left the three fields that mirror the rindex at zero.
	return h.Decode(b) == nil && ondisk.RgrpCRCOK(b) &&
		(h.Data0 == 0 || h.Data0 == r.Data0 && h.Data == r.Data && h.Bitbytes == r.Bitbytes)
}

// checkHeaders repairs the metadata headers of a resource group's blocks, both in bits and on disk.
// The bitmaps pass checks the counters.
func (c *checker) checkHeaders(i int, bits []byte) error {
	r := &c.rgs[i]
	for k := range int(r.Length) {
		b := bits[k<<c.g.Shift : (k+1)<<c.g.Shift]
		if headerSound(b, k, r) {
			continue
		}
		t := headerType(k)
		c.problem("Resource group %d: block %d (%s) is damaged", i, r.Addr+uint64(k), t)
		ondisk.PutMeta(b, t)
		if k == 0 {
			var h ondisk.Rgrp
			if err := h.Decode(b); err != nil {
				return err
			}
			h.Data0, h.Data, h.Bitbytes = r.Data0, r.Data, r.Bitbytes
			h.Skip = 0
			if i+1 < len(c.rgs) {
				h.Skip = uint32(c.rgs[i+1].Addr - r.Addr)
			}
			if err := h.Encode(b); err != nil {
				return err
			}
			ondisk.SealRgrp(b)
		}
		if err := c.put(r.Addr+uint64(k), b); err != nil {
			return err
		}
	}
	return nil
}

// eachBlock reads the blocks of a sorted list, combining neighbors into one read, and calls visit
// for each block. The bytes are stored in buf and are valid only during the call.
func eachBlock(f *fs.FS, buf *[]byte, list []uint64, visit func(a uint64, b []byte) error) error {
	const window = 16 // blocks; small enough to be processed while in the CPU cache
	g := f.Geometry()
	if *buf == nil {
		*buf = make([]byte, window<<g.Shift)
	}
	for i := 0; i < len(list); {
		k := i + 1
		for k < len(list) && list[k]-list[k-1] <= 2 && list[k]-list[i] < window {
			k++
		}
		p := (*buf)[:(list[k-1]-list[i]+1)<<g.Shift]
		if err := f.ReadBlocks(p, list[i]); err != nil {
			return err
		}
		for _, a := range list[i:k] {
			if err := visit(a, p[(a-list[i])<<g.Shift:(a-list[i]+1)<<g.Shift]); err != nil {
				return err
			}
		}
		i = k
	}
	return nil
}

// recover records the block at addr as a dinode if it is one, although the bitmap does not mark it
// so. If the caller passes the formal number from a directory entry, the dinode takes precedence
// over a stray pointer that has claimed the block, and a damaged address field in the dinode is
// tolerated.
func (c *checker) recover(addr, formal uint64) (bool, error) {
	if !c.validPointer(addr) || c.drop[addr] {
		return false, nil
	}
	if st := c.blocks.get(addr); st != ondisk.Free && (st != ondisk.Used || formal == 0) {
		return false, nil
	}
	b, err := c.block(addr)
	if err != nil {
		return false, err
	}
	var d ondisk.Dinode
	if ondisk.CheckMeta(b, ondisk.TypeDI) != nil || d.Decode(b) != nil {
		return false, nil
	}
	if d.Num.Addr != addr && (formal == 0 || d.Num.Formal != formal || c.blocks.get(addr) != ondisk.Free) ||
		formal != 0 && !differsInOneByte(d.Num.Formal, formal) {
		return false, nil
	}
	return true, c.walkOutOfOrder(addr, b)
}

// walkOutOfOrder walks a dinode out of address order.
func (c *checker) walkOutOfOrder(addr uint64, b []byte) error {
	n := len(c.inodes)
	if err := c.walkInode(addr, b, false, true); err != nil || len(c.inodes) == n {
		return err
	}
	ip := c.inodes[n] // move it to c.extra, so that c.inodes stays sorted
	c.inodes = c.inodes[:n]
	c.extra[addr] = &ip
	return nil
}

// walk is the state of one inode's walk.
type walk struct {
	ip     *fs.Inode
	n      uint64                    // blocks found, the dinode included
	di     []byte                    // the dinode's block
	change bool                      // di must be written
	visit  func(a uint64, meta bool) // called for every block

	acl     bool // an access ACL was found
	aclLost bool // an ACL is lost, or may be
}

// walkInode checks the dinode in b and everything that it points to.
//
// Two kinds of block that are marked as dinodes are deferred until all others have been walked. The
// first carries another address, so it is a copy in a journal or is damaged. The second has no
// links but is not marked as unlinked, so it is the remains of a deleted inode or has a damaged
// link count. Either kind counts as an inode only if no other inode uses the block, and the second
// only if a directory entry refers to it. The caller sets sure once that has been established.
func (c *checker) walkInode(addr uint64, b []byte, unlinked, sure bool) error {
	if c.drop[addr] {
		return nil
	}
	ip := &fs.Inode{S: c.f}
	mended, err := c.repairDinodeHeader(addr, 0, b)
	if err != nil {
		return err
	}
	if err := ondisk.CheckMeta(b, ondisk.TypeDI); err != nil {
		c.problem("Block %d is marked as an inode, but does not contain one: %v", addr, err)
		return nil
	}
	if err := ip.Decode(b); err != nil {
		return err
	}
	if !sure && ip.Num.Addr != addr {
		c.suspects = append(c.suspects, addr)
		return nil
	}
	if !sure && !unlinked && ip.Nlink == 0 {
		return nil
	}
	w := &walk{ip: ip, n: 1, di: append([]byte(nil), b...), change: mended}
	if ip.Num.Addr != addr {
		c.problem("Inode %d records the wrong block address %d for itself", addr, ip.Num.Addr)
		ip.Num.Addr, w.change = addr, true
	}
	typ := ondisk.DirentType(ip.Mode)
	switch typ {
	case ondisk.DTFIFO, ondisk.DTChar, ondisk.DTDir, ondisk.DTBlock, ondisk.DTRegular, ondisk.DTSymlink, ondisk.DTSocket:
	default:
		c.problem("Inode %d has an invalid mode 0%o: removing the inode", addr, ip.Mode)
		return nil
	}
	if ip.Format != ondisk.FormatDI {
		c.problem("Inode %d has an invalid header format %d", addr, ip.Format)
		ip.Format, w.change = ondisk.FormatDI, true
	}
	c.markDinode(addr)
	c.res.Inodes++
	c.maxIno = max(c.maxIno, ip.Num.Formal)
	w.visit = func(a uint64, _ bool) { c.claim(a) }
	if err := c.walkAll(w); err != nil {
		return err
	}
	if w.n != ip.Blocks {
		c.problem("Inode %d uses %d blocks, but its block count is %d", addr, w.n, ip.Blocks)
		c.claimed[addr] = ip.Blocks
		ip.Blocks, w.change = w.n, true
	}
	if !c.valid(ip.GoalMeta) && ip.Flags&ondisk.DISystem == 0 {
		c.problem("Inode %d: allocation goal %d is outside the filesystem", addr, ip.GoalMeta)
		ip.GoalMeta, w.change = addr, true
	}
	if err := c.finish(w); err != nil {
		return err
	}
	c.inodes = append(c.inodes, inode{
		addr: addr, formal: ip.Num.Formal, nlink: ip.Nlink, typ: typ, unlinked: unlinked, dir: typ == ondisk.DTDir,
		system: ip.Flags&ondisk.DISystem != 0,
	})
	return nil
}

// finish writes the dinode if it was changed.
func (c *checker) finish(w *walk) error {
	if !w.change {
		return nil
	}
	if err := w.ip.Encode(w.di); err != nil {
		return err
	}
	return c.put(w.ip.Num.Addr, w.di)
}

// walkAll visits the tree, the leaves and the attributes of an inode and
// repairs what can be repaired in place.
func (c *checker) walkAll(w *walk) error {
	ip := w.ip
	if fl := soundFlags(&ip.Dinode); fl != ip.Flags {
		c.problem("Inode %d has invalid flags %#x: changing them to %#x", ip.Num.Addr, ip.Flags, fl)
		ip.Flags, w.change = fl, true
	}
	if int(ip.Height) > ondisk.MaxHeight || ip.Height > uint16(c.g.HeightBlocks(1<<63)) {
		c.problem("Inode %d has an invalid metadata tree height %d: discarding its contents", ip.Num.Addr, ip.Height)
		clear(w.di[ondisk.DinodeSize:])
		ip.Height, ip.Size, w.change = 0, 0, true
	}
	if ip.Depth != 0 && !ip.Exhash() {
		c.problem("Inode %d has no hash table, but records a hash table depth of %d", ip.Num.Addr, ip.Depth)
		ip.Depth, w.change = 0, true
	}
	if ip.Stuffed() && !ip.IsDir() && ip.Size > uint64(c.g.StuffedMax()) {
		c.problem("Inode %d has no data blocks and can hold at most %d bytes, but its size is %d", ip.Num.Addr,
			c.g.StuffedMax(), ip.Size)
		ip.Size, w.change = uint64(c.g.StuffedMax()), true
	}
	if !ip.Stuffed() {
		changed, err := c.walkTree(w, w.di, 0)
		if err != nil {
			return err
		}
		w.change = w.change || changed
	}
	if ip.IsDir() {
		if err := c.walkDir(w); err != nil {
			return err
		}
	}
	if ip.Eattr != 0 {
		return c.walkEA(w)
	}
	return nil
}

// soundFlags returns the dinode's flags without those that contradict its other fields. The kernel
// withdraws from the filesystem if it reads a file that claims to have a hash table.
func soundFlags(d *ondisk.Dinode) uint32 {
	const known = ondisk.DIJdata | ondisk.DIExhash | ondisk.DIUnused | ondisk.DIEAIndirect | ondisk.DIDirectIO |
		ondisk.DIImmutable | ondisk.DIAppendOnly | ondisk.DINoAtime | ondisk.DISync | ondisk.DISystem |
		ondisk.DITopDir | ondisk.DITruncInProg | ondisk.DIInheritDIO | ondisk.DIInheritJdata
	fl := d.Flags
	if fl&^known != 0 { // garbage, so keep only the flags that the passes can verify
		fl &= ondisk.DIJdata | ondisk.DIExhash | ondisk.DIEAIndirect | ondisk.DISystem
	}
	if d.Mode&ondisk.ModeMask != ondisk.ModeDir {
		fl &^= ondisk.DIExhash
	}
	if d.Eattr == 0 {
		fl &^= ondisk.DIEAIndirect
	}
	return fl
}

// walkTree visits the blocks that the pointers in b lead to. It clears invalid pointers and reports
// whether it changed b.
func (c *checker) walkTree(w *walk, b []byte, lvl int) (bool, error) {
	off := ondisk.MetaHeaderSize
	if lvl == 0 {
		off = ondisk.DinodeSize
	}
	data := lvl+1 == int(w.ip.Height)
	changed := false
	for ; off+8 <= len(b); off += 8 {
		a := be.Uint64(b[off:])
		if a == 0 {
			continue
		}
		var kid []byte
		bad := ""
		switch {
		case !c.validPointer(a):
			bad = "is outside the filesystem"
		case a == w.ip.Num.Addr:
			bad = "is the inode itself"
		case !data || w.ip.IsDir():
			var err error
			if kid, err = c.block(a); err != nil {
				return changed, err
			}
			want := ondisk.TypeIN
			if data {
				want = ondisk.TypeJD
			}
			if err := ondisk.CheckMeta(kid, want); err != nil {
				bad = fmt.Sprintf("is not a valid %s block: %v", want, err)
			} else if below := int(w.ip.Height) - lvl - 2; below > 0 {
				ok, err := c.hasIndirectLevels(kid, below)
				if err != nil {
					return changed, err
				}
				if !ok {
					bad = "does not lead to the indirect blocks expected at this tree level"
				}
			}
		}
		if bad != "" {
			c.problem("Inode %d: block %d %s: clearing the pointer", w.ip.Num.Addr, a, bad)
			be.PutUint64(b[off:], 0)
			changed = true
			continue
		}
		w.n++
		w.visit(a, !data)
		if data {
			continue
		}
		sub, err := c.walkTree(w, kid, lvl+1)
		if err != nil {
			return changed, err
		}
		if sub {
			if err := c.put(a, kid); err != nil {
				return changed, err
			}
		}
	}
	return changed, nil
}

// hasIndirectLevels reports whether the indirect block b leads to further indirect blocks, down to
// a depth of more levels. A block that leads only to other kinds of block belongs to another file
// or another level of the tree, so its pointers must not be cleared.
func (c *checker) hasIndirectLevels(b []byte, more int) (bool, error) {
	some := false
	for off := ondisk.MetaHeaderSize; off+8 <= len(b); off += 8 {
		a := be.Uint64(b[off:])
		if a == 0 || !c.valid(a) {
			continue
		}
		some = true
		kid, err := c.f.Block(a)
		if err != nil {
			return false, err
		}
		if ondisk.CheckMeta(kid, ondisk.TypeIN) != nil {
			continue
		}
		if more == 1 {
			return true, nil
		}
		if ok, err := c.hasIndirectLevels(kid, more-1); ok || err != nil {
			return ok, err
		}
	}
	return !some, nil
}

// walkDir checks the structure of a directory: the hash table and its leaves, or the entries in the
// dinode. A damaged directory is emptied here. Its entries are kept in memory and added back once
// the bitmaps are correct.
func (c *checker) walkDir(w *walk) error {
	ip := w.ip
	if ip.Flags&ondisk.DIExhash == 0 {
		return c.walkLinear(w)
	}
	// Write the dinode first, so that the reads below see the pointers that walkTree cleared.
	if w.change {
		if err := c.finish(w); err != nil {
			return err
		}
	}
	// The dinode records the table's length twice, as depth and as size. If the two disagree, the
	// leaves show which is correct.
	t, err := c.readHash(ip, false)
	if err == nil && t.bad != "" {
		t, err = c.readHash(ip, true)
	}
	if err != nil {
		return err
	}
	if t.bad != "" {
		depth, size := ip.Depth, ip.Size
		for _, d := range []uint16{depth, uint16(bits.Len64(size/8) - 1)} {
			if d == 0 || d > ondisk.MaxDepth || d == depth && size == 8<<d {
				continue
			}
			ip.Depth, ip.Size = d, 8<<d
			other, err := c.readHash(ip, true)
			if err != nil {
				return err
			}
			if other.bad == "" {
				c.problem("Directory %d records a hash table of depth %d and %d bytes, but its leaves match depth %d",
					ip.Num.Addr, depth, size, d)
				t, w.change = other, true
				break
			}
			if len(other.entries) > len(t.entries) {
				t = other
			}
			ip.Depth, ip.Size = depth, size
		}
	}
	if t.bad != "" {
		c.problem("Directory %d: %s: rebuilding the directory from its %d entries", ip.Num.Addr, t.bad, len(t.entries))
		return c.emptyDir(w, t.entries)
	}
	for _, a := range t.chain {
		w.n++
		w.visit(a, true)
	}
	if t.n != ip.Entries {
		c.problem("Directory %d has %d entries, but its entry count is %d", ip.Num.Addr, t.n, ip.Entries)
		ip.Entries, w.change = t.n, true
	}
	return nil
}

// hashedDir is the content of a directory that has a hash table. If the directory is damaged, bad
// describes a defect and entries holds only the entries that could be read.
type hashedDir struct {
	bad     string
	n       uint32     // number of entries
	entries []fs.Entry // only if requested
	chain   []uint64   // its leaves
}

// readHash reads all leaves of a directory and validates them against its depth and size. It
// collects the entries only if keep is set, because millions of names take a lot of memory.
func (c *checker) readHash(ip *fs.Inode, keep bool) (hashedDir, error) {
	switch {
	case ip.Depth == 0 || ip.Depth > ondisk.MaxDepth:
		return hashedDir{bad: fmt.Sprintf("invalid hash table depth %d", ip.Depth)}, nil
	case ip.Size != 8<<ip.Depth:
		return hashedDir{bad: fmt.Sprintf("depth %d does not match the hash table size of %d bytes", ip.Depth, ip.Size)}, nil
	}
	r := hashReader{c: c, ip: ip, keep: keep}
	table, err := ip.HashTable()
	if err != nil {
		if !damaged(err) {
			return r.out, err
		}
		r.out.bad = err.Error()
	}

	seen := map[uint64]bool{}
	for _, l := range runsOf(table) {
		for a, hop := l.addr, 0; a != 0 || hop == 0; hop++ {
			if !c.validPointer(a) || seen[a] {
				r.out.bad = fmt.Sprintf("hash table pointer %d to leaf %d is invalid or duplicated", l.first, a)
				break
			}
			seen[a] = true
			if a, err = r.leaf(l, a, hop); err != nil {
				return r.out, err
			}
		}
	}
	for _, l := range r.lost {
		if err := r.rebuildHeaderless(l); err != nil {
			return r.out, err
		}
	}
	return r.out, nil
}

// hashReader reads the leaves of one directory.
type hashReader struct {
	c    *checker
	ip   *fs.Inode
	keep bool // collect the entries
	out  hashedDir
	lost []leafRun // leaves without a header
}

// leafRun is a leaf and the n consecutive hash table pointers to it, starting at index first.
type leafRun struct {
	addr  uint64
	first int
	n     int
}

func runsOf(table []uint64) (out []leafRun) {
	for i, a := range table {
		if k := len(out); k > 0 && out[k-1].addr == a {
			out[k-1].n++
			continue
		}
		out = append(out, leafRun{a, i, 1})
	}
	return out
}

// leaf reads the leaf at block a, which is hop links down the chain that starts at l. It returns
// the address of the next leaf, or 0 if there is none.
func (r *hashReader) leaf(l leafRun, a uint64, hop int) (next uint64, err error) {
	b, err := r.c.f.Block(a)
	if err != nil {
		return 0, err
	}
	var lf ondisk.Leaf
	if err := ondisk.CheckMeta(b, ondisk.TypeLF); err != nil || lf.Decode(b) != nil {
		if hop == 0 && ondisk.TypeOf(b) == ondisk.TypeNone {
			r.lost = append(r.lost, l)
			return 0, nil
		}
		r.out.bad = fmt.Sprintf("block %d is not a valid leaf: %v", a, err)
		return 0, nil
	}
	r.out.chain = append(r.out.chain, a)
	fits := lf.Depth <= r.ip.Depth && 1<<(r.ip.Depth-lf.Depth) == l.n && l.first%l.n == 0
	if hop == 0 && !fits {
		r.out.bad = fmt.Sprintf("leaf %d of depth %d does not match its %d pointers starting at index %d in a hash "+
			"table of depth %d", a, lf.Depth, l.n, l.first, r.ip.Depth)
	}
	n, whole, had, was := uint16(0), true, len(r.out.entries), r.out.bad
	err = ondisk.EachEntry(b, func(e *ondisk.Entry) bool {
		if e.Sentinel() {
			return true
		}
		n++
		if !validName(e.Name) {
			r.out.bad, whole = fmt.Sprintf("entry %q in leaf %d has an invalid name", e.Name, a), false
		} else if h := ondisk.NameHash(e.Name); h != e.Hash {
			r.out.bad, whole = fmt.Sprintf("entry %q in leaf %d has hash %08X, expected %08X", e.Name, a, e.Hash, h), false
		} else if idx := int(uint64(h) >> (32 - r.ip.Depth)); idx < l.first || idx >= l.first+l.n {
			r.out.bad = fmt.Sprintf("entry %q is in the wrong leaf %d", e.Name, a)
		}
		if r.keep {
			r.out.entries = append(r.out.entries, entryOf(e))
		}
		return true
	})
	r.out.n += uint32(n)
	if err != nil {
		r.out.bad, whole = fmt.Sprintf("leaf %d: %v", a, err), false
	}
	if k := int(lf.Entries) - int(n); whole && k > 0 && len(hiddenEntries(b)) == k {
		r.out.bad, whole = fmt.Sprintf("leaf %d contains %d unreachable entries", a, k), false
	}
	if !whole && fits {
		// An entry that hashes to another leaf is either a copy or has a damaged name. Remember the
		// name, and use it if the inode turns out to have no other.
		list := records(b, int(lf.Entries))
		list = slices.DeleteFunc(list, func(e fs.Entry) bool {
			in := inLeaf(r.ip, e.Name, l.first, l.n)
			if !in {
				r.c.maybe[e.Inum.Addr] = name{r.ip.Num.Addr, e.Name}
			}
			return !in
		})
		anew, err := r.c.rewriteLeaf(r.ip, a, lf, l.first, list)
		if err != nil {
			return 0, err
		}
		if anew {
			r.c.problem("Directory %d: %s: rebuilding the leaf from its %d entries", r.ip.Num.Addr, r.out.bad, len(list))
			r.out.bad, whole = was, true
			r.out.n += uint32(len(list)) - uint32(n)
			n, lf.Entries = uint16(len(list)), uint16(len(list))
			if r.keep {
				r.out.entries = append(r.out.entries[:had], list...)
			}
		}
	}
	if !whole && r.keep {
		r.out.entries = append(r.out.entries[:had], records(b, int(lf.Entries))...)
	}
	if whole && n != lf.Entries {
		r.c.problem("Directory %d: leaf %d has %d entries, but its entry count is %d", r.ip.Num.Addr, a, n, lf.Entries)
		lf.Entries = n
		b = slices.Clone(b) // b belongs to the cache
		if err := lf.Encode(b); err != nil {
			return 0, err
		}
		if err := r.c.put(a, b); err != nil {
			return 0, err
		}
	}
	return lf.Next, nil
}

// rebuildHeaderless rebuilds a leaf that has lost its header. The records in the leaf may still be
// intact.
func (r *hashReader) rebuildHeaderless(l leafRun) error {
	b, err := r.c.block(l.addr)
	if err != nil {
		return err
	}
	lf := ondisk.Leaf{
		MetaHeader: ondisk.Meta(ondisk.TypeLF), Depth: r.ip.Depth - uint16(bits.Len(uint(l.n))-1),
		DirentFormat: uint32(ondisk.FormatDE), Inode: r.ip.Num.Addr,
	}
	was := slices.Clone(b)
	if err := lf.Encode(b); err != nil {
		return err
	}
	list := slices.DeleteFunc(records(b, -1), func(e fs.Entry) bool { return !inLeaf(r.ip, e.Name, l.first, l.n) })
	if r.out.bad == "" && bits.OnesCount(uint(l.n)) == 1 && l.first%l.n == 0 {
		anew, err := r.c.rewriteLeaf(r.ip, l.addr, lf, l.first, list)
		if err != nil {
			return err
		}
		if anew {
			r.c.problem("Directory %d: block %d is not a valid leaf: rebuilding the leaf from its %d entries",
				r.ip.Num.Addr, l.addr, len(list))
			r.c.remade[l.addr] = was
			r.out.chain = append(r.out.chain, l.addr)
			r.out.n += uint32(len(list))
			return nil
		}
	}
	r.out.bad = fmt.Sprintf("block %d is not a valid leaf", l.addr)
	if r.keep {
		r.out.entries = append(r.out.entries, list...)
	}
	return nil
}

// inLeaf reports whether name hashes to one of the n table pointers that start at index first.
func inLeaf(ip *fs.Inode, name string, first, n int) bool {
	i := int(uint64(ondisk.NameHash([]byte(name))) >> (32 - ip.Depth))
	return i >= first && i < first+n
}

// rewriteLeaf rewrites a leaf with the given entries, so that the rest of the directory can stay
// unchanged. It returns false and writes nothing unless all the entries belong in that leaf.
func (c *checker) rewriteLeaf(ip *fs.Inode, a uint64, lf ondisk.Leaf, first int, list []fs.Entry) (bool, error) {
	b := make([]byte, c.g.BlockSize)
	lf.Entries = uint16(len(list))
	if err := lf.Encode(b); err != nil {
		return false, err
	}
	be.PutUint16(b[ondisk.LeafSize+20:], uint16(len(b)-ondisk.LeafSize)) // one empty record
	names := map[string]bool{}
	for i, e := range list {
		if names[e.Name] || !inLeaf(ip, e.Name, first, 1<<(ip.Depth-lf.Depth)) {
			return false, nil
		}
		names[e.Name] = true
		if ok, err := ondisk.AddEntry(b, i == 0, []byte(e.Name), e.Inum, e.Type); err != nil || !ok {
			return false, err
		}
	}
	return true, c.put(a, b)
}

func (c *checker) walkLinear(w *walk) error {
	ip := w.ip
	var entries []fs.Entry
	bad := ""
	if ip.Height != 0 {
		bad = fmt.Sprintf("the height is %d, but there is no hash table", ip.Height)
	} else {
		err := ondisk.EachEntry(w.di, func(e *ondisk.Entry) bool {
			if e.Sentinel() {
				return true
			}
			if !validName(e.Name) {
				bad = fmt.Sprintf("entry %q has an invalid name", e.Name)
			} else if h := ondisk.NameHash(e.Name); h != e.Hash {
				bad = fmt.Sprintf("entry %q has hash %08X, expected %08X", e.Name, e.Hash, h)
			}
			entries = append(entries, entryOf(e))
			return true
		})
		if err != nil {
			bad = err.Error()
		}
		if k := int(ip.Entries) - len(entries); bad == "" && k > 0 && len(hiddenEntries(w.di)) == k {
			bad = fmt.Sprintf("%d entries are unreachable", k)
		}
		if bad != "" {
			entries = records(w.di, int(ip.Entries))
		}
	}
	if bad != "" {
		c.problem("Directory %d: %s: rebuilding the directory from its %d entries", ip.Num.Addr, bad, len(entries))
		return c.emptyDir(w, entries)
	}
	if n := uint32(len(entries)); n != ip.Entries {
		c.problem("Directory %d has %d entries, but its entry count is %d", ip.Num.Addr, n, ip.Entries)
		ip.Entries, w.change = n, true
	}
	if ip.Size != uint64(c.g.StuffedMax()) {
		c.problem("Directory %d has size %d, expected %d", ip.Num.Addr, ip.Size, c.g.StuffedMax())
		ip.Size, w.change = uint64(c.g.StuffedMax()), true
	}
	return nil
}

// emptyDir turns a directory into an empty linear directory and saves its entries for the repair
// pass. It unmarks the blocks of the directory's tree, which would otherwise still be marked as
// used in the bitmaps pass.
func (c *checker) emptyDir(w *walk, entries []fs.Entry) error {
	ip := w.ip
	if ip.Height > 0 {
		if _, err := c.walkTree(&walk{ip: ip, di: w.di, visit: func(a uint64, _ bool) {
			w.n--
			if c.blocks.get(a) == ondisk.Used && !c.dups[a] {
				c.blocks.set(a, ondisk.Free)
			}
		}}, w.di, 0); err != nil {
			return err
		}
	}
	parent := ip.Num
	var keep []fs.Entry
	for _, e := range entries {
		switch e.Name {
		case ".":
		case "..":
			parent = e.Inum
		default:
			keep = append(keep, e)
		}
	}
	c.salvage[ip.Num.Addr] = keep
	ip.Flags &^= ondisk.DIExhash
	ip.Height, ip.Depth, ip.Entries = 0, 0, 2
	ip.Size, ip.PayloadFormat = uint64(c.g.StuffedMax()), uint32(ondisk.FormatDE)
	w.change = true
	clear(w.di[ondisk.DinodeSize:])
	if err := ip.Encode(w.di); err != nil {
		return err
	}
	return ondisk.InitDir(w.di, ip.Num, parent)
}
