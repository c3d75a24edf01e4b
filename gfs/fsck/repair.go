package fsck

import (
	"errors"
	"fmt"
	"strconv"

	"github.com/blockhouse-san/blockhouse/gfs/fs"
	"github.com/blockhouse-san/blockhouse/gfs/journal"
	"github.com/blockhouse-san/blockhouse/gfs/ondisk"
)

// repair makes the repairs that allocate blocks. It runs after the bitmaps have been corrected.
func (c *checker) repair() error {
	// Refill the system directories first. While they look empty, the steps below would recreate
	// the journals and system files in them.
	for addr, entries := range c.salvage {
		if ip := c.find(addr); ip != nil && ip.system {
			if err := c.refill(addr, entries); err != nil {
				return err
			}
			delete(c.salvage, addr)
		}
	}
	// Copy shared blocks before a system file that shares them is rewritten.
	if err := c.cloneBlocks(); err != nil {
		return err
	}
	if err := c.rebuildSystem(); err != nil {
		return err
	}
	n, err := c.countJournals() // more system directories may be readable now
	if err != nil {
		return err
	}
	c.journals = max(c.journals, n)
	if err := c.fillJournalHoles(); err != nil {
		return err
	}
	if err := c.rebuildJournals(); err != nil {
		return err
	}
	if err := c.checkQuotaChanges(); err != nil {
		return err
	}
	if err := c.checkInum(); err != nil {
		return err
	}
	for addr, entries := range c.salvage {
		if err := c.refill(addr, entries); err != nil {
			return err
		}
	}
	return c.lostFound()
}

// fillJournalHoles fills the holes that earlier passes left in journals by clearing invalid
// pointers. These journals are clean, because their content has already been written in place.
func (c *checker) fillJournalHoles() error {
	for i := range c.journals {
		if c.missing[i] {
			continue
		}
		j, err := journal.Open(c.f, i)
		switch {
		case err == nil && !c.broken[i], errors.Is(err, fs.ErrNotExist):
			continue // a journal without an entry is recreated later
		case err == nil:
			if err := j.Reset(c.dev); err != nil {
				return err
			}
			c.f.Drop()
			continue
		case !damaged(err):
			return err
		}
		c.problem("Journal %d has holes: allocating the missing blocks", i)
		tx, err := c.f.Begin()
		if err != nil {
			return err
		}
		ip, err := tx.System("jindex", "journal"+strconv.Itoa(i))
		if err != nil {
			return err
		}
		for b := range ip.Size >> c.g.Shift {
			if a, err := ip.Map(b); err != nil || a != 0 {
				if err != nil {
					return err
				}
				continue
			}
			a, err := ip.MapNew(b)
			if err != nil {
				return err
			}
			p, err := tx.Dirty(a)
			if err != nil {
				return err
			}
			journal.FormatBlock(p, ip.Num.Addr, a, uint32(b), 0)
		}
		if err := ip.Put(); err != nil {
			return err
		}
		if err := c.writeInPlace(tx); err != nil {
			return err
		}
		// fsck.gfs2 and older kernels find the head by binary search, so the sequence number must
		// increase from block to block, including in the new blocks.
		if j, err = journal.Open(c.f, i); err != nil {
			return err
		}
		if err := j.Reset(c.dev); err != nil {
			return err
		}
		c.f.Drop()
	}
	return nil
}

// batch is the number of entries that are added in one transaction.
const batch = 4096

// refill adds the salvaged entries back to a rebuilt directory.
func (c *checker) refill(addr uint64, entries []fs.Entry) error {
	for len(entries) > 0 {
		tx, err := c.f.Begin()
		if err != nil {
			return err
		}
		d, err := fs.ReadInode(tx, addr)
		if err != nil {
			return err
		}
		k := min(batch, len(entries))
		for _, e := range entries[:k] {
			if err := d.AddEntry(e.Name, e.Inum, e.Type); err != nil {
				if !errors.Is(err, fs.ErrNoSpace) {
					return err
				}
				c.unrepairable("Not enough free space to rebuild directory %d: moving its entries to lost+found", addr)
				return nil
			}
		}
		if err := c.writeInPlace(tx); err != nil {
			return err
		}
		entries = entries[k:]
	}
	return nil
}

// cloneBlocks gives each file that lost a shared block its own copy of the block.
func (c *checker) cloneBlocks() error {
	for _, cl := range c.clones {
		tx, err := c.f.Begin()
		if err != nil {
			return err
		}
		a, err := tx.Alloc(false)
		if errors.Is(err, fs.ErrNoSpace) {
			c.unrepairable("Not enough free space to clone block %d for inode %d: leaving a hole in the file", cl.src, cl.owner)
			continue
		}
		if err != nil {
			return err
		}
		src, err := c.block(cl.src)
		if err != nil {
			return err
		}
		dst, err := tx.NewBlock(a)
		if err != nil {
			return err
		}
		copy(dst, src)
		p, err := tx.Dirty(cl.parent)
		if err != nil {
			return err
		}
		be.PutUint64(p[cl.off:], a)
		di, err := tx.Dirty(cl.owner)
		if err != nil {
			return err
		}
		be.PutUint64(di[64:], be.Uint64(di[64:])+1) // di_blocks
		if err := c.writeInPlace(tx); err != nil {
			return err
		}
	}
	return nil
}

// checkQuotaChanges ensures that every block of the per-node quota_change files exists and has a
// valid header. The kernel refuses to mount otherwise.
func (c *checker) checkQuotaChanges() error {
	for i := range c.journals {
		file := "quota_change" + strconv.Itoa(i)
		ip, err := c.f.System("per_node", file)
		if err != nil || ip.Stuffed() {
			continue // already reported
		}
		var lost []uint64
		for n := range ip.Size >> c.g.Shift {
			a, err := ip.Map(n)
			if err != nil {
				return err
			}
			if a != 0 {
				b, err := c.f.Block(a)
				if err != nil {
					return err
				}
				var h ondisk.MetaHeader
				if ondisk.CheckMeta(b, ondisk.TypeQC) == nil && h.Decode(b) == nil && h.Format == ondisk.FormatQC {
					continue
				}
			}
			c.problem("Block %d of %s is damaged: its contents are lost", n, file)
			lost = append(lost, n)
		}
		if len(lost) == 0 {
			continue
		}

		tx, err := c.f.Begin()
		if err != nil {
			return err
		}
		if ip, err = tx.System("per_node", file); err != nil {
			return err
		}
		for _, n := range lost {
			a, err := ip.MapNew(n)
			if errors.Is(err, fs.ErrNoSpace) {
				c.unrepairable("Not enough free space for block %d of %s", n, file)
				break
			}
			if err != nil {
				return err
			}
			b, err := tx.NewBlock(a)
			if err != nil {
				return err
			}
			ondisk.PutMeta(b, ondisk.TypeQC)
		}
		if err := ip.Put(); err != nil {
			return err
		}
		if err := c.writeInPlace(tx); err != nil {
			return err
		}
	}
	return nil
}

// checkInum ensures that the counter of formal inode numbers exists. It does not validate the
// value, because the kernel (6.1) numbers inodes by the generation of their resource group instead.
// Numbers above the counter are therefore common, and so are duplicates.
func (c *checker) checkInum() error {
	ip, err := c.f.System("inum")
	switch {
	case damaged(err):
		c.unrepairable("The inum file cannot be read: %v", err)
		return nil
	case err != nil:
		return err
	case ip.Stuffed() && ip.Size >= 8:
		return nil
	}
	b, err := c.block(ip.Num.Addr)
	if err != nil {
		return err
	}
	c.problem("The inum file has %d bytes, expected 8", ip.Size)
	ip.Size, ip.Height = 8, 0
	if err := ip.Encode(b); err != nil {
		return err
	}
	clear(b[ondisk.DinodeSize:])
	be.PutUint64(b[ondisk.DinodeSize:], c.maxIno+ondisk.InumQuantum)
	return c.put(ip.Num.Addr, b)
}

// lostFound links every orphaned inode into lost+found, unless its old name can be restored.
func (c *checker) lostFound() error {
	var lost []*inode
	top := map[uint64]bool{c.f.Super.Master.Addr: true, c.f.Super.Root.Addr: true}
	if err := c.each(func(ip *inode) error {
		switch {
		case top[ip.addr] || ip.unlinked:
		case ip.dir && ip.parent == 0, !ip.dir && ip.found == 0:
			lost = append(lost, ip)
		}
		return nil
	}); err != nil {
		return err
	}
	if err := c.eachFile(func(addr uint64, seen bool) error {
		if !seen {
			lost = append(lost, c.find(addr))
		}
		return nil
	}); err != nil {
		return err
	}
	lost, err := c.restoreNames(lost)
	if err != nil || len(lost) == 0 {
		return err
	}
	root := c.find(c.f.Super.Root.Addr)
	if root == nil {
		c.unrepairable("%d inodes have no directory entry, and there is no root directory for lost+found", len(lost))
		return nil
	}
	lfName := "lost+found"
	lf, err := c.openLostFound(root, lfName)
	for n := 1; errors.Is(err, errNameTaken); n++ {
		lfName = fmt.Sprint("lost+found.", n)
		lf, err = c.openLostFound(root, lfName)
	}
	if err != nil {
		return err
	}
	const noRoom = "Not enough free space for lost+found: %d inodes remain without a directory entry"
	if lf == nil {
		c.unrepairable(noRoom, len(lost))
		return nil
	}
	for len(lost) > 0 {
		tx, err := c.f.Begin()
		if err != nil {
			return err
		}
		d, err := fs.ReadInode(tx, lf.addr)
		if err != nil {
			return err
		}
		k := min(batch, len(lost))
		for _, ip := range lost[:k] {
			if ip.formal == 0 {
				c.maxIno++
				if err := c.setFormal(ip, c.maxIno); err != nil {
					return err
				}
			}
			if err := c.clearSystemFlag(ip); err != nil {
				return err
			}
			name := fmt.Sprintf("lost_%s_%d", kindName(ip), ip.addr)
			if _, err := d.Lookup(name); err == nil {
				name += fmt.Sprintf("_%d", ip.formal)
			}
			c.problem("Inode %d has no directory entry: linking it as %s/%s", ip.addr, lfName, name)
			if err := d.AddEntry(name, ondisk.Inum{Formal: ip.formal, Addr: ip.addr}, ip.typ); errors.Is(err, fs.ErrNoSpace) {
				c.unrepairable(noRoom, len(lost))
				return nil
			} else if err != nil {
				return err
			}
		}
		if err := c.writeInPlace(tx); err != nil {
			return err
		}
		for _, ip := range lost[:k] {
			ip.found++
			if !ip.dir {
				continue
			}
			ip.parent = lf.addr
			lf.found++
			d, err := fs.ReadInode(c.f, ip.addr)
			if err != nil {
				return err
			}
			if err := c.setEntry(d, "..", c.inum(lf.addr)); err != nil {
				return err
			}
		}
		lost = lost[k:]
	}
	return nil
}

// restoreNames restores the names of orphaned inodes whose entries were removed because of a
// damaged field. It returns the inodes that are still orphaned.
func (c *checker) restoreNames(lost []*inode) (rest []*inode, err error) {
	for _, ip := range lost {
		at, ok := c.maybe[ip.addr]
		up := c.find(at.dir)
		if !ok || up == nil || !up.dir || ip.dir && c.closesCycle(at.dir, ip) {
			rest = append(rest, ip)
			continue
		}
		tx, err := c.f.Begin()
		if err != nil {
			return nil, err
		}
		d, err := fs.ReadInode(tx, at.dir)
		if err != nil {
			return nil, err
		}
		if _, err := d.Lookup(at.text); err == nil {
			rest = append(rest, ip)
			continue
		}
		if err := d.AddEntry(at.text, ondisk.Inum{Formal: ip.formal, Addr: ip.addr}, ip.typ); errors.Is(err, fs.ErrNoSpace) {
			rest = append(rest, ip)
			continue
		} else if err != nil {
			return nil, err
		}
		if err := c.writeInPlace(tx); err != nil {
			return nil, err
		}
		c.problem("Inode %d has no directory entry: relinking it as %q in directory %d", ip.addr, at.text, at.dir)
		ip.found++
		if !ip.dir {
			continue
		}
		ip.parent = at.dir
		up.found++
		if d, err = fs.ReadInode(c.f, ip.addr); err != nil {
			return nil, err
		}
		if err := c.setEntry(d, "..", c.inum(at.dir)); err != nil {
			return nil, err
		}
	}
	return rest, nil
}

func kindName(ip *inode) string {
	if ip.dir {
		return "dir"
	}
	return "file"
}

var errNameTaken = errors.New("the name belongs to a file that is not a directory")

// openLostFound returns the directory with the given name in the root directory, creating it if
// necessary. It returns nil if there is no space.
func (c *checker) openLostFound(root *inode, name string) (*inode, error) {
	d, err := fs.ReadInode(c.f, root.addr)
	if err != nil {
		return nil, err
	}
	e, err := d.Lookup(name)
	if err == nil {
		if ip := c.find(e.Inum.Addr); ip != nil && ip.dir {
			return ip, nil
		}
		return nil, errNameTaken
	}
	if !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	tx, err := c.f.Begin()
	if err != nil {
		return nil, err
	}
	addr, err := tx.Alloc(true)
	if errors.Is(err, fs.ErrNoSpace) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	formal, err := tx.NextInum(1)
	if err != nil {
		return nil, err
	}
	num := ondisk.Inum{Formal: formal, Addr: addr}
	rd, err := fs.ReadInode(tx, root.addr)
	if err != nil {
		return nil, err
	}
	if _, err := fs.NewInode(tx, num, ondisk.ModeDir|0o700, 0, rd.Num, c.cfg.Now); err != nil {
		return nil, err
	}
	if err := rd.AddEntry(name, num, ondisk.DTDir); err != nil {
		return nil, err
	}
	if err := c.writeInPlace(tx); err != nil {
		return nil, err
	}
	root.found++
	ip := &inode{addr: addr, formal: formal, parent: root.addr, nlink: 2, found: 2, typ: ondisk.DTDir, dir: true}
	c.extra[addr] = ip
	return ip, nil
}

// checkLinks sets each link count to the number of entries that were found.
func (c *checker) checkLinks() error {
	return c.each(func(ip *inode) error {
		if ip.unlinked || ip.nlink == ip.found || ip.found == 0 {
			return nil
		}
		// Reread the count from the dinode. A directory that the repair pass created already has
		// the right count, unless children were added since.
		b, err := c.block(ip.addr)
		if err != nil {
			return err
		}
		var d ondisk.Dinode
		if err := d.Decode(b); err != nil {
			return err
		}
		if d.Nlink == ip.found {
			return nil
		}
		c.problem("Inode %d has %d links, but its link count is %d", ip.addr, ip.found, d.Nlink)
		d.Nlink = ip.found
		if err := d.Encode(b); err != nil {
			return err
		}
		return c.put(ip.addr, b)
	})
}
