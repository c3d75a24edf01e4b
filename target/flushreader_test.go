package target

import (
	"context"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/fault"
	"github.com/blockhouse-san/blockhouse/internal/latency"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
	"github.com/blockhouse-san/blockhouse/scsi"
)

// A flush that hangs on the reader, after quick flushes, blocks neither NOPs nor other LUNs.
func TestHungFlushOnReader(t *testing.T) {
	t.Parallel()
	hung, disk, release := hungLUN(t, 0, fault.Flush)
	defer release()
	b := newBench(t, Options{}, hung, lunOf(t, 1))
	c := b.ready(loginOpt{})
	lu := b.srv.list()[0].tgt.entry(0).lu
	lu.flushWait.Observe(int64(50*time.Microsecond), 0)
	testwait.Until(t, "the pool is idle", patience, func() bool { return !lu.pool.busy() })

	flush := c.command(0, scsi.SynchronizeCache(0, 0), nil, 0)
	c.send(flush)
	testwait.Until(t, "the flush reaches the disk", patience, func() bool { return disk.Hits() == 1 })
	if lu.pool.busy() {
		t.Fatal("the flush runs in the pool, not on the reader")
	}
	c.nop(nil)
	c.do(1, scsi.Read(0, 1), nil, 512).want(t, "a read of another LUN", scsi.StatusGood, 0, 0)

	release()
	res, err := c.finish(flush, nil)
	if err != nil {
		t.Fatal(err)
	}
	res.want(t, "the flush", scsi.StatusGood, 0, 0)
}

type slowFlusher struct{ block.Device }

func (slowFlusher) Flush(context.Context) error {
	time.Sleep(20 * latency.QuickSync)
	return nil
}

// A disk that has never flushed quickly does not get its flushes on the reader.
func TestSlowFlushesAreNotQuick(t *testing.T) {
	t.Parallel()
	b := newBench(t, Options{}, lunOn(0, slowFlusher{lunOf(t, 0).Device}))
	c := b.ready(loginOpt{})
	for range 10 {
		c.do(0, scsi.SynchronizeCache(0, 0), nil, 0).want(t, "a flush", scsi.StatusGood, 0, 0)
	}
	if mean := b.srv.list()[0].tgt.entry(0).lu.flushWait.Load(); mean < latency.QuickSync {
		t.Errorf("ten flushes of %v have a mean of %v, which counts as quick", 20*latency.QuickSync, mean)
	}
}
