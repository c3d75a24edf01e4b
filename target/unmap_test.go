package target

import (
	"bytes"
	"testing"

	"github.com/blockhouse-san/blockhouse/block/fault"
	"github.com/blockhouse-san/blockhouse/iscsi"
	"github.com/blockhouse-san/blockhouse/scsi"
)

// An UNMAP that waits for the disk delays the commands within its range, and no others.
func TestUnmapLocksOnlyItsRange(t *testing.T) {
	t.Parallel()
	l, hold := lunOf(t, 0), make(chan struct{})
	l.Device = fault.New(l.Device, fault.Rule{Ops: fault.Unmap, Hold: hold})
	c := newBench(t, Options{}, l).ready(loginOpt{})
	list := scsi.UnmapList([]scsi.UnmapRange{{LBA: 64, Blocks: 8}, {LBA: 8, Blocks: 8}})
	c.send(c.command(0, scsi.UnmapCDB(uint16(len(list))), list, 0), list)
	p := bytes.Repeat([]byte{7}, 512)
	for _, lba := range []uint64{8, 71} {
		c.send(c.command(0, scsi.Write(lba, 1, false), p, 0), p)
	}
	for _, lba := range []uint64{7, 72} {
		if r := c.do(0, scsi.Write(lba, 1, false), p, 0); r.status != scsi.StatusGood {
			t.Errorf("write of block %d: %v", lba, r.status)
		}
	}
	close(hold)
	for range 3 {
		var r iscsi.ScsiResponse
		if c.must(&r); r.Status != 0 {
			t.Fatal(r)
		}
	}
	for _, lba := range []uint64{8, 71} {
		if !bytes.Equal(c.do(0, scsi.Read(lba, 1), nil, 512).data, p) {
			t.Errorf("the UNMAP has cleared block %d, which was written after it", lba)
		}
	}
}
