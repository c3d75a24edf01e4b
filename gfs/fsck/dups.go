package fsck

import (
	"cmp"
	"fmt"
	"maps"
	"math/bits"
	"slices"

	"github.com/blockhouse-san/blockhouse/gfs/fs"
	"github.com/blockhouse-san/blockhouse/gfs/ondisk"
)

// ref is one of several pointers to the same block.
type ref struct {
	owner  uint64 // inode
	parent uint64 // block that holds the pointer; 0 = found through a leaf or EA
	off    int
	meta   bool
}

// clone is a reference to a shared data block. It gets its own copy of the block once the bitmaps
// are correct.
type clone struct {
	ref
	src uint64
}

// checkDups assigns a single owner to every multiply claimed block. A dinode belongs to itself, a
// metadata block goes to the inode whose tree it fits best, and a data block goes to the first
// claim unless another fits better. The other claimants get a copy if the block is file data, and
// otherwise lose their reference.
//
// The blocks below a shared block are shared too, through the same pointers. Claims are therefore
// resolved from the top down. A block that only one pointer leads to is deferred until the blocks
// above it have a single owner.
func (c *checker) checkDups() error {
	touched := map[uint64]bool{}
	for len(c.dups) > 0 {
		refs := map[uint64][]ref{}
		find := func(addr uint64) error {
			return c.refs(addr, func(a uint64, r ref) {
				if c.dups[a] {
					refs[a] = append(refs[a], r)
				}
			})
		}
		if err := c.eachFile(func(addr uint64, _ bool) error { return find(addr) }); err != nil {
			return err
		}
		if err := c.each(func(ip *inode) error { return find(ip.addr) }); err != nil {
			return err
		}

		settled := 0
		for _, a := range slices.Sorted(maps.Keys(c.dups)) {
			list := refs[a]
			dinode := c.find(a) != nil
			if !dinode && len(list) > 1 && pointers(list) == 1 {
				continue
			}
			for _, r := range list {
				touched[r.owner] = true
			}
			if err := c.resolveDuplicate(a, list, dinode); err != nil {
				return err
			}
			delete(c.dups, a)
			settled++
			if len(list) > 1 && list[0].meta {
				break // the claims below this block have changed
			}
		}
		if settled == 0 { // one pointer each, so nothing is still shared
			clear(c.dups)
		}
	}

	for addr := range touched {
		if err := c.recount(addr); err != nil {
			return err
		}
	}
	return nil
}

// pointers returns the number of distinct pointers to a block. For a leaf or an attribute block, it
// counts one pointer per owner.
func pointers(list []ref) int {
	type place struct {
		parent, owner uint64
		off           int
	}
	seen := map[place]bool{}
	for _, r := range list {
		p := place{parent: r.parent, off: r.off}
		if r.parent == 0 {
			p.owner = r.owner
		}
		seen[p] = true
	}
	return len(seen)
}

// resolveDuplicate assigns block a to one of the references in list and drops the others.
func (c *checker) resolveDuplicate(a uint64, list []ref, dinode bool) error {
	slices.SortStableFunc(list, func(x, y ref) int { return cmp.Compare(x.owner, y.owner) })
	if was, ok := c.remade[a]; ok && len(list) > 1 {
		// The block was mistaken for a leaf that had lost its header, but it is file data. Restore
		// its original content.
		delete(c.remade, a)
		leaf := func(r ref) bool { return r.parent == 0 }
		for _, r := range list {
			if leaf(r) {
				if err := c.dropRef(a, r, false); err != nil {
					return err
				}
			}
		}
		list = slices.DeleteFunc(list, leaf)
		if err := c.put(a, was); err != nil {
			return err
		}
	}
	keep, best := -1, 0
	if !dinode {
		for i, r := range list {
			fit, err := c.pointerScore(a, r)
			if err != nil {
				return err
			}
			if keep < 0 || r.meta && !list[keep].meta || r.meta == list[keep].meta && fit > best {
				keep, best = i, fit
			}
		}
	}
	for i, r := range list {
		if i == keep || keep >= 0 && r.parent != 0 && r.parent == list[keep].parent && r.off == list[keep].off {
			continue
		}
		if err := c.dropRef(a, r, keep >= 0); err != nil {
			return err
		}
	}
	switch {
	case keep >= 0:
		c.blocks.set(a, ondisk.Used)
	case !dinode: // no reference is left
		c.blocks.set(a, ondisk.Free)
	}
	return nil
}

// pointerScore returns a score for how likely r is the genuine pointer to block a. A file's blocks
// are allocated consecutively, so the neighbors of a genuine pointer point to nearby blocks. For
// metadata, the score also rises if the inode's block count matches its tree, which is only true
// for the tree that belongs to the inode.
func (c *checker) pointerScore(a uint64, r ref) (int, error) {
	if r.parent == 0 {
		return 0, nil
	}
	b, err := c.f.Block(r.parent)
	if err != nil {
		return 0, err
	}
	first := ondisk.MetaHeaderSize
	if r.parent == r.owner {
		first = ondisk.DinodeSize
	}
	near, best := uint64(1<<20), 0
	score := func(other uint64) {
		if d := max(a, other) - min(a, other); other != 0 && d < near {
			near, best = d, 64-bits.LeadingZeros64(1<<20/(d+1))
		}
	}
	for _, off := range []int{r.off - 8, r.off + 8} {
		if off >= first && off+8 <= len(b) {
			score(be.Uint64(b[off:]))
		}
	}
	// The first child of an indirect block is allocated right after that block.
	if r.off == first && r.parent != r.owner {
		score(r.parent)
	}
	if !r.meta {
		return best, nil
	}
	var d ondisk.Dinode
	if b, err = c.f.Block(r.owner); err != nil {
		return 0, err
	}
	if err := d.Decode(b); err != nil {
		return 0, err
	}
	n := uint64(1)
	if err := c.refs(r.owner, func(uint64, ref) { n++ }); err != nil {
		return 0, err
	}
	if claimed, ok := c.claimed[r.owner]; ok && claimed == n || !ok && d.Blocks == n {
		best += 32
	}
	return best, nil
}

// dropRef removes reference r to block a. If clonable is set, the owner of r may later get a copy
// of the block's content.
func (c *checker) dropRef(a uint64, r ref, clonable bool) error {
	if r.parent != 0 && !r.meta && clonable && !c.isRegenerated(r.owner) {
		c.problem("Block %d is claimed by several files: cloning it for inode %d", a, r.owner)
		c.clones = append(c.clones, clone{r, a})
	} else {
		c.problem("Block %d is claimed by several inodes: removing it from inode %d", a, r.owner)
	}
	if r.parent == 0 {
		// The block is a leaf or an attribute block, so rebuild or drop the structure above it.
		return c.dropPart(r.owner, a)
	}
	b, err := c.block(r.parent)
	if err != nil {
		return err
	}
	be.PutUint64(b[r.off:], 0)
	return c.put(r.parent, b)
}

// isRegenerated reports whether the inode is a system file whose holes the repair pass fills with
// regenerated content.
func (c *checker) isRegenerated(addr uint64) bool {
	ip := c.find(addr)
	if ip == nil || !ip.system || ip.dir {
		return false
	}
	quota, err := c.f.System("quota")
	return err != nil || quota.Num.Addr != addr
}

// dropPart removes the structure that contains block a: the owner's hash table if a is a leaf, or
// the owner's extended attributes if a is an EA block.
func (c *checker) dropPart(owner, a uint64) error {
	b, err := c.block(owner)
	if err != nil {
		return err
	}
	ip := &fs.Inode{S: c.f}
	if err := ip.Decode(b); err != nil {
		return err
	}
	w := &walk{ip: ip, di: b, n: 1, visit: func(uint64, bool) {}}
	isEA := false
	if ip.Eattr != 0 {
		// This cannot fail, because the blocks were walked before.
		_ = ip.EABlocks(func(x uint64, _ ondisk.MetaType) error {
			if x == a {
				isEA = true
			}
			return nil
		})
	}
	free := func(x uint64) {
		if c.blocks.get(x) == ondisk.Used && !c.dups[x] {
			c.blocks.set(x, ondisk.Free)
		}
	}
	if isEA {
		if err := ip.EABlocks(func(x uint64, _ ondisk.MetaType) error { free(x); return nil }); err != nil {
			return err
		}
		ip.Eattr = 0
		ip.Flags &^= ondisk.DIEAIndirect
		w.change = true
		c.restrictToOwner(w)
		return c.finish(w)
	}
	if !ip.Exhash() {
		return nil // rebuilt already
	}
	var entries []fs.Entry
	if err := ip.EachLeaf(func(x uint64, blk []byte, _ *ondisk.Leaf) error {
		free(x)
		if x == a {
			return nil
		}
		return ondisk.EachEntry(blk, func(e *ondisk.Entry) bool {
			if !e.Sentinel() {
				entries = append(entries, entryOf(e))
			}
			return true
		})
	}); err != nil {
		return fmt.Errorf("directory %d: %w", owner, err)
	}
	c.problem("Directory %d has a duplicate block: rebuilding the directory from its %d entries", owner, len(entries))
	if err := c.emptyDir(w, entries); err != nil {
		return err
	}
	return c.finish(w)
}

// refs calls f for every block reference of the inode at addr.
func (c *checker) refs(addr uint64, f func(a uint64, r ref)) error {
	b, err := c.block(addr)
	if err != nil {
		return err
	}
	ip := &fs.Inode{S: c.f}
	if err := ip.Decode(b); err != nil {
		return err
	}
	var tree func(at uint64, b []byte, lvl int) error
	tree = func(at uint64, b []byte, lvl int) error {
		off := ondisk.MetaHeaderSize
		if lvl == 0 {
			off = ondisk.DinodeSize
		}
		data := lvl+1 == int(ip.Height)
		for ; off+8 <= len(b); off += 8 {
			a := be.Uint64(b[off:])
			if a == 0 || !c.valid(a) {
				continue
			}
			f(a, ref{addr, at, off, !data || ip.IsDir()})
			if data {
				continue
			}
			kid, err := c.block(a)
			if err != nil {
				return err
			}
			if ondisk.CheckMeta(kid, ondisk.TypeIN) != nil {
				continue
			}
			if err := tree(a, kid, lvl+1); err != nil {
				return err
			}
		}
		return nil
	}
	if ip.Height > 0 {
		if err := tree(addr, b, 0); err != nil {
			return err
		}
	}
	if ip.Exhash() {
		if err := ip.EachLeaf(func(a uint64, _ []byte, _ *ondisk.Leaf) error {
			f(a, ref{owner: addr, meta: true})
			return nil
		}); err != nil {
			return err
		}
	}
	return ip.EABlocks(func(a uint64, _ ondisk.MetaType) error {
		f(a, ref{owner: addr, meta: true})
		return nil
	})
}

// recount sets an inode's di_blocks to the number of blocks it references, plus the dinode.
func (c *checker) recount(addr uint64) error {
	n := uint64(1)
	if err := c.refs(addr, func(uint64, ref) { n++ }); err != nil {
		return err
	}
	b, err := c.block(addr)
	if err != nil {
		return err
	}
	var d ondisk.Dinode
	if err := d.Decode(b); err != nil {
		return err
	}
	if d.Blocks == n {
		return nil
	}
	d.Blocks = n
	if err := d.Encode(b); err != nil {
		return err
	}
	return c.put(addr, b)
}
