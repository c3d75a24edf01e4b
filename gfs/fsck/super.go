package fsck

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/gfs/fs"
	"github.com/blockhouse-san/blockhouse/gfs/journal"
	"github.com/blockhouse-san/blockhouse/gfs/ondisk"
)

// openSuper opens the filesystem. If the superblock is damaged or does not point to valid master
// and root directories, openSuper rebuilds it. It keeps the intact fields, derives the block size
// from the first resource group, and searches the resource groups for the two directories. If it
// finds no resource group, it concludes that there is no filesystem to rebuild and writes nothing.
// If keep is set, it returns ErrSuperblock instead of rebuilding the superblock.
func openSuper(dev journal.Device, keep bool, report func(format string, a ...any)) (*fs.FS, error) {
	f, err := fs.Open(dev)
	switch {
	case err == nil && topDir(f, f.Super.Master, true) && topDir(f, f.Super.Root, false):
		return f, nil
	case err == nil:
	case errors.Is(err, ondisk.ErrMagic), errors.Is(err, ondisk.ErrType), errors.Is(err, ondisk.ErrSB):
	default:
		return nil, err // format too new or too old, or a read error
	}
	old, cause := f, err
	g, first, ok := findFirstRG(dev)
	if !ok {
		if cause == nil {
			return old, nil // the passes report what is missing
		}
		if !errors.Is(cause, ondisk.ErrSB) {
			cause = fmt.Errorf("%w: %w", ErrNoFS, cause)
		}
		return nil, cause
	}
	if keep && cause != nil {
		return nil, ErrSuperblock
	}
	b := make([]byte, g.BlockSize)
	if _, err := dev.ReadAt(b, ondisk.SBOffset); err != nil {
		return nil, fmt.Errorf("read superblock: %w", err)
	}
	var sb ondisk.Superblock
	if err := sb.Decode(b); err != nil {
		return nil, err
	}
	if cause != nil {
		report("The superblock is damaged: %v", cause)
	}
	sb.MetaHeader, sb.MultihostFormat = ondisk.Meta(ondisk.TypeSB), ondisk.FormatMulti
	if sb.FSFormat != ondisk.Format1801 {
		sb.FSFormat = ondisk.Format1802 // a superset of format 1801
	}
	sb.BlockSize, sb.BlockShift = uint32(g.BlockSize), uint32(g.Shift)
	if p := ondisk.CString(sb.LockProto[:]); !slices.Contains(lockProtos, p) {
		report("The superblock has no valid lock protocol: setting it to lock_dlm")
		clear(sb.LockProto[:])
		copy(sb.LockProto[:], "lock_dlm")
	}
	write := func() error {
		if err := sb.Encode(b); err != nil {
			return err
		}
		_, err := dev.WriteAt(b, ondisk.SBOffset)
		return err
	}
	// Try the new superblock in memory first. The search below decides whether the device holds a
	// filesystem at all.
	probe, err := fs.With(dev, sb)
	if err != nil {
		return nil, err
	}
	master, root := sb.Master, sb.Root
	if !topDir(probe, master, true) || !topDir(probe, root, false) {
		m, r := findTop(probe, first)
		for _, x := range []struct {
			name  string
			is    *ondisk.Inum
			found ondisk.Inum
			sys   bool
		}{{"master", &master, m, true}, {"root", &root, r, false}} {
			if topDir(probe, *x.is, x.sys) {
				continue
			}
			if x.found.Addr == 0 {
				if cause == nil {
					return old, nil
				}
				return nil, fmt.Errorf("%w: no %s directory was found", cause, x.name)
			}
			if x.found == *x.is {
				continue // the inode is damaged, and not the superblock
			}
			if keep {
				return nil, ErrSuperblock
			}
			report("The superblock records the %s directory as inode %d, but it is inode %d", x.name, x.is.Addr, x.found.Addr)
			*x.is = x.found
		}
	}
	sb.Master, sb.Root = master, root
	if err := write(); err != nil {
		return nil, fmt.Errorf("write superblock: %w", err)
	}
	return fs.Open(dev)
}

// maxAlignment is the largest number of bytes by which a stripe unit may offset a resource group.
const maxAlignment = 16 << 20

// lockProtos lists the valid lock protocols. fsck.gfs2 sets the last two while it runs, which blocks
// all mounts.
var lockProtos = []string{"lock_dlm", "lock_nolock", "fsck_dlm", "fsck_nolock"}

// lockProto returns the lock protocol, and reports whether it is one that blocks mounts.
func (c *checker) lockProto() (proto string, blocks bool) {
	proto = ondisk.CString(c.f.Super.LockProto[:])
	return proto, strings.HasPrefix(proto, "fsck_")
}

// checkLockProto reports the lock protocol that an interrupted fsck.gfs2 has left.
func (c *checker) checkLockProto() error {
	if proto, blocks := c.lockProto(); blocks {
		c.problem("An interrupted fsck.gfs2 has left the lock protocol %q, which blocks mounts: restoring it", proto)
	}
	return nil
}

// unblockMounts restores that lock protocol on the device. It is the last step of a repair, so that
// no node mounts a half-repaired filesystem.
func (c *checker) unblockMounts(dev journal.Device) error {
	if _, blocks := c.lockProto(); !blocks {
		return nil
	}
	sb := c.f.Super
	copy(sb.LockProto[:], "lock_")
	b, err := c.block(c.g.SBBlock())
	if err == nil {
		err = sb.Encode(b)
	}
	if err == nil {
		err = putFlush(dev, c.g, []fs.Change{{Addr: c.g.SBBlock(), Data: b}})
	}
	if err != nil {
		return fmt.Errorf("restore the lock protocol: %w", err)
	}
	return nil
}

// topDir reports whether num is a directory that is its own parent, which is true only of master
// and root. If master is set, the directory must also contain the rindex.
func topDir(f *fs.FS, num ondisk.Inum, master bool) bool {
	ip, err := fs.ReadInode(f, num.Addr)
	if err != nil || !ip.IsDir() || ip.Num != num {
		return false
	}
	up, err := ip.Lookup("..")
	if err == nil && up.Inum != num {
		return false
	}
	_, err = ip.Lookup("rindex")
	return !master || err == nil
}

// findFirstRG searches after the superblock for a resource group header whose fields match its
// location for some block size. It returns the geometry for that size and the header's block. If
// the start of the device contains no GFS2 block at all, it does not read on to where the second
// group might be.
func findFirstRG(dev journal.Device) (ondisk.Geometry, uint64, bool) {
	const (
		window  = maxAlignment
		largest = 2 << 30 // the maximum size of a group
	)
	buf := make([]byte, window)
	ours := false
	for at := int64(ondisk.SBOffset); at < min(dev.Size(), ondisk.SBOffset+window+largest); at += window {
		b := buf[:min(window, dev.Size()-at)]
		if _, err := dev.ReadAt(b, at); err != nil && !errors.Is(err, io.EOF) {
			break
		}
		for off := 0; off+ondisk.MinBlock <= len(b); off += ondisk.MinBlock {
			switch ondisk.TypeOf(b[off:]) {
			case ondisk.TypeNone:
				continue
			case ondisk.TypeRG:
				if g, a, ok := groupAt(b[off:], at+int64(off)); ok {
					return g, a, true
				}
			}
			ours = true
		}
		if !ours {
			break
		}
	}
	return ondisk.Geometry{}, 0, false
}

// groupAt returns the geometry for which the resource group header b belongs at byte offset at of
// the device, and the corresponding block number.
func groupAt(b []byte, at int64) (ondisk.Geometry, uint64, bool) {
	var h ondisk.Rgrp
	if h.Decode(b) != nil || !ondisk.RgrpCRCOK(b) {
		return ondisk.Geometry{}, 0, false
	}
	for size := ondisk.MaxBlock; size >= ondisk.MinBlock; size /= 2 {
		g, err := ondisk.NewGeometry(size)
		a := uint64(at) >> g.Shift
		if err == nil && a<<g.Shift == uint64(at) && h.Data0 == a+g.BitBlocks(uint64(h.Data)) {
			return g, a, true
		}
	}
	return ondisk.Geometry{}, 0, false
}

// eachGroup calls do for each resource group, starting at block a and following each header's Skip
// field to the next group. It stops when do returns false or a header is damaged. bits holds the
// group's header and bitmap blocks.
func eachGroup(f *fs.FS, a uint64, do func(r *ondisk.Rindex, bits []byte) bool) {
	g := f.Geometry()
	for {
		b, err := f.Block(a)
		var h ondisk.Rgrp
		if err != nil || ondisk.CheckMeta(b, ondisk.TypeRG) != nil || h.Decode(b) != nil || h.Data0 <= a || h.Data0-a > 1<<20 {
			return
		}
		r := ondisk.Rindex{Addr: a, Length: uint32(h.Data0 - a), Data0: h.Data0, Data: h.Data, Bitbytes: h.Bitbytes}
		bits := make([]byte, int(r.Length)<<g.Shift)
		if f.ReadBlocks(bits, a) != nil || !do(&r, bits) || h.Skip == 0 {
			return
		}
		a += uint64(h.Skip)
	}
}

// findTop searches the resource groups, starting at block a, for the two directories that are their
// own parents.
func findTop(f *fs.FS, a uint64) (master, root ondisk.Inum) {
	look := func(at uint64) {
		ip, err := fs.ReadInode(f, at)
		if err != nil || !ip.IsDir() || ip.Num.Addr != at {
			return
		}
		switch {
		case topDir(f, ip.Num, true) && ip.Flags&ondisk.DISystem != 0:
			master = ip.Num
		case topDir(f, ip.Num, false) && ip.Flags&ondisk.DISystem == 0:
			root = ip.Num
		}
	}
	eachGroup(f, a, func(r *ondisk.Rindex, bits []byte) bool {
		list, _ := dinodesIn(nil, f.Geometry(), bits, r)
		for _, at := range list {
			look(at)
		}
		return master.Addr == 0 || root.Addr == 0
	})
	// Any headers before the first group found were overwritten, but the inodes there may be
	// intact.
	for at := f.Geometry().SBBlock() + 1; at < a && (master.Addr == 0 || root.Addr == 0); at++ {
		look(at)
	}
	if master.Addr == 0 {
		master = lostTop(f, a, true)
	}
	if root.Addr == 0 {
		root = lostTop(f, a, false)
	}
	return master, root
}

// lostTop infers the former location of the master or root directory from the ".." entries of its
// subdirectories. It returns the missing parent that the most directories refer to, or zero if
// there is none.
func lostTop(f *fs.FS, a uint64, master bool) (top ondisk.Inum) {
	votes := map[ondisk.Inum]int{}
	ask := func(at uint64) {
		ip, err := fs.ReadInode(f, at)
		if err != nil || !ip.IsDir() || (ip.Flags&ondisk.DISystem != 0) != master {
			return
		}
		up, err := ip.Lookup("..")
		if err != nil || up.Inum.Addr <= f.Geometry().SBBlock() {
			return
		}
		if b, err := f.Block(up.Inum.Addr); err == nil && ondisk.TypeOf(b) == ondisk.TypeNone {
			votes[up.Inum]++
		}
	}
	eachGroup(f, a, func(r *ondisk.Rindex, bits []byte) bool {
		list, _ := dinodesIn(nil, f.Geometry(), bits, r)
		for _, at := range list {
			ask(at)
		}
		return true
	})
	for at := f.Geometry().SBBlock() + 1; at < a; at++ {
		ask(at)
	}
	for num, n := range votes {
		if n > votes[top] || n == votes[top] && num.Addr < top.Addr {
			top = num
		}
	}
	return top
}
