package target

import (
	"bytes"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/block/fault"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
	"github.com/blockhouse-san/blockhouse/scsi"
)

// hungLUN returns a LUN on which the operations hang until release is called.
func hungLUN(t *testing.T, n scsi.LUN, ops fault.Op) (l LUN, disk *fault.Device, release func()) {
	t.Helper()
	l = lunOf(t, n)
	hold := make(chan struct{})
	disk = fault.New(l.Device, fault.Rule{Ops: ops, Hold: hold})
	l.Device = disk
	return l, disk, sync.OnceFunc(func() { close(hold) })
}

func TestHungVolumeLeavesBuffersToOthers(t *testing.T) {
	t.Parallel()
	const each, blocks, budget = 128 << 10, 256, 4 << 20
	hung, disk, release := hungLUN(t, 0, fault.Read)
	defer release()
	b := newBench(t, Options{MaxBuffered: budget}, hung, lunOf(t, 1))
	greedy, other := b.ready(loginOpt{}), b.ready(loginOpt{name: "iqn.2026-01.test:other"})

	const allowed = budget / 2 / each
	for range allowed {
		greedy.send(greedy.command(0, scsi.Read(0, blocks), nil, each))
	}
	testwait.Until(t, "the reads reach the disk", patience, func() bool { return disk.Hits() == allowed })
	greedy.do(0, scsi.Read(0, blocks), nil, each).want(t, "a read beyond the volume's share", scsi.StatusTaskSetFull, 0, 0)
	other.do(1, scsi.Read(0, 2048), nil, 1<<20).want(t, "a large read of another volume", scsi.StatusGood, 0, 0)

	release()
	testwait.Until(t, "the buffers are released", patience, func() bool { return b.srv.buffered.Load() == 0 })
}

func TestOldestCommand(t *testing.T) {
	t.Parallel()
	hung, disk, release := hungLUN(t, 0, fault.Write)
	defer release()
	limited := lunOf(t, 1)
	limited.Limits = crawl
	b := newBench(t, Options{}, hung, limited)
	c := b.ready(loginOpt{})
	c.do(1, scsi.Read(0, 1), nil, 512).want(t, "the first read", scsi.StatusGood, 0, 0)
	c.send(c.command(1, scsi.Read(0, 1), nil, 512)) // it waits for the limit, not for the disk
	c.send(c.command(0, scsi.Write(0, 1, false), make([]byte, 512), 0), make([]byte, 512))
	testwait.Until(t, "the write reaches the disk", patience, func() bool { return disk.Hits() == 1 })

	testwait.Until(t, "the write has an age", patience, func() bool {
		return b.srv.Oldest()[hung.Volume] > 20*time.Millisecond
	})
	if age := b.srv.Oldest()[limited.Volume]; age != 0 {
		t.Errorf("a command that waits for a limit counts as %v in the backend", age)
	}
	release()
	testwait.Until(t, "no command has an age", patience, func() bool { return b.srv.Oldest()[hung.Volume] == 0 })
}

// A queue that is moving has old commands, but is not stalled. One command that stays behind is stalled.
func TestMovingQueueIsNotStalled(t *testing.T) {
	t.Parallel()
	const depth = 3
	l, hold := lunOf(t, 0), make(chan struct{})
	defer close(hold)
	disk := fault.New(l.Device, fault.Rule{Ops: fault.Read, Hold: hold})
	l.Device = disk
	b := newBench(t, Options{}, l)
	c := b.ready(loginOpt{})
	for range depth {
		c.send(c.command(0, scsi.Read(0, 1), nil, 512))
	}
	testwait.Until(t, "the commands reach the disk", patience, func() bool { return disk.Hits() == depth })
	for range depth - 1 {
		testwait.Until(t, "the volume is stalled", patience, func() bool {
			return b.srv.Stalled()[l.Volume] > 20*time.Millisecond
		})
		hold <- struct{}{}
		testwait.Until(t, "the volume is not stalled", patience, func() bool { return b.srv.Stalled()[l.Volume] == 0 })
		if age := b.srv.Oldest()[l.Volume]; age < 20*time.Millisecond {
			t.Errorf("the oldest command counts as %v old", age)
		}
	}
	testwait.Until(t, "the volume is stalled", patience, func() bool {
		return b.srv.Stalled()[l.Volume] > 20*time.Millisecond
	})
}

// A LUN is removed and added again while its disk hangs. Other LUNs are served meanwhile, and a
// newer write does not overtake the one in the disk.
func TestReconfigureWhileAVolumeDrains(t *testing.T) {
	t.Parallel()
	hung, disk, release := hungLUN(t, 0, fault.Write)
	defer release()
	b := newBench(t, Options{}, hung)
	older, newer := bytes.Repeat([]byte{1}, 512), bytes.Repeat([]byte{2}, 512)
	c := b.ready(loginOpt{})
	c.send(c.command(0, scsi.Write(0, 1, false), older, 0), older)
	testwait.Until(t, "the write reaches the disk", patience, func() bool { return disk.Hits() == 1 })

	serve := func(luns ...LUN) <-chan struct{} {
		b.conf.Targets = slices.Clone(b.conf.Targets)
		b.conf.Targets[0].LUNs = luns
		drained, err := b.srv.Reconfigure(b.conf)
		if err != nil {
			t.Fatal(err)
		}
		return drained
	}
	drained := serve()
	hung.Generation++
	drainedAgain := serve(hung, lunOf(t, 1))
	if got := b.srv.Draining(); !slices.Equal(got, []string{hung.Volume}) {
		t.Errorf("draining: %v", got)
	}

	c = b.ready(loginOpt{name: "iqn.2026-01.test:other"})
	write := c.command(0, scsi.Write(0, 1, false), newer, 0)
	c.send(write, newer)
	c.do(1, scsi.Read(0, 1), nil, 512).want(t, "a read of the new LUN", scsi.StatusGood, 0, 0)
	select {
	case <-drained:
		t.Error("the volume counts as drained with a write in its disk")
	case <-time.After(50 * time.Millisecond):
	}
	if disk.Hits() != 1 {
		t.Error("the newer write reached the disk beside the older one")
	}

	release()
	<-drained
	<-drainedAgain
	c.statuses(1)
	if r := c.do(0, scsi.Read(0, 1), nil, 512); !bytes.Equal(r.data, newer) || len(b.srv.Draining()) > 0 {
		t.Errorf("the block has write %d; draining: %v", r.data[0], b.srv.Draining())
	}
}
