package fsck

import (
	"errors"
	"fmt"

	"github.com/blockhouse-san/blockhouse/gfs/fs"
	"github.com/blockhouse-san/blockhouse/gfs/ondisk"
)

// checkDirs walks the directory trees below master and root and validates each entry. It checks
// unreachable directories last.
func (c *checker) checkDirs() error {
	done := map[uint64]bool{}
	var queue []uint64
	for _, top := range []uint64{c.f.Super.Master.Addr, c.f.Super.Root.Addr} {
		if ip := c.find(top); ip != nil && ip.dir {
			if ip.unlinked {
				c.problem("Inode %d is marked as unlinked, but is the master or root directory", top)
				ip.unlinked = false
			}
			ip.parent = top
			queue = append(queue, top)
		}
	}
	run := func() error {
		for n := 0; len(queue) > 0; n++ {
			if err := c.ctx.Err(); err != nil {
				return err
			}
			addr := queue[0]
			queue = queue[1:]
			if done[addr] {
				continue
			}
			done[addr] = true
			sub, err := c.checkDir(addr)
			if err != nil {
				return err
			}
			for _, child := range sub {
				// In a detached tree, a directory may have been checked before its parent was known.
				if done[child] {
					if err := c.checkParent(child); err != nil {
						return err
					}
				}
			}
			queue = append(queue, sub...)
			c.cfg.Progress("directories", uint64(len(done)), uint64(len(done)+len(queue)))
		}
		return nil
	}
	if err := run(); err != nil {
		return err
	}
	if err := c.unlinkedByMistake(); err != nil {
		return err
	}
	// Queue all unreachable directories. The top of a detached tree is the directory that has no
	// entry anywhere, so the tops are known only after the entries of all these directories have
	// been checked.
	if err := c.each(func(ip *inode) error {
		if ip.dir && !done[ip.addr] && !ip.unlinked {
			queue = append(queue, ip.addr)
		}
		return nil
	}); err != nil {
		return err
	}
	if err := run(); err != nil {
		return err
	}
	// Inodes that were found through directory entries may have claimed blocks already in use.
	return c.checkDups()
}

// unlinkedByMistake corrects inodes that the bitmap marks as unlinked although their link count is
// not zero. An inode whose last name was removed while it was open has a link count of zero.
func (c *checker) unlinkedByMistake() error {
	return c.each(func(ip *inode) error {
		if ip.unlinked && ip.nlink > 0 && ip.found == 0 {
			c.problem("Inode %d is marked as unlinked, but has a link count of %d", ip.addr, ip.nlink)
			ip.unlinked = false
		}
		return nil
	})
}

// checkDir validates the entries of one directory and returns its subdirectories.
func (c *checker) checkDir(addr uint64) ([]uint64, error) {
	if keep, ok := c.salvage[addr]; ok {
		return c.checkSalvaged(addr, keep)
	}
	d, err := fs.ReadInode(c.f, addr)
	if err != nil {
		return nil, err
	}
	self := c.find(addr)
	var sub []uint64
	var bad []string
	types := map[string]uint16{} // corrected entry types, by name
	dot, dotdot := false, false
	err = eachName(d, func(e *ondisk.Entry, twice bool) error {
		switch string(e.Name) {
		case ".":
			dot = true
			if e.Inum != d.Num {
				c.problem("Directory %d: \".\" points to inode %d instead of the directory itself", addr, e.Inum.Addr)
				bad = append(bad, string(e.Name))
				dot = false
				return nil
			}
			self.found++
			return nil
		case "..":
			if e.Type != ondisk.DTDir {
				c.problem("Directory %d: \"..\" has file type %d instead of directory", addr, e.Type)
				bad = append(bad, string(e.Name))
				return nil
			}
			dotdot = true
			return nil // checked later, by checkParent
		}
		if twice {
			c.problem("Directory %d: duplicate entry %q", addr, e.Name)
			bad = append(bad, string(e.Name))
			return nil
		}
		if c.named(e.Inum, e.Type) {
			return nil
		}
		ip, ok, err := c.checkEntry(addr, entryOf(e))
		if err != nil {
			return err
		}
		if !ok {
			bad = append(bad, string(e.Name))
			return nil
		}
		if ip.typ != e.Type {
			types[string(e.Name)] = ip.typ
		}
		if ip.dir {
			sub = append(sub, ip.addr)
		}
		return nil
	})
	if err != nil {
		if errors.Is(err, fs.ErrCorrupt) {
			return sub, fmt.Errorf("directory %d is unreadable although it passed the inode check: %w", addr, err)
		}
		return sub, err
	}
	for name, t := range types {
		if err := c.editEntry(d, name, func(e *ondisk.Dirent) { e.Type = t }); err != nil {
			return sub, err
		}
	}
	if len(bad) > 0 || !dot || !dotdot {
		if err := c.fixDir(d, bad, dot, dotdot); err != nil {
			return sub, err
		}
		if !dot {
			self.found++
		}
	}
	return sub, c.checkParent(addr)
}

// eachName calls f for every entry of a directory, with twice set if the name is a duplicate. Equal
// names have equal hashes and are therefore stored in the same chain of leaves. So eachName
// compares names only after it has seen a hash twice, and it resets its state for each chain.
func eachName(d *fs.Inode, f func(e *ondisk.Entry, twice bool) error) error {
	hashes := map[uint32]bool{}
	var names map[string]bool // nil until a hash occurs twice
	var chain [][]byte
	block := func(b []byte) error {
		chain = append(chain, b)
		var inner error
		err := ondisk.EachEntry(b, func(e *ondisk.Entry) bool {
			if e.Sentinel() {
				return true
			}
			twice := false
			if names == nil && hashes[e.Hash] {
				names = before(chain, e.Off)
			}
			if names != nil {
				twice = names[string(e.Name)]
				names[string(e.Name)] = true
			}
			hashes[e.Hash] = true
			inner = f(e, twice)
			return inner == nil
		})
		if inner != nil {
			return inner
		}
		if err != nil {
			return fmt.Errorf("directory %d: %w: %w", d.Num.Addr, fs.ErrCorrupt, err)
		}
		return nil
	}
	if !d.Exhash() {
		b, err := d.S.Block(d.Num.Addr)
		if err != nil {
			return err
		}
		return block(b)
	}
	next := uint64(0) // next leaf in the chain
	return d.EachLeaf(func(a uint64, b []byte, lf *ondisk.Leaf) error {
		if a != next {
			clear(hashes)
			names, chain = nil, chain[:0]
		}
		next = lf.Next
		return block(b)
	})
}

// before returns the names in a chain of leaves that precede offset off of the last leaf.
func before(chain [][]byte, off int) map[string]bool {
	names := map[string]bool{}
	for i, b := range chain {
		// This cannot fail, because the caller has already parsed these entries.
		_ = ondisk.EachEntry(b, func(e *ondisk.Entry) bool {
			if i == len(chain)-1 && e.Off == off {
				return false
			}
			if !e.Sentinel() {
				names[string(e.Name)] = true
			}
			return true
		})
	}
	return names
}

// checkEntry reports whether a directory entry validly refers to an inode. If so, it counts the
// link and returns the inode.
func (c *checker) checkEntry(dir uint64, e fs.Entry) (*inode, bool, error) {
	ip := c.find(e.Inum.Addr)
	if ip == nil {
		ok, err := c.recover(e.Inum.Addr, e.Inum.Formal)
		if err != nil {
			return nil, false, err
		}
		if !ok {
			c.problem("Directory %d: entry %q points to block %d, which is not an inode: removing the entry", dir,
				e.Name, e.Inum.Addr)
			return nil, false, nil
		}
		if ip = c.find(e.Inum.Addr); ip == nil {
			return nil, false, nil // invalid mode, already reported
		}
		c.problem("Inode %d has a directory entry, but is not marked as an inode in the bitmap or has a link count of 0", e.Inum.Addr)
	}
	if ip.formal == 0 && e.Inum.Formal != 0 {
		c.problem("Inode %d has no formal inode number: using the number from its directory entry %q", ip.addr, e.Name)
		if err := c.setFormal(ip, e.Inum.Formal); err != nil {
			return nil, false, err
		}
	}
	switch {
	case ip.formal != e.Inum.Formal:
		if differsInOneByte(ip.formal, e.Inum.Formal) {
			c.maybe[ip.addr] = name{dir, e.Name}
		}
		c.problem("Directory %d: entry %q refers to inode %d/%d, but that inode has the formal number %d: removing the entry",
			dir, e.Name, e.Inum.Formal, e.Inum.Addr, ip.formal)
		return nil, false, nil
	case ip.dir && ip.parent != 0:
		c.problem("Directory %d: entry %q is a second link to directory %d: removing the entry", dir, e.Name, ip.addr)
		return nil, false, nil
	case ip.dir && c.closesCycle(dir, ip):
		c.problem("Directory %d: entry %q makes directory %d its own ancestor: removing the entry", dir, e.Name, ip.addr)
		return nil, false, nil
	case ip.typ != e.Type:
		c.problem("Directory %d: entry %q has file type %d, but inode %d has file type %d", dir, e.Name, e.Type, ip.addr, ip.typ)
	}
	ip.found++
	if ip.unlinked {
		c.problem("Inode %d is marked as unlinked, but has the name %q in directory %d", ip.addr, e.Name, dir)
		ip.unlinked = false
	}
	if ip.dir {
		ip.parent = dir
	}
	if up := c.find(dir); ip.system && up != nil && !up.system {
		c.problem("Inode %d is marked as a system inode, but has the name %q in ordinary directory %d", ip.addr, e.Name, dir)
		ip.system = false
		return ip, true, c.editInode(ip.addr, func(d *ondisk.Dinode) { d.Flags &^= ondisk.DISystem })
	}
	return ip, true, nil
}

// closesCycle reports whether dir is the directory child, which has no parent yet, or is below it.
func (c *checker) closesCycle(dir uint64, child *inode) bool {
	if child.found == 0 { // its entries have not been checked, so nothing is known to be below it
		return dir == child.addr
	}
	for up := c.find(dir); up != nil && up.parent != 0 && up.parent != dir; up = c.find(dir) {
		dir = up.parent
	}
	return dir == child.addr
}

func (c *checker) setFormal(ip *inode, n uint64) error {
	ip.formal = n
	return c.editInode(ip.addr, func(d *ondisk.Dinode) { d.Num.Formal = n })
}

func (c *checker) editInode(addr uint64, change func(d *ondisk.Dinode)) error {
	b, err := c.block(addr)
	if err != nil {
		return err
	}
	var d ondisk.Dinode
	if err := d.Decode(b); err != nil {
		return err
	}
	change(&d)
	if err := d.Encode(b); err != nil {
		return err
	}
	return c.put(addr, b)
}

// checkParent corrects ".." to match the directory in which this directory was found, and counts
// the link for that parent. The repair pass handles directories without a parent.
func (c *checker) checkParent(addr uint64) error {
	self := c.find(addr)
	if self.parent == 0 {
		return nil
	}
	if p := c.find(self.parent); p != nil {
		p.found++
	}
	d, err := fs.ReadInode(c.f, addr)
	if err != nil {
		return err
	}
	e, err := d.Lookup("..")
	if err != nil {
		return err
	}
	want := c.inum(self.parent)
	if e.Inum == want {
		return nil
	}
	c.problem("Directory %d: \"..\" points to inode %d, but the parent directory is %d", addr, e.Inum.Addr, self.parent)
	return c.setEntry(d, "..", want)
}

func (c *checker) inum(addr uint64) ondisk.Inum {
	if ip := c.find(addr); ip != nil {
		return ondisk.Inum{Formal: ip.formal, Addr: addr}
	}
	return ondisk.Inum{Addr: addr}
}

// editor is an fs.Store for changes that allocate no blocks. Its flush method writes the modified
// blocks in place.
type editor struct {
	*fs.FS
	c     *checker
	dirty map[uint64][]byte
}

func (c *checker) editor() *editor { return &editor{c.f, c, map[uint64][]byte{}} }

func (e *editor) Block(a uint64) ([]byte, error) {
	if b := e.dirty[a]; b != nil {
		return b, nil
	}
	return e.FS.Block(a)
}

func (e *editor) Dirty(a uint64) ([]byte, error) {
	if b := e.dirty[a]; b != nil {
		return b, nil
	}
	b, err := e.c.block(a)
	if err == nil {
		e.dirty[a] = b
	}
	return b, err
}

// NewBlock returns a zeroed buffer to replace a block whose content is lost.
func (e *editor) NewBlock(a uint64) ([]byte, error) {
	b := make([]byte, e.Geometry().BlockSize)
	e.dirty[a] = b
	return b, nil
}

func (e *editor) flush() error {
	for a, b := range e.dirty {
		if err := e.c.put(a, b); err != nil {
			return err
		}
	}
	clear(e.dirty)
	return nil
}

// setEntry replaces the inode of an entry in place.
func (c *checker) setEntry(d *fs.Inode, name string, to ondisk.Inum) error {
	return c.editEntry(d, name, func(e *ondisk.Dirent) { e.Inum = to })
}

// editEntry modifies a directory entry in place.
func (c *checker) editEntry(d *fs.Inode, name string, change func(e *ondisk.Dirent)) error {
	blocks := []uint64{d.Num.Addr}
	if d.Exhash() {
		blocks = blocks[:0]
		if err := d.EachLeaf(func(a uint64, _ []byte, _ *ondisk.Leaf) error {
			blocks = append(blocks, a)
			return nil
		}); err != nil {
			return err
		}
	}
	for _, a := range blocks {
		b, err := c.block(a)
		if err != nil {
			return err
		}
		e, ok, err := ondisk.FindEntry(b, []byte(name))
		if err != nil {
			return err
		}
		if !ok {
			continue
		}
		change(&e.Dirent)
		if err := e.Encode(b[e.Off:]); err != nil {
			return err
		}
		return c.put(a, b)
	}
	return fmt.Errorf("directory %d: %q: %w", d.Num.Addr, name, fs.ErrNotExist)
}

// fixDir removes the entries named in bad and restores a missing "." or "..". If the directory has
// no space for them, the work is deferred to the repair pass.
func (c *checker) fixDir(d *fs.Inode, bad []string, dot, dotdot bool) error {
	ed := c.editor()
	ip, err := fs.ReadInode(ed, d.Num.Addr)
	if err != nil {
		return err
	}
	for _, name := range bad {
		if err := ip.RemoveEntry(name); err != nil {
			return err
		}
	}
	if err := ed.flush(); err != nil {
		return err
	}
	for _, x := range []struct {
		have bool
		name string
	}{{dot, "."}, {dotdot, ".."}} {
		if x.have {
			continue
		}
		c.problem("Directory %d has no %q entry", d.Num.Addr, x.name)
		err := ip.AddEntry(x.name, ip.Num, ondisk.DTDir)
		if errors.Is(err, fs.ErrReadOnly) {
			// The directory is full, so empty it now and refill it in the repair pass.
			return c.rebuildLater(d.Num.Addr)
		}
		if err != nil {
			return err
		}
	}
	return ed.flush()
}

// rebuildLater empties a directory and saves its entries for the repair pass. The links of those
// entries have already been counted.
func (c *checker) rebuildLater(addr uint64) error {
	b, err := c.block(addr)
	if err != nil {
		return err
	}
	ip := &fs.Inode{S: c.f}
	if err := ip.Decode(b); err != nil {
		return err
	}
	var keep []fs.Entry
	if err := ip.EachEntry(func(e fs.Entry) error { keep = append(keep, e); return nil }); err != nil {
		return err
	}
	if ip.Exhash() {
		if err := ip.EachLeaf(func(a uint64, _ []byte, _ *ondisk.Leaf) error {
			c.blocks.set(a, ondisk.Free)
			return nil
		}); err != nil {
			return err
		}
	}
	w := &walk{ip: ip, di: b, n: 1, visit: func(uint64, bool) {}}
	if err := c.emptyDir(w, keep); err != nil {
		return err
	}
	if err := c.finish(w); err != nil {
		return err
	}
	return c.recount(addr)
}

// checkSalvaged validates the entries that were salvaged from a damaged directory.
func (c *checker) checkSalvaged(addr uint64, keep []fs.Entry) ([]uint64, error) {
	self := c.find(addr)
	self.found++ // its new "."
	var sub []uint64
	var good []fs.Entry
	names := map[string]bool{}
	for _, e := range keep {
		if names[e.Name] {
			continue
		}
		ip, ok, err := c.checkEntry(addr, e)
		if err != nil {
			return nil, err
		}
		if !ok {
			continue
		}
		names[e.Name] = true
		e.Type = ip.typ
		good = append(good, e)
		if ip.dir {
			sub = append(sub, ip.addr)
		}
	}
	c.salvage[addr] = good
	return sub, c.checkParent(addr)
}
