package integrity

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/blockhouse-san/blockhouse/block"
)

// syncCounter counts the flushes and the durable writes of a device.
type syncCounter struct {
	block.Device
	syncs atomic.Int64
}

func (c *syncCounter) Flush(ctx context.Context) error {
	c.syncs.Add(1)
	return c.Device.Flush(ctx)
}

func (c *syncCounter) WriteAt(ctx context.Context, p []byte, off int64, fl block.Flags) error {
	if fl&block.FUA != 0 {
		c.syncs.Add(1)
	}
	return c.Device.WriteAt(ctx, p, off, fl)
}

// Neither sequential writes nor steady writes to more than maxHot regions wait for a sync in each
// region, and all bits are cleared afterward.
func TestLargeVolumeNeedsFewSyncs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const regions = maxHot + 7
		p := newPair(t, (regions+maxAhead)*region)
		side := &syncCounter{Device: p.side}
		d := open(t, p.data, side, 0)
		defer d.Close()
		for pass := range 20 {
			for r := range int64(regions) {
				must(t, d.WriteAt(bg, zeroUnit[:], r*region, 0))
			}
			time.Sleep(time.Second)
			if n := side.syncs.Swap(0); n > regions/16 || pass > 0 && n > 1 {
				t.Fatalf("pass %d over %d regions takes %d syncs", pass, regions, n)
			}
		}
		time.Sleep(6 * time.Second)
		var bits intents
		must(t, p.side.ReadAt(bg, bits[:], intentsAt))
		for r := range int64(perSector) {
			if bits.get(r) {
				t.Fatalf("region %d keeps its bit", r)
			}
		}
	})
}

// A crash under scattered writes does not make a replica accept damage that others can repair.
func TestCrashUnderScatteredWritesAdoptsNothing(t *testing.T) {
	const regions = 2*maxHot + 1
	p := newPair(t, regions*region)
	crashed := p.open(t)
	defer crashed.Close()
	for r := int64(regions - 1); r >= 0; r-- {
		must(t, crashed.WriteAt(bg, zeroUnit[:], r*region, 0))
	}
	must(t, crashed.Flush(bg))
	flip(t, p.data, 100*unit/512)

	d, err := Open(bg, kept{p.data}, kept{p.side}, Options{UUID: id, Tick: -1, Elsewhere: func() bool { return true }})
	must(t, err)
	defer d.Close()
	if err := d.ReadAt(surely, make([]byte, unit), 100*unit); !errors.Is(err, block.ErrChecksum) {
		t.Errorf("a read of a damaged unit returns %v, with %d ranges to compare", err, len(d.Doubts()))
	}
}
