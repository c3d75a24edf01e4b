package integrity

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/fault"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
)

// Every later version must read existing checksum files, so their layout must never change
// (docs/formats/integrity.md).
func TestGeometry(t *testing.T) {
	t.Parallel()
	for _, g := range []geometry{
		{size: 512, regions: 1, sectors: 1, entries: 8192, total: 12288},
		{size: 4<<20 + 512, regions: 2, sectors: 1, entries: 8192, total: 16384},
		{size: 3872 * (4 << 20), regions: 3872, sectors: 1, entries: 8192, total: 15867904},
		{size: 3873 * (4 << 20), regions: 3873, sectors: 2, entries: 8192, total: 15872000},
		{size: 8 * 3872 * (4 << 20), regions: 30976, sectors: 8, entries: 8192, total: 126885888},
		{size: 1 << 40, regions: 262144, sectors: 68, entries: 40960, total: 1<<30 + 40960},
	} {
		if got := geometryOf(g.size); got != g {
			t.Errorf("%+v, want %+v", got, g)
		}
	}
}

// A write that a flush overtakes keeps its intent, because its checksum is not durable yet.
func TestFlushOvertakesAWrite(t *testing.T) {
	t.Parallel()
	p := newPair(t, 8<<20)
	data, side := fault.NewPowerCut(kept{p.data}), fault.NewPowerCut(kept{p.side})
	slow, hold := fault.New(data), make(chan struct{})
	d := open(t, slow, side, -1)
	slow.Set(fault.Rule{Ops: fault.Write, Hold: hold})
	done := make(chan error)
	buf := make([]byte, 4096)
	buf[7] = 1
	go func() { done <- d.WriteAt(context.Background(), buf, 0, 0) }()
	testwait.Until(t, "the write reaches the disk", time.Minute, func() bool { return slow.Hits() > 0 })

	if err := d.Flush(bg); err != nil {
		t.Fatal(err)
	}
	close(hold)
	err := <-done
	if err = errors.Join(err, d.clearIdleIntents(func(*activeRegion) bool { return true }, block.FUA)); err != nil {
		t.Fatal(err)
	}
	// The disk has written the data but not the checksum.
	err = errors.Join(data.Cut(func(_ int64, n int) int { return n }), side.Cut(func(int64, int) int { return 0 }))
	_ = d.Close()
	if err != nil {
		t.Fatal(err)
	}

	d = p.open(t)
	defer d.Close()
	if err := d.ReadAt(bg, buf, 0); err != nil || buf[7] != 1 {
		t.Errorf("a good block after the loss of power: %v, byte 7 is %d", err, buf[7])
	}
}
