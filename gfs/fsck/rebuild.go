package fsck

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/gfs/fs"
	"github.com/blockhouse-san/blockhouse/gfs/ondisk"
)

// recreateTopDir recreates the master or root directory in its old block. Either nothing is left of
// the directory, or only a dinode with unreadable entries is left (broken). recreateTopDir returns
// false if the block is used for something else.
//
// The system inodes that the next passes need are identified by their content and linked into
// master again. The others follow once blocks can be allocated (see rebuildSystem). The former
// children of root end up in lost+found.
func (c *checker) recreateTopDir(num ondisk.Inum, master, broken bool) (bool, error) {
	name, flags := "root", uint32(0)
	if master {
		name, flags = "master", ondisk.DISystem
	}
	b, err := c.f.Block(num.Addr)
	if err != nil {
		return false, err
	}
	if !broken && ondisk.TypeOf(b) != ondisk.TypeNone || !c.inGroup(num.Addr) {
		return false, nil // checkInodes reports the directory as lost
	}
	c.problem("The %s directory (inode %d) is lost: recreating it", name, num.Addr)
	ed := c.editor()
	ip, err := fs.NewInode(ed, num, ondisk.ModeDir|0o755, flags, ondisk.Inum{}, c.cfg.Now)
	if err != nil {
		return false, err
	}
	if master {
		if _, err := c.relinkEarlySystem(ip); err != nil {
			return false, err
		}
	}
	return true, ed.flush()
}

// early lists the entries of master that the passes before the repair pass rely on. It holds only
// as many names as fit in a 512-byte dinode.
var early = []string{"jindex", "per_node", "rindex"}

// relinkEarlySystem searches for the system inodes in early that master no longer lists, and links
// them into master again. It returns how many it linked.
func (c *checker) relinkEarlySystem(master *fs.Inode) (int, error) {
	var lost []string
	for _, name := range early {
		if _, err := master.Lookup(name); errors.Is(err, fs.ErrNotExist) {
			lost = append(lost, name)
		}
	}
	if len(lost) == 0 {
		return 0, nil
	}

	n, found := 0, c.findSystem(master.Num)
	for _, name := range lost {
		d, ok := found[name]
		if !ok {
			continue
		}
		if err := master.AddEntry(name, d.Num, ondisk.DirentType(d.Mode)); errors.Is(err, fs.ErrReadOnly) {
			break // master is full; the rest follow once blocks can be allocated
		} else if err != nil {
			return n, err
		}
		c.problem("System inode %d has no directory entry: relinking it as %s", d.Num.Addr, name)
		n++
		if d.IsDir() {
			master.Nlink++
		}
	}
	return n, master.Put()
}

// inGroup reports whether block a is a data block of a resource group. It runs before the rindex
// has been validated, so it accepts either the rindex or the group headers as evidence.
func (c *checker) inGroup(a uint64) bool {
	if rgs, err := c.f.RGs(); err == nil {
		if i, data := fs.FindRG(rgs, a); i >= 0 && data {
			return true
		}
	}
	_, first, ok := findFirstRG(c.dev)
	in := false
	if ok {
		eachGroup(c.f, first, func(r *ondisk.Rindex, _ []byte) bool {
			in = a >= r.Data0 && a < r.Data0+uint64(r.Data)
			return !in
		})
	}
	return in
}

// eachDinode calls f for every block that a bitmap marks as a dinode, until f returns false. Once
// the resource groups are known, it also searches groups with a lost bitmap block by block.
func (c *checker) eachDinode(f func(a uint64) bool) {
	visit := func(r *ondisk.Rindex, bits []byte) bool {
		list, _ := dinodesIn(nil, c.g, bits, r)
		for _, a := range list {
			if !f(a) {
				return false
			}
		}
		return true
	}
	if c.rgs == nil {
		if _, first, ok := findFirstRG(c.dev); ok {
			eachGroup(c.f, first, visit)
		}
		return
	}

	for i := range c.rgs {
		r := &c.rgs[i]
		bits := make([]byte, int(r.Length)<<c.g.Shift)
		if c.f.ReadBlocks(bits, r.Addr) != nil {
			return // reported at the end of the pass
		}
		lost := false
		for k := range int(r.Length) {
			lost = lost || !headerSound(bits[k<<c.g.Shift:(k+1)<<c.g.Shift], k, r)
		}
		if !lost {
			if !visit(r, bits) {
				return
			}
			continue
		}
		for a := r.Data0; a < r.Data0+uint64(r.Data); a++ {
			if _, err := fs.ReadInode(c.f, a); err == nil && !f(a) {
				return
			}
		}
	}
}

// findSystem searches the resource groups for the system inodes of a lost master directory.
func (c *checker) findSystem(master ondisk.Inum) map[string]*fs.Inode {
	out := map[string]*fs.Inode{}
	c.eachDinode(func(a uint64) bool {
		ip, err := fs.ReadInode(c.f, a)
		if err != nil || ip.Flags&ondisk.DISystem == 0 || a == master.Addr {
			return true
		}
		if kind, err := c.kind(ip); err == nil && kind != "" && out[kind] == nil {
			out[kind] = ip
		}
		return out["jindex"] == nil || out["per_node"] == nil || out["rindex"] == nil
	})
	return out
}

// kind identifies a system inode by its content. It returns the inode's name in master, or the name
// of a journal or per_node file without the number. It returns "" if the inode is not recognized.
func (c *checker) kind(ip *fs.Inode) (string, error) {
	if ip.IsDir() {
		kind := ""
		err := ip.EachEntry(func(e fs.Entry) error {
			switch strings.TrimRight(e.Name, "0123456789") {
			case "journal":
				kind = "jindex"
			case "inum_range", "statfs_change", "quota_change":
				kind = "per_node"
			}
			return nil
		})
		return kind, err
	}
	switch {
	case ip.Stuffed() && ip.Size == 8:
		return "inum", nil
	case ip.Stuffed() && ip.Size == ondisk.InumRangeSize:
		return "inum_range", nil
	case ip.Stuffed() && ip.Size == ondisk.StatfsChangeSize:
		return "statfs_change", nil // or statfs, which has the same size
	}
	if ip.Flags&ondisk.DIJdata != 0 && ip.Size >= ondisk.RindexSize {
		// In an rindex file, the first entry points to a resource group header.
		var r ondisk.Rindex
		b := make([]byte, ondisk.RindexSize)
		if _, err := ip.ReadAt(b, 0); err == nil && r.Decode(b) == nil && c.plausibleGroup(r) {
			if h, err := c.f.Block(r.Addr); err == nil && ondisk.CheckMeta(h, ondisk.TypeRG) == nil {
				return "rindex", nil
			}
		}
		if ip.Size%ondisk.QuotaSize == 0 {
			return "quota", nil
		}
		return "", nil
	}
	if ip.Stuffed() {
		return "", nil
	}
	a, err := ip.Map(0)
	if err != nil || a == 0 {
		return "", err
	}
	b, err := c.f.Block(a)
	if err != nil {
		return "", err
	}
	// A used journal may begin with a copy of any block. Unlike rindex and quota, a journal does
	// not have the journaled data flag.
	if ondisk.TypeOf(b) == ondisk.TypeQC {
		return "quota_change", nil
	}
	if ip.Size >= ondisk.MinJournalMB<<20 {
		return "journal", nil
	}
	return "", nil
}

// relinkInMaster links a system inode into master again if master has lost the entry but the inode
// still exists. Only inodes that have no other name are candidates.
func (c *checker) relinkInMaster(name string) (bool, error) {
	want := name
	if name == "statfs" {
		want = "statfs_change" // same size; checkStatfs rewrites all of these files
	}
	var hit *inode
	err := c.each(func(ip *inode) error {
		if !ip.system || ip.unlinked || !ip.dir && ip.found > 0 || ip.dir && ip.parent != 0 {
			return nil
		}
		d, err := fs.ReadInode(c.f, ip.addr)
		if err != nil {
			return err
		}
		// For statfs take the last match, because mkfs creates it after the per-node files.
		if kind, err := c.kind(d); err != nil || kind != want || hit != nil && name != "statfs" {
			return err
		}
		hit = ip
		return nil
	})
	if err != nil || hit == nil {
		return false, err
	}
	tx, err := c.f.Begin()
	if err != nil {
		return false, err
	}
	master, err := tx.Master()
	if err != nil {
		return false, err
	}
	c.problem("System inode %d has no directory entry: relinking it as %s", hit.addr, name)
	if err := master.AddEntry(name, ondisk.Inum{Formal: hit.formal, Addr: hit.addr}, hit.typ); err != nil {
		return false, err
	}
	hit.found++
	if err := c.writeInPlace(tx); err != nil || !hit.dir {
		return true, err
	}
	hit.parent = master.Num.Addr
	c.find(hit.parent).found++
	d, err := fs.ReadInode(c.f, hit.addr)
	if err != nil {
		return true, err
	}
	return true, c.setEntry(d, "..", master.Num)
}

// clearSystemFlag clears the system flag of an inode that moves to lost+found, and of everything
// below that inode.
func (c *checker) clearSystemFlag(ip *inode) error {
	if !ip.system {
		return nil
	}
	ip.system = false
	if err := c.editInode(ip.addr, func(d *ondisk.Dinode) { d.Flags &^= ondisk.DISystem }); err != nil || !ip.dir {
		return err
	}
	d, err := fs.ReadInode(c.f, ip.addr)
	if err != nil {
		return err
	}
	return d.EachEntry(func(e fs.Entry) error {
		if kid := c.find(e.Inum.Addr); kid != nil && e.Name != "." && e.Name != ".." {
			return c.clearSystemFlag(kid)
		}
		return nil
	})
}

// restoreRindex writes the resource groups that the check has used to the rindex file, if any of
// them are missing from the file.
func (c *checker) restoreRindex() error {
	master, err := c.f.Master()
	if err != nil {
		return nil // already reported
	}
	data := make([]byte, len(c.rgs)*ondisk.RindexSize)
	for i := range c.rgs {
		if err := c.rgs[i].Encode(data[i*ondisk.RindexSize:]); err != nil {
			return err
		}
	}
	_, err = master.Open("rindex")
	if errors.Is(err, fs.ErrNotExist) {
		c.found = nil
		if err := c.makeSystem("rindex", ondisk.ModeRegular|0o600, data); err != nil {
			return fmt.Errorf("create rindex: %w", err)
		}
		return nil
	}
	if err != nil {
		return err
	}
	if c.found == nil {
		c.f.Believe(nil)
		rgs, err := c.f.RGs()
		same := err == nil && slices.Equal(rgs, c.rgs)
		c.f.Believe(c.rgs)
		if same {
			return nil
		}
		c.problem("The rindex file is missing entries: rewriting them")
	}

	tx, err := c.f.Begin()
	if err != nil {
		return err
	}
	ip, err := tx.System("rindex")
	if err != nil {
		return err
	}
	if _, err := ip.WriteAt(data, 0); err != nil {
		return fmt.Errorf("write rindex: %w", err)
	}
	if err := ip.Put(); err != nil {
		return err
	}
	c.found = nil
	return c.writeInPlace(tx)
}
