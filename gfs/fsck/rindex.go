package fsck

import (
	"fmt"
	"slices"
	"sort"

	"github.com/blockhouse-san/blockhouse/gfs/fs"
	"github.com/blockhouse-san/blockhouse/gfs/ondisk"
)

// checkRindex validates and repairs the resource group index. It trusts, in this order:
//   - an rindex entry that agrees with its group header;
//   - an entry that is plausible on its own (the header is rebuilt);
//   - a plausible header that is missing from the rindex (found by a scan).
func (c *checker) checkRindex() error {
	rgs, err := c.f.RGs()
	if err != nil && !damaged(err) {
		return err
	}
	bad := err != nil
	if err != nil {
		c.problem("The rindex file cannot be read: %v", err)
	}
	var good []ondisk.Rindex
	end := c.g.SBBlock() + 1
	for i, r := range rgs {
		if !c.plausibleGroup(r) || r.Addr < end {
			c.problem("Entry %d of the rindex is invalid: resource group with %d header and %d data blocks at block %d",
				i, r.Length, r.Data, r.Addr)
			bad = true
			continue
		}
		good = append(good, r)
		end = r.Data0 + uint64(r.Data)
	}
	if err := c.checkDeviceSize(); err != nil {
		return err
	}
	for i := range good {
		// If a gap between two groups is large enough for a group and contains a header, an entry
		// has been lost.
		if i+1 < len(good) {
			next := good[i+1].Addr
			if e := good[i].Data0 + uint64(good[i].Data); next-e >= 16 && c.headerIn(e, next) {
				bad = true
			}
		}
	}
	if len(good) == 0 {
		bad = true
	}
	if !bad {
		lost, err := c.lostLastGroups(good)
		if err != nil {
			return err
		}
		good = append(good, lost...)
	} else {
		if good, err = c.scan(good); err != nil {
			return err
		}
		if err := c.checkDeviceSize(); err != nil {
			return err
		}
		if len(good) == 0 {
			return fmt.Errorf("%w: no resource group was found", fs.ErrCorrupt)
		}
	}
	if bad || len(good) > len(rgs) {
		switch err := c.writeRindex(good); {
		case damaged(err):
			c.problem("The rindex file is lost (%v): recreating it", err)
			c.found = good
		case err != nil:
			return err
		}
	}
	if err := c.loadRindex(); err != nil {
		return err
	}
	return c.findMaster()
}

// findMaster searches again for the master and root directories and for the system inodes that
// belong in master. The first search could not cover all resource groups, because they were not yet
// known.
func (c *checker) findMaster() error {
	ed := c.editor()
	master, err := fs.ReadInode(ed, c.f.Super.Master.Addr)
	_, root := c.f.Root()
	if damaged(err) || damaged(root) {
		if err := c.checkSystem(); err != nil {
			return err
		}
	}
	n := 0
	switch {
	case err == nil:
		if n, err = c.relinkEarlySystem(master); damaged(err) {
			return nil // master's entries are damaged; it is rebuilt later
		} else if err != nil {
			return err
		}
		if err := ed.flush(); err != nil {
			return err
		}
	case damaged(err):
		if _, err := c.f.Master(); err == nil {
			n++
		}
	}
	if n == 0 {
		return nil
	}

	// The search may have recovered the rindex file too, so check it again.
	c.f.Believe(nil)
	c.found, c.rgs = nil, nil
	return c.checkRindex()
}

// plausibleGroup reports whether an rindex entry is plausible, without reading the disk. An entry
// that is valid but extends beyond the device is not damaged. It means that the device has shrunk,
// and plausibleGroup records the number of missing blocks in c.missingBlocks.
func (c *checker) plausibleGroup(r ondisk.Rindex) bool {
	end := r.Data0 + uint64(r.Data)
	if r.Addr <= c.g.SBBlock() || r.Data == 0 || r.Data%ondisk.NBBY != 0 || r.Bitbytes != r.Data/ondisk.NBBY ||
		r.Data0 != r.Addr+uint64(r.Length) || uint64(r.Length) < c.g.BitBlocks(uint64(r.Data)) ||
		uint64(r.Length) > c.g.BitBlocks(uint64(r.Data))+1 || end <= r.Data0 {
		return false
	}
	if have := c.f.Blocks(); end > have {
		c.missingBlocks = max(c.missingBlocks, end-have)
		return false
	}
	return true
}

// checkDeviceSize returns ErrShort if any resource group extends beyond the end of the device.
func (c *checker) checkDeviceSize() error {
	if c.missingBlocks == 0 {
		return nil
	}
	have := uint64(c.f.Device().Size())
	return fmt.Errorf("%w: the filesystem needs %d bytes and the device has %d, so %d bytes are missing; "+
		"restore the device to its original size and check again",
		ErrShort, have+c.missingBlocks<<c.g.Shift, have, c.missingBlocks<<c.g.Shift)
}

// header decodes b, read from block a, as a resource group header and returns the matching rindex
// entry. It rejects a copy in a journal, whose fields refer to another location.
func (c *checker) header(b []byte, a uint64) (ondisk.Rindex, bool) {
	var h ondisk.Rgrp
	if ondisk.CheckMeta(b, ondisk.TypeRG) != nil || h.Decode(b) != nil || !ondisk.RgrpCRCOK(b) || h.Data0 <= a ||
		h.Data0-a > 1<<20 {
		return ondisk.Rindex{}, false
	}
	r := ondisk.Rindex{Addr: a, Length: uint32(h.Data0 - a), Data0: h.Data0, Data: h.Data, Bitbytes: h.Bitbytes}
	return r, c.plausibleGroup(r)
}

// headerIn reports whether one of the first blocks of a gap is a resource group header.
func (c *checker) headerIn(from, to uint64) bool {
	for a := from; a < min(to, from+8); a++ {
		if b, err := c.f.Block(a); err == nil {
			if _, ok := c.header(b, a); ok {
				return true
			}
		}
	}
	return false
}

// scan searches the device for resource group headers whose fields match their location. It returns
// known together with the groups that were missing from it.
func (c *checker) scan(known []ondisk.Rindex) ([]ondisk.Rindex, error) {
	out := append([]ondisk.Rindex(nil), known...)
	const window = 1 << 20
	buf := make([]byte, window)
	for a := c.g.SBBlock() + 1; a < c.f.Blocks(); {
		if i, _ := fs.FindRG(out, a); i >= 0 {
			a = out[i].Data0 + uint64(out[i].Data)
			continue
		}
		// Read only up to the next known group, so that its header is not found again.
		n := min(uint64(window)>>c.g.Shift, c.f.Blocks()-a)
		if i := sort.Search(len(out), func(x int) bool { return out[x].Addr > a }); i < len(out) {
			n = min(n, out[i].Addr-a)
		}
		if err := c.f.ReadBlocks(buf[:n<<c.g.Shift], a); err != nil {
			return nil, err
		}
		next := a + n
		for k := range n {
			r, ok := c.header(buf[k<<c.g.Shift:(k+1)<<c.g.Shift], a+k)
			if !ok {
				continue
			}
			// A newly found group must not overlap a known group.
			if i := sort.Search(len(out), func(x int) bool { return out[x].Addr > r.Addr }); i < len(out) &&
				r.Data0+uint64(r.Data) > out[i].Addr {
				continue
			}
			c.problem("Resource group at block %d is not in the rindex", r.Addr)
			out = append(out, r)
			sort.Slice(out, func(i, j int) bool { return out[i].Addr < out[j].Addr })
			next = r.Data0 + uint64(r.Data)
			break
		}
		a = next
		c.cfg.Progress("scan", a, c.f.Blocks())
	}
	return c.fillGroupGaps(out), nil
}

// fillGroupGaps adds the groups that have lost both their rindex entry and their header. It fills
// gaps between known groups, and before the first, with groups of the same size as the known ones.
// Any remainder becomes a group if it contains filesystem metadata, because mkfs gives journals
// their own groups.
func (c *checker) fillGroupGaps(rgs []ondisk.Rindex) []ondisk.Rindex {
	var like ondisk.Rindex // a group that is directly followed by another
	for i := 1; i < len(rgs); i++ {
		if r := rgs[i-1]; r.Data0+uint64(r.Data) <= rgs[i].Addr && rgs[i].Addr-r.Data0-uint64(r.Data) < ondisk.NBBY {
			like = r
			// Data0 is reused for the end of the group, including the trailing blocks that do not
			// fill a bitmap byte.
			like.Data0 = rgs[i].Addr
			break
		}
	}
	step := like.Data0 - like.Addr
	var out []ondisk.Rindex
	end := c.g.SBBlock() + 1
	for _, r := range rgs {
		// Fill the gap backward, because the space before the first group may be stripe alignment.
		first := len(out)
		add := func(at, length, data uint64) bool {
			x := ondisk.Rindex{Addr: at, Length: uint32(length), Data0: at + length, Data: uint32(data),
				Bitbytes: uint32(data / ondisk.NBBY)}
			if !c.plausibleGroup(x) {
				return false
			}
			c.problem("Resource group at block %d has neither an entry in the rindex nor a header: recreating both", at)
			out = slices.Insert(out, first, x)
			return true
		}
		at := r.Addr
		for step > 0 && at >= end+step && add(at-step, uint64(like.Length), uint64(like.Data)) {
			at -= step
		}
		if at > end && c.containsMetadata(end, at) {
			length, data := c.g.SplitRG(at - end)
			add(end, length, data)
		}
		out = append(out, r)
		end = r.Data0 + uint64(r.Data)
	}
	return out
}

// containsMetadata reports whether the blocks [from, to) include a dinode or log header that
// carries its own address.
func (c *checker) containsMetadata(from, to uint64) bool {
	for a := from; a < to; a++ {
		b, err := c.f.Block(a)
		if err != nil {
			return false
		}
		var d ondisk.Dinode
		var h ondisk.LogHeader
		switch ondisk.TypeOf(b) {
		case ondisk.TypeDI:
			if d.Decode(b) == nil && d.Num.Addr == a {
				return true
			}
		case ondisk.TypeLH:
			if h.Decode(b) == nil && h.Addr == a {
				return true
			}
		}
	}
	return false
}

// writeRindex writes the entries to the existing blocks of the rindex file. Those blocks always
// have space for all entries, unless the dinode is lost too.
func (c *checker) writeRindex(rgs []ondisk.Rindex) error {
	c.f.Drop()
	ip, err := c.f.System("rindex")
	if err != nil {
		return fmt.Errorf("rebuild rindex: %w", err)
	}
	data := make([]byte, len(rgs)*ondisk.RindexSize)
	for i := range rgs {
		if err := rgs[i].Encode(data[i*ondisk.RindexSize:]); err != nil {
			return err
		}
	}
	di, err := c.block(ip.Num.Addr)
	if err != nil {
		return err
	}
	ip.Size = uint64(len(data))
	if err := ip.Encode(di); err != nil {
		return err
	}
	if ip.Stuffed() {
		if len(data) > c.g.StuffedMax() {
			return fmt.Errorf("rebuild rindex: %w: %d entries do not fit into the dinode", fs.ErrCorrupt, len(rgs))
		}
		clear(di[ondisk.DinodeSize:])
		copy(di[ondisk.DinodeSize:], data)
		return c.put(ip.Num.Addr, di)
	}
	// Verify every block before overwriting it, because a damaged pointer may lead to another
	// file's block.
	var blocks []uint64
	for n := uint64(0); n*uint64(c.g.BlockSize) < ip.Size; n++ {
		a, err := ip.Map(n)
		if err != nil {
			return fmt.Errorf("rebuild rindex: block %d of the file: %w", n, err)
		}
		b, err := c.f.Block(a)
		if err != nil {
			return fmt.Errorf("rebuild rindex: block %d of the file: %w", n, err)
		}
		if !slices.ContainsFunc(rgs, func(r ondisk.Rindex) bool { return listed(b, n*uint64(c.g.BlockSize), r) }) {
			return fmt.Errorf("rebuild rindex: %w: block %d of the file holds none of the entries", fs.ErrCorrupt, n)
		}
		blocks = append(blocks, a)
	}
	for _, a := range blocks {
		b := make([]byte, c.g.BlockSize)
		data = data[copy(b, data):]
		if err := c.put(a, b); err != nil {
			return err
		}
	}
	return c.put(ip.Num.Addr, di)
}

// listed reports whether b, the block at byte offset at of the rindex file, has an entry for r.
func listed(b []byte, at uint64, r ondisk.Rindex) bool {
	// first is the offset of the first entry that begins in this block.
	first := (at+ondisk.RindexSize-1)/ondisk.RindexSize*ondisk.RindexSize - at
	for off := int(first); off+ondisk.RindexSize <= len(b); off += ondisk.RindexSize {
		var e ondisk.Rindex
		if e.Decode(b[off:]) == nil && e.Addr == r.Addr && e.Data0 == r.Data0 {
			return true
		}
	}
	return false
}

// loadRindex loads the repaired index. Later passes rebuild the headers that disagree with it, and
// the bitmaps pass corrects their counters.
func (c *checker) loadRindex() error {
	c.f.Drop()
	c.f.Believe(nil)
	rgs, err := c.f.RGs()
	if c.found != nil && (err != nil || len(rgs) < len(c.found) ||
		slices.ContainsFunc(rgs, func(r ondisk.Rindex) bool { return !c.plausibleGroup(r) })) {
		rgs, err = c.found, nil // journal replay did not restore the file either
	} else {
		c.found = nil
	}
	if err != nil {
		return err
	}
	c.rgs = append([]ondisk.Rindex(nil), rgs...)
	c.f.Believe(c.rgs) // even if later passes reject the rindex file
	c.lastRG = 0
	if c.blocks == nil {
		c.blocks = newBlockMap(c.f.Blocks() + 1)
	}
	c.clean = make([]bool, len(c.rgs))
	return nil
}
