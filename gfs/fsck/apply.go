package fsck

import (
	"errors"
	"fmt"
	"slices"

	"github.com/blockhouse-san/blockhouse/gfs/disk"
	"github.com/blockhouse-san/blockhouse/gfs/fs"
	"github.com/blockhouse-san/blockhouse/gfs/journal"
	"github.com/blockhouse-san/blockhouse/gfs/ondisk"
)

// replayFirst replays the dirty journals of failed nodes directly on the device, as the kernel
// would at the next mount, and returns how many it replayed. It skips anything that is damaged and
// leaves it to the passes, which work in memory. It also salvages the journals that cannot be opened,
// because the repair overwrites their logs. The passes count and report those.
func replayFirst(dev journal.Device) (int, error) {
	f, err := fs.Open(dev)
	if err != nil {
		return 0, nil
	}
	if rgs, err := f.RGs(); err != nil || len(rgs) == 0 || fs.End(rgs) > f.Blocks() {
		return 0, nil
	}
	n, err := f.Journals()
	if err != nil {
		return 0, nil
	}

	dirty := 0
	var unopened []int
	for i := range n {
		j, err := journal.Open(f, i)
		if err != nil {
			unopened = append(unopened, i)
			continue
		}
		h, err := j.Head()
		if err != nil || h.Clean() {
			continue
		}
		if _, err := j.Replay(h, func(uint64, []byte) error { return nil }); err != nil {
			continue // never apply only part of a journal
		}
		if _, _, err := journal.Recover(dev, f, i); err != nil {
			if damaged(err) {
				continue
			}
			return dirty, fmt.Errorf("replay journal %d: %w", i, err)
		}
		dirty++
	}
	// These go last, because another journal may hold an interrupted repair that replaces them.
	for _, i := range unopened {
		if _, err := journal.Salvage(dev, f, i); err != nil && !damaged(err) {
			return dirty, fmt.Errorf("replay journal %d: %w", i, err)
		}
	}
	return dirty, nil
}

// apply writes a repair that was prepared in memory to the device. No part of the repair has been
// written before this point, so a check that is interrupted earlier leaves nothing half repaired.
//
// After a crash during apply, the filesystem is either unchanged or fully repaired once the journal
// has been replayed. The repair may have to be repeated in only two cases: it fits neither in a
// journal nor in the free space, or the filesystem has no usable journal.
//
// replaced has the dinodes of the journals that the repair clears or recreates.
func apply(dev *source, o *disk.Overlay, g ondisk.Geometry, replaced []uint64) error {
	cs, err := changes(o, g)
	if err != nil || len(cs) == 0 {
		return err
	}

	// Write the superblock directly. It is never journaled, and nothing can be found without it.
	rest := cs[:0]
	for _, c := range cs {
		if c.Addr > g.SBBlock() {
			rest = append(rest, c)
			continue
		}
		if err := journal.PutAll(dev, g, []fs.Change{c}); err != nil {
			return err
		}
	}
	if len(rest) < len(cs) {
		if err := dev.Flush(); err != nil {
			return fmt.Errorf("flush: %w", err)
		}
	}

	var fresh, heads, others []fs.Change
	var j *journal.Journal
	before, err := fs.Open(dev)
	if err == nil {
		j = journalForRepair(before, o, rest)
		fresh, heads, others = sorted(before, rest, j != nil)
	} else {
		others = rest
	}
	if err := dev.failed(); err != nil {
		return err // a read error does not justify an unjournaled write
	}
	if j == nil {
		return direct(dev, o, g, replaced, fresh, others, heads)
	}
	err = j.Put(dev, fresh, slices.Concat(others, heads))
	if !errors.Is(err, journal.ErrTooBig) {
		return err
	}
	switch l, err := planLarge(o, before, j, slices.Concat(others, heads)); {
	case err == nil:
		return l.put(dev, fresh)
	case !damaged(err) && !errors.Is(err, fs.ErrNoSpace):
		return err
	}

	// Split the repair into several transactions. The new blocks are already in place. The blocks
	// that refer to them go next, and the bitmaps go last.
	most := int(j.Blocks()) * 3 / 4
	for _, part := range [][]fs.Change{others, heads} {
		for len(part) > 0 {
			k := min(most, len(part))
			if err := j.Put(dev, nil, part[:k]); err != nil {
				return err
			}
			part = part[k:]
		}
	}
	return nil
}

// changes returns the blocks in which the overlay differs from the device, in address order.
func changes(o *disk.Overlay, g ondisk.Geometry) ([]fs.Change, error) {
	var cs []fs.Change
	err := o.Changed(func(off int64, before, after []byte) error {
		for at := 0; at < len(after); at += g.BlockSize {
			to := min(at+g.BlockSize, len(after))
			if string(before[at:to]) == string(after[at:to]) {
				continue
			}
			cs = append(cs, fs.Change{Addr: uint64(off+int64(at)) >> g.Shift, Data: append([]byte(nil), after[at:to]...)})
		}
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("compare with the device: %w", err)
	}
	return cs, nil
}

// sorted splits cs into blocks that are free on the device (fresh), resource group header and
// bitmap blocks (heads), and all others. The bitmap itself may be damaged, so a block that holds
// metadata does not count as free if a journal can protect it.
func sorted(before *fs.FS, cs []fs.Change, journaled bool) (fresh, heads, others []fs.Change) {
	rgs, err := before.RGs()
	if err != nil {
		return nil, nil, cs
	}
	for _, c := range cs {
		i, data := fs.FindRG(rgs, c.Addr)
		if i >= 0 && !data {
			heads = append(heads, c)
			continue
		}
		if st, err := before.State(c.Addr); i >= 0 && err == nil && st == ondisk.Free {
			if b, err := before.Block(c.Addr); err == nil && (!journaled || ondisk.TypeOf(b) == ondisk.TypeNone) {
				fresh = append(fresh, c)
				continue
			}
		}
		others = append(others, c)
	}
	return fresh, heads, others
}

// journalForRepair returns a clean journal that the repair does not modify, or nil if there is
// none.
func journalForRepair(before *fs.FS, o *disk.Overlay, cs []fs.Change) *journal.Journal {
	after, err := fs.Open(o)
	if err != nil {
		return nil
	}
	n, err := before.Journals()
	if err != nil {
		return nil
	}
next:
	for i := range n {
		j, err := journal.Open(before, i)
		if err != nil {
			continue
		}
		if h, err := j.Head(); err != nil || !h.Clean() {
			continue
		}
		if k, err := journal.Open(after, i); err != nil || !j.Like(k) {
			continue
		}
		for _, c := range cs {
			if j.Owns(c.Addr) {
				continue next
			}
		}
		return j
	}
	return nil
}

// putFlush writes blocks in place and flushes the device.
func putFlush(dev journal.Device, g ondisk.Geometry, cs []fs.Change) error {
	if err := journal.PutAll(dev, g, cs); err != nil {
		return err
	}
	if err := dev.Flush(); err != nil {
		return fmt.Errorf("flush: %w", err)
	}
	return nil
}

// direct writes blocks without a journal. The blocks that were free (fresh) are durable before anything
// refers to them, and the resource group blocks (heads) go last. The replaced journals have no pointers
// meanwhile, because an old header in a partly overwritten log would pass for its head.
func direct(dev *source, o *disk.Overlay, g ondisk.Geometry, replaced []uint64, fresh, others, heads []fs.Change) error {
	var emptied []fs.Change
	for _, addr := range replaced {
		old := make([]byte, g.BlockSize)
		if _, err := dev.ReadAt(old[:ondisk.DinodeSize], int64(addr<<g.Shift)); err != nil {
			return fmt.Errorf("read block %d: %w", addr, err)
		}
		emptied = append(emptied, fs.Change{Addr: addr, Data: old})
		isThis := func(c fs.Change) bool { return c.Addr == addr }
		switch i := slices.IndexFunc(others, isThis); {
		case isJournal(o, addr):
			final := make([]byte, g.BlockSize)
			if _, err := o.ReadAt(final, int64(addr<<g.Shift)); err != nil {
				return fmt.Errorf("read block %d: %w", addr, err)
			}
			fresh, others = slices.DeleteFunc(fresh, isThis), slices.DeleteFunc(others, isThis)
			heads = append(heads, fs.Change{Addr: addr, Data: final})
		case i >= 0: // the repair has given the block to a file
			fresh = append(fresh, others[i])
			others = slices.Delete(others, i, i+1)
		}
	}
	if err := dev.failed(); err != nil {
		return err // isJournal may have missed a journal
	}
	for _, part := range [][]fs.Change{emptied, fresh, others, heads} {
		if err := putFlush(dev, g, part); err != nil {
			return err
		}
	}
	return nil
}

// isJournal reports whether the dinode of a journal is at addr.
func isJournal(dev fs.Reader, addr uint64) bool {
	f, err := fs.Open(dev)
	if err != nil {
		return false
	}
	n, _ := f.Journals() // an unreadable index has none
	for i := range n {
		if ip, err := f.Journal(i); err == nil && ip.Num.Addr == addr {
			return true
		}
	}
	return false
}
