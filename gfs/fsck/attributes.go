package fsck

import (
	"bytes"
	"errors"
	"fmt"
	"strings"

	"github.com/blockhouse-san/blockhouse/gfs/ondisk"
)

// walkEA visits the extended attribute blocks of an inode. A damaged attribute is removed without
// affecting the other attributes.
func (c *checker) walkEA(w *walk) error {
	if err := c.eachEA(w); err != nil {
		return err
	}
	if w.aclLost && !w.acl {
		c.restrictToOwner(w)
	}
	return nil
}

// restrictToOwner restricts an inode to its owner because its ACL is lost or may be lost. The group
// bits of the mode hold the ACL mask, so without the ACL the owning group would gain the
// permissions of the mask. Users that the ACL denied would gain the "other" permissions.
func (c *checker) restrictToOwner(w *walk) {
	mode := w.ip.Mode &^ 0o077
	if mode == w.ip.Mode || mode&ondisk.ModeMask == ondisk.ModeSymlink || w.ip.Flags&ondisk.DISystem != 0 {
		return
	}
	c.problem("Inode %d may have lost an ACL: changing its mode from %04o to %04o, so that only the owner has access",
		w.ip.Num.Addr, w.ip.Mode&0o7777, mode&0o7777)
	w.ip.Mode, w.change = mode, true
}

// isACL reports whether an extended attribute is a POSIX ACL.
func isACL(e *ondisk.EA) bool {
	return e.Type == ondisk.EASys && strings.HasPrefix(string(e.Name), "posix_acl_")
}

func (c *checker) eachEA(w *walk) error {
	seen := map[uint64]bool{}
	sound := func(a uint64, t ondisk.MetaType) ([]byte, error) {
		if !c.validPointer(a) || seen[a] {
			return nil, nil
		}
		b, err := c.block(a)
		if err != nil || ondisk.CheckMeta(b, t) != nil {
			return nil, err
		}
		seen[a] = true
		return b, nil
	}
	keep := func(a uint64) {
		w.n++
		w.visit(a, true)
	}

	if w.ip.Flags&ondisk.DIEAIndirect == 0 {
		b, err := sound(w.ip.Eattr, ondisk.TypeEA)
		if err != nil {
			return err
		}
		if b == nil {
			return c.dropEA(w)
		}
		keep(w.ip.Eattr)
		return c.walkEABlock(w, w.ip.Eattr, b, sound, keep)
	}

	in, err := sound(w.ip.Eattr, ondisk.TypeIN)
	if err != nil {
		return err
	}
	if in == nil {
		return c.dropEA(w)
	}
	var good []uint64
	lost := 0
	for off := ondisk.MetaHeaderSize; off+8 <= len(in); off += 8 {
		a := be.Uint64(in[off:])
		if a == 0 {
			continue
		}
		b, err := sound(a, ondisk.TypeEA)
		if err != nil {
			return err
		}
		if b == nil {
			lost++
			continue
		}
		good = append(good, a)
		keep(a)
		if err := c.walkEABlock(w, a, b, sound, keep); err != nil {
			return err
		}
	}
	if len(good) == 0 {
		return c.dropEA(w)
	}
	keep(w.ip.Eattr)
	if lost == 0 {
		return nil
	}
	w.aclLost = true
	// Compact the list of pointers, because readers stop at the first zero.
	c.problem("Inode %d: %d extended attribute blocks are damaged: removing the attributes stored in them", w.ip.Num.Addr, lost)
	clear(in[ondisk.MetaHeaderSize:])
	for i, a := range good {
		be.PutUint64(in[ondisk.MetaHeaderSize+8*i:], a)
	}
	return c.put(w.ip.Eattr, in)
}

// dropEA removes all extended attributes of an inode when none of them can be read.
func (c *checker) dropEA(w *walk) error {
	c.problem("Inode %d: the extended attributes in block %d cannot be read: removing them", w.ip.Num.Addr, w.ip.Eattr)
	w.ip.Eattr, w.change, w.aclLost = 0, true, true
	w.ip.Flags &^= ondisk.DIEAIndirect
	return nil
}

// walkEABlock validates and repairs the extended attributes in one block.
func (c *checker) walkEABlock(w *walk, a uint64, b []byte, sound func(uint64, ondisk.MetaType) ([]byte, error),
	keep func(uint64)) error {
	mended, lost := chainEA(b)
	if mended {
		c.problem("Inode %d: the chain of extended attributes in block %d is broken: %s", w.ip.Num.Addr, a,
			map[bool]string{true: "removing the unreadable attributes", false: "relinking the attributes"}[lost])
		w.aclLost = w.aclLost || lost
	}
	changed := mended
	var inner error
	err := ondisk.EachEA(b, func(e *ondisk.EA) bool {
		if e.Unused() {
			return true
		}
		whole := true
		for _, p := range e.Ptrs {
			d, err := sound(p, ondisk.TypeED)
			if err != nil {
				inner = err
				return false
			}
			whole = whole && d != nil
		}
		if whole {
			for _, p := range e.Ptrs {
				keep(p)
			}
			w.acl = w.acl || isACL(e) && string(e.Name) == "posix_acl_access"
			return true
		}
		c.problem("Inode %d: the value of attribute %s%s is damaged: removing the attribute", w.ip.Num.Addr,
			ondisk.EAPrefix(e.Type), e.Name)
		changed = true
		w.aclLost = w.aclLost || isACL(e)
		h := e.EAHeader
		h.Type, h.NumPtrs, h.DataLen, h.NameLen = 0, 0, 0, 0
		inner = h.Encode(b[e.Off:])
		return inner == nil
	})
	if err := errors.Join(inner, err); err != nil {
		return fmt.Errorf("attributes of inode %d: %w", w.ip.Num.Addr, err)
	}
	if !changed {
		return nil
	}
	return c.put(a, b)
}

// chainEA repairs the chain of records in an attribute block so that it extends to the end of the
// block. A record with a wrong length gets the correct length. An unreadable record becomes free
// space, which chainEA reports as lost.
func chainEA(b []byte) (changed, lost bool) {
	put := func(off int, h ondisk.EAHeader, to int) {
		h.RecLen = uint32(to - off)
		h.Flags &^= ondisk.EAFlagLast
		if to == len(b) {
			h.Flags |= ondisk.EAFlagLast
		}
		_ = h.Encode(b[off:]) // cannot fail: off always leaves space for a header
	}
	for {
		var before ondisk.EAHeader
		last, end := -1, ondisk.MetaHeaderSize
		if ondisk.EachEA(b, func(e *ondisk.EA) bool {
			before, last, end = e.EAHeader, e.Off, e.Off+int(e.RecLen)
			return true
		}) == nil {
			return changed, lost
		}
		changed = true
		ended := before.Flags&ondisk.EAFlagLast != 0
		switch {
		case end > len(b)-ondisk.EAHeaderSize, ended && !chains(b, end): // the rest is free space
			lost = lost || strings.Trim(string(b[end:]), "\x00") != ""
			put(last, before, len(b))
			continue
		case ended:
			before.Flags &^= ondisk.EAFlagLast
			_ = before.Encode(b[last:])
			continue
		}

		next := end + ondisk.EAHeaderSize
		for next < len(b) && !chains(b, next) {
			next += 8
		}
		next = min(next, len(b))
		var h ondisk.EAHeader
		_ = h.Decode(b[end:])
		if put(end, h, next); h.Type == 0 || !chains(b, end) {
			put(end, ondisk.EAHeader{}, next)
			lost = true
		}
	}
}

// chains reports whether valid attribute records form a chain from offset off to the end of the
// block. Names must be plausible, which means free of spaces and control characters.
func chains(b []byte, off int) bool {
	good := true
	return ondisk.EachEAFrom(b, off, func(e *ondisk.EA) bool {
		good = e.Unused() && e.Off > off ||
			!e.Unused() && !bytes.ContainsFunc(e.Name, func(r rune) bool { return r <= ' ' || r == 0x7f })
		return good
	}) == nil && good
}
