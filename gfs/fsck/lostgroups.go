package fsck

import (
	"cmp"

	"github.com/blockhouse-san/blockhouse/gfs/disk"
	"github.com/blockhouse-san/blockhouse/gfs/fs"
	"github.com/blockhouse-san/blockhouse/gfs/ondisk"
)

// lostLastGroups reports whether the rindex has lost its last entries. The argument end is the
// first block after the known groups.
//
// A group header after end does not prove that, because an interrupted growth and an earlier,
// larger filesystem also leave headers there. The groups belong to this filesystem only if one of
// its pointers leads past end, so a silent check of a copy in memory looks for such a pointer.
func (c *checker) lostLastGroups(end uint64) (bool, error) {
	if c.trial {
		return false, nil
	}
	if found, err := c.headerAfter(end); err != nil || !found {
		return false, err
	}
	c.cfg.Info("checking whether the resource groups after the last rindex entry are in use")
	mem := disk.NewOverlay(c.dev)
	trial := newChecker(c.ctx, Config{}, mem)
	f, err := fs.Open(mem)
	if err != nil {
		return false, err
	}
	trial.trial, trial.f, trial.g = true, f, c.g
	for _, pass := range []func() error{
		trial.checkRindex, trial.checkJournals, trial.checkInodes, trial.checkDups, trial.checkDirs,
	} {
		if err := cmp.Or(c.ctx.Err(), pass()); err != nil || trial.pointsPastEnd {
			return trial.pointsPastEnd, err
		}
	}
	return false, nil
}

// headerAfter reports whether a resource group starts at block end, or at the next stripe boundary.
func (c *checker) headerAfter(end uint64) (bool, error) {
	blocks := min(c.f.Blocks()-end, maxAlignment>>c.g.Shift)
	if blocks <= ondisk.NBBY {
		return false, nil
	}
	buf := make([]byte, blocks<<c.g.Shift)
	if err := c.f.ReadBlocks(buf, end); err != nil {
		return false, err
	}
	for k := range blocks {
		if _, _, ok := groupAt(buf[k<<c.g.Shift:], int64((end+k)<<c.g.Shift)); ok {
			return true, nil
		}
	}
	return false, nil
}

// validPointer is like valid, for a pointer that the caller discards if it is invalid. It records
// whether such a pointer leads to the part of the device after the last resource group.
func (c *checker) validPointer(a uint64) bool {
	if c.valid(a) {
		return true
	}
	if a < c.f.Blocks() && a >= fs.End(c.rgs[len(c.rgs)-1:]) {
		c.pointsPastEnd = true
	}
	return false
}

// dropPartialEntry shortens an rindex file that ends within an entry. An interrupted gfs2_grow
// leaves such a file.
func (c *checker) dropPartialEntry() error {
	ip, err := c.f.System("rindex")
	if damaged(err) {
		return nil // reported elsewhere
	}
	if err != nil || ip.Size%ondisk.RindexSize == 0 {
		return err
	}
	extra := ip.Size % ondisk.RindexSize
	c.problem("The rindex file ends with %d bytes of an incomplete entry: removing them", extra)
	return c.editInode(ip.Num.Addr, func(d *ondisk.Dinode) { d.Size -= extra })
}
