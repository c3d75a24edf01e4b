package replica

import (
	"context"
	"errors"
	"path/filepath"
	"slices"
	"syscall"
	"testing"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/file"
)

// A block is damaged on every replica, and a host writes one sector of it.
func TestPartialWriteDamagedEverywhere(t *testing.T) {
	ctx := context.Background()
	l := newLab(t, 4<<20, "a", "b", "c")
	l.summed()
	l.start("c", true)
	l.start("b", true)
	l.start("a", true)
	n := l.serving()
	l.inSync(3)
	d := n.v.Device()
	if err := errors.Join(d.WriteAt(ctx, fill(7, 1<<20), 0, 0), d.Flush(ctx)); err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"a", "b", "c"} {
		l.flip(name, 2048)
	}
	if err := d.WriteAt(ctx, fill(8, 512), 0, 0); !errors.Is(err, block.ErrMedium) {
		t.Errorf("a write into the damaged block returns %v", err)
	}
	if err := d.WriteAt(ctx, fill(8, 512), 1<<20, 0); err != nil { // it would wait until a lost replica is dropped
		t.Fatal(err)
	}
	l.mu.Lock()
	isr := slices.Clone(l.cfg.ISR)
	l.mu.Unlock()
	if len(isr) != 3 {
		t.Errorf("in sync are only %v: %+v", isr, n.v.State().Peers)
	}
}

// Space that WriteZeroes has allocated is discarded while b is away.
func TestResyncFreesUnwrittenExtents(t *testing.T) {
	ctx := context.Background()
	const size = 32 << 20
	l, dir := newLab(t, size, "a", "b"), t.TempDir()
	l.mk = func(node string) block.Device {
		f, err := file.Create(filepath.Join(dir, node), size, file.Options{})
		if err != nil {
			f, err = file.Open(filepath.Join(dir, node), file.Options{})
		}
		if err != nil {
			t.Fatal(err)
		}
		return f
	}
	used := func(node string) int64 {
		var st syscall.Stat_t
		if err := syscall.Stat(filepath.Join(dir, node), &st); err != nil {
			t.Fatal(err)
		}
		return st.Blocks * 512 >> 20
	}
	b := l.start("b", true)
	l.start("a", true)
	d := l.serving().v.Device()
	l.inSync(2)
	for off := int64(0); off < size; off += 1 << 20 {
		if err := d.WriteZeroes(ctx, off, 1<<20, 0); err != nil {
			t.Fatal(err)
		}
	}
	b.stop()
	l.died("b")
	l.inSync(1)
	for off := int64(0); off < size; off += 1 << 20 {
		if err := d.Unmap(ctx, off, 1<<20); err != nil {
			t.Fatal(err)
		}
	}
	l.start("b", false)
	l.inSync(2)
	if used("b") > used("a")+1 {
		t.Errorf("after the resync, a takes %d MiB and b takes %d MiB", used("a"), used("b"))
	}
}
