package fsck

import (
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/blockhouse-san/blockhouse/gfs/fs"
	"github.com/blockhouse-san/blockhouse/gfs/journal"
	"github.com/blockhouse-san/blockhouse/gfs/ondisk"
)

// repairDinodeHeader repairs the dinode fields that must be valid before the rest can be read: the
// header, and the height of a directory without a hash table. It reports whether it changed b.
//
// repairDinodeHeader acts only if the other fields show that b is an inode. The mode must be valid,
// and the dinode must carry either its own address or the formal number from its directory entry.
func (c *checker) repairDinodeHeader(addr, formal uint64, b []byte) (bool, error) {
	var d ondisk.Dinode
	if err := d.Decode(b); err != nil {
		return false, err
	}
	if d.Num.Addr != addr && (formal == 0 || d.Num.Formal != formal) ||
		ondisk.DirentType(d.Mode) == ondisk.DTUnknown || d.Mode&^0o177777 != 0 {
		return false, nil
	}
	changed := false
	if want := ondisk.Meta(ondisk.TypeDI); d.Magic != want.Magic || d.Type != want.Type || d.Format != want.Format {
		c.problem("Inode %d has a damaged header", addr)
		d.Magic, d.Type, d.Format = want.Magic, want.Type, want.Format
		changed = true
	}
	if d.Mode&ondisk.ModeMask == ondisk.ModeDir && d.Flags&ondisk.DIExhash == 0 && d.Height != 0 {
		c.problem("Directory %d has height %d, but no hash table", addr, d.Height)
		d.Height = 0
		changed = true
	}
	if !changed {
		return false, nil
	}
	return true, d.Encode(b)
}

// checkSystem repairs the inodes that every later pass reads: master, root, and everything below
// master. It trusts the directory entries below master, because mkfs wrote them once and they do
// not change.
func (c *checker) checkSystem() error {
	queue := []fs.Entry{{Inum: c.f.Super.Master, Type: ondisk.DTDir}, {Inum: c.f.Super.Root, Type: ondisk.DTDir}}
	seen := map[uint64]bool{}
	remade := false
	for len(queue) > 0 {
		entry := queue[0]
		num := entry.Inum
		queue = queue[1:]
		if seen[num.Addr] || num.Addr >= c.f.Blocks() {
			continue
		}
		seen[num.Addr] = true
		b, err := c.block(num.Addr)
		if err != nil {
			return err
		}
		var d ondisk.Dinode
		if err := d.Decode(b); err != nil {
			return err
		}
		mode := d.Mode
		if d.Num == num && ondisk.DirentType(mode) != entry.Type {
			d.Mode = uint32(entry.Type)<<12 | 0o600
			if err := d.Encode(b); err != nil {
				return err
			}
		}
		changed, err := c.repairDinodeHeader(num.Addr, num.Formal, b)
		if err != nil {
			return err
		}
		if err := d.Decode(b); err != nil {
			return err
		}
		if ondisk.CheckMeta(b, ondisk.TypeDI) != nil {
			// The dinode is lost. Master and root are recreated now, and other inodes once blocks
			// can be allocated.
			if num == c.f.Super.Master || num == c.f.Super.Root {
				made, err := c.recreateTopDir(num, num == c.f.Super.Master, false)
				if err != nil {
					return err
				}
				if made { // master has entries again
					delete(seen, num.Addr)
					queue = append(queue, entry)
				}
			}
			continue
		}
		if c.repairSystemDinode(entry, &d, mode) {
			changed = true
		}
		if changed {
			if err := d.Encode(b); err != nil {
				return err
			}
			if err := c.put(num.Addr, b); err != nil {
				return err
			}
		}
		if num == c.f.Super.Root {
			continue
		}
		ip, err := fs.ReadInode(c.f, num.Addr)
		if err != nil || !ip.IsDir() {
			continue
		}
		// Entries after a damaged record are skipped. A later pass checks the directory.
		err = ip.EachEntry(func(e fs.Entry) error {
			if e.Name != "." && e.Name != ".." {
				queue = append(queue, e)
			}
			return nil
		})
		if err != nil && num == c.f.Super.Master && !remade {
			remade = true
			if _, err := c.recreateTopDir(num, true, true); err != nil {
				return err
			}
			delete(seen, num.Addr)
			queue = append(queue, entry)
		}
	}
	return nil
}

// repairSystemDinode corrects the fields of a system dinode and reports whether it needs to be
// written. mode is the dinode's mode as read from the disk.
func (c *checker) repairSystemDinode(entry fs.Entry, d *ondisk.Dinode, mode uint32) (changed bool) {
	num := entry.Inum
	if one := (d.Num.Addr == num.Addr) != (d.Num.Formal == num.Formal); one {
		c.problem("System inode %d records its number as %d/%d, but its directory entry has %d/%d", num.Addr,
			d.Num.Formal, d.Num.Addr, num.Formal, num.Addr)
		d.Num, changed = num, true
	}
	if d.Mode != mode {
		c.problem("System inode %d has an invalid mode 0%o", num.Addr, mode)
		changed = true
	}
	if size := smallFile(entry.Name); size > 0 && (d.Size != size || d.Height != 0) {
		c.problem("System file %s has %d bytes and height %d, expected %d bytes and height 0", entry.Name, d.Size, d.Height, size)
		d.Size, d.Height, changed = size, 0, true
	}
	if part := d.Size % uint64(c.g.BlockSize); part > 0 && strings.HasPrefix(entry.Name, "quota_change") {
		c.problem("System file %s has %d bytes, which is not a multiple of the block size", entry.Name, d.Size)
		d.Size, changed = d.Size-part+uint64(c.g.BlockSize), true
	}
	if num != c.f.Super.Root && d.Flags&ondisk.DISystem == 0 {
		c.problem("System inode %d does not have the system flag", num.Addr)
		d.Flags |= ondisk.DISystem
		if smallFile(entry.Name) > 0 || entry.Name == "rindex" || entry.Name == "quota" || entry.Type == ondisk.DTDir {
			d.Flags |= ondisk.DIJdata
		}
		changed = true
	}
	if d.Height > ondisk.MaxHeight {
		h := 0
		if d.Size > uint64(c.g.StuffedMax()) {
			h = c.g.Height(d.Size, c.g.BlockSize)
		}
		c.problem("System inode %d has height %d, but its size of %d bytes requires height %d", num.Addr, d.Height, d.Size, h)
		d.Height, changed = uint16(h), true
	}
	return changed
}

// smallFile returns the size of a fixed-size system file, or 0 for any other name.
func smallFile(name string) uint64 {
	switch strings.TrimRight(name, "0123456789") {
	case "inum":
		return 8
	case "statfs", "statfs_change":
		return ondisk.StatfsChangeSize
	case "inum_range":
		return ondisk.InumRangeSize
	}
	return 0
}

// rebuildSystem recreates whatever is missing from master. The small files get their initial
// content, which later passes correct. The jindex and per_node directories are filled by
// rebuildJournals. The resource groups must be known by now.
func (c *checker) rebuildSystem() error {
	if err := c.restoreRindex(); err != nil {
		return err
	}
	for _, s := range []struct {
		name string
		mode uint32
		size uint64
	}{
		{"inum", ondisk.ModeRegular | 0o600, 8}, {"statfs", ondisk.ModeRegular | 0o600, ondisk.StatfsChangeSize},
		{"quota", ondisk.ModeRegular | 0o600, 2 * ondisk.QuotaSize}, {"jindex", ondisk.ModeDir | 0o700, 0},
		{"per_node", ondisk.ModeDir | 0o700, 0},
	} {
		// Reread master each time, because adding an entry may convert it to a hash table.
		if _, err := c.f.System(s.name); !errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if ok, err := c.relinkInMaster(s.name); err != nil {
			return fmt.Errorf("find %s: %w", s.name, err)
		} else if ok {
			continue
		}
		c.problem("System file %s is missing: recreating it", s.name)
		first := make([]byte, s.size)
		if s.name == "inum" {
			be.PutUint64(first, c.maxIno+1+ondisk.InumQuantum)
		}
		if err := c.makeSystem(s.name, s.mode, first); err != nil {
			return fmt.Errorf("create %s: %w", s.name, err)
		}
	}
	for _, dir := range []string{"jindex", "per_node"} {
		if err := c.relinkSystemFiles(dir); err != nil {
			return fmt.Errorf("relink the files of %s: %w", dir, err)
		}
	}
	return nil
}

// relinkSystemFiles links system files back into jindex or per_node after their entries, or the
// whole directory, were lost. It visits the files in address order, in which mkfs numbers them, and
// gives each the first free name. rebuildJournals recreates files that are still missing, and
// lostFound handles any that are left over.
func (c *checker) relinkSystemFiles(dir string) error {
	next := map[string]int{}
	return c.each(func(ip *inode) error {
		if !ip.system || ip.dir || ip.unlinked || ip.found > 0 {
			return nil
		}
		d, err := fs.ReadInode(c.f, ip.addr)
		if err != nil {
			return err
		}
		kind, err := c.kind(d)
		if err != nil {
			return err
		}
		switch kind {
		case "journal", "inum_range", "statfs_change", "quota_change":
		default:
			return nil
		}
		if (kind == "journal") != (dir == "jindex") {
			return nil
		}
		tx, err := c.f.Begin()
		if err != nil {
			return err
		}
		to, err := tx.System(dir)
		if err != nil {
			return err
		}
		n := next[kind]
		for ; ; n++ {
			if _, err := to.Lookup(kind + strconv.Itoa(n)); errors.Is(err, fs.ErrNotExist) {
				break
			} else if err != nil {
				return err
			}
		}
		next[kind] = n + 1
		c.journals = max(c.journals, n+1)
		name := kind + strconv.Itoa(n)
		c.problem("System inode %d has no directory entry: relinking it as %s/%s", ip.addr, dir, name)
		if err := to.AddEntry(name, d.Num, ip.typ); err != nil {
			return err
		}
		ip.found++
		if err := c.writeInPlace(tx); err != nil {
			return err
		}
		if kind != "journal" {
			return nil
		}
		delete(c.missing, n)
		j, err := journal.Open(c.f, n)
		if err != nil {
			return nil // fillJournalHoles fills its holes
		}
		if h, err := j.Head(); err == nil && h.Clean() {
			return nil
		}
		// The repair was made without this journal's content, so a replay now would undo the
		// repair.
		c.problem("Journal %d was not replayed because it was missing from jindex: clearing it", n)
		return j.Reset(c.dev)
	})
}

// makeSystem creates a directory, or a file with the given content, in master.
func (c *checker) makeSystem(name string, mode uint32, content []byte) error {
	tx, err := c.f.Begin()
	if err != nil {
		return err
	}
	addr, err := tx.Alloc(true)
	if errors.Is(err, fs.ErrNoSpace) {
		c.unrepairable("Not enough free space to recreate %s", name)
		return nil
	}
	if err != nil {
		return err
	}
	c.maxIno++
	num := ondisk.Inum{Formal: c.maxIno, Addr: addr}
	master, err := tx.Master()
	if err != nil {
		return err
	}
	const flags = ondisk.DISystem | ondisk.DIJdata
	ip, err := fs.NewInode(tx, num, mode, flags, master.Num, c.cfg.Now)
	if err != nil {
		return err
	}
	if !ip.IsDir() {
		if _, err := ip.WriteAt(content, 0); err != nil {
			return err
		}
		if err := ip.Put(); err != nil {
			return err
		}
	}
	typ := ondisk.DirentType(mode)
	if err := master.AddEntry(name, num, typ); err != nil {
		return err
	}
	if err := c.writeInPlace(tx); err != nil {
		return err
	}
	links := uint32(1)
	if typ == ondisk.DTDir {
		links = 2
		if m := c.find(master.Num.Addr); m != nil {
			m.found++
		}
	}
	c.extra[addr] = &inode{addr: addr, formal: num.Formal, parent: master.Num.Addr, nlink: links, found: links,
		typ: typ, dir: typ == ondisk.DTDir, system: true}
	return nil
}
