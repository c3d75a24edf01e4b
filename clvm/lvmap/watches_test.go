package lvmap

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/clvm/disks"
	"github.com/blockhouse-san/blockhouse/clvm/groups"
	"github.com/blockhouse-san/blockhouse/clvm/meta"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
)

// While the check of one group hangs, another group continues to be checked.
func TestHungGroupDoesNotBlockOthers(t *testing.T) {
	t.Parallel()
	var open []*Device
	h := host(t)
	for _, h := range []*groups.Host{host(t), h} {
		volume(t, h, "v", meta.Request{Extents: 4})
		open = append(open, opened(t, h, "v"))
	}
	hangs, well := open[0], open[1]
	hangs.vg = id(8) // both groups were created with the same UUID
	var w Watches
	defer w.Wait()
	hangs.mu.Lock()
	defer hangs.mu.Unlock()

	told := make(chan *Device, 2)
	for _, size := range []int64{5, 6} {
		edit(t, h, "vg0", func(c *groups.Change) error { return c.Extend(c.LV("v"), meta.Request{Extents: 1}) })
		testwait.Until(t, fmt.Sprint("a report of ", size, " extents"), time.Minute, func() bool {
			if len(told) > 0 {
				return true
			}
			w.Look(t.Context(), open, func(d *Device) { told <- d })
			return false
		})
		if d := <-told; d != well || d.Has() != size*65536 {
			t.Errorf("%d bytes are told for %d extents", d.Has(), size)
		}
	}
}

// hang creates a file that blocks every open until the test ends or fs.lease-break-time expires.
func hang(t *testing.T, path string) {
	t.Helper()
	testproc.Tier(t, testproc.System) // not every filesystem supports leases
	f, err := os.OpenFile(path, os.O_RDONLY|os.O_CREATE, 0o600)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = f.Close() })
	if _, err := unix.FcntlInt(f.Fd(), unix.F_SETLEASE, unix.F_WRLCK); err != nil {
		t.Fatalf("no leases here: %v", err)
	}
}

// A hung disk outside the group prevents neither the growth of a volume nor the detection of its
// removal.
func TestUnrelatedDiskHangs(t *testing.T) {
	t.Parallel()
	h := host(t)
	volume(t, h, "v", meta.Request{Extents: 4})
	all, other := *h, filepath.Join(t.TempDir(), "other")
	all.Search = &disks.Search{Named: append([]string{other}, h.Search.Named...), MayLack: true}
	d := opened(t, &all, "v")
	var w Watches
	t.Cleanup(w.Wait)
	hang(t, other)

	until := func(what string, done func() bool) {
		t.Helper()
		testwait.Until(t, "the volume "+what, time.Minute, func() bool {
			if done() {
				return true
			}
			w.Look(t.Context(), []*Device{d}, func(*Device) {})
			return false
		})
	}
	edit(t, h, "vg0", func(c *groups.Change) error { return c.Extend(c.LV("v"), meta.Request{Extents: 100}) }) // to a second disk
	until("has grown", func() bool { return d.Has() == 104*65536 })
	began := time.Now()
	if err := d.Resize(d.Has()); err != nil || time.Since(began) > 30*time.Second {
		t.Fatalf("resize, after %v: %v", time.Since(began), err)
	}
	edit(t, h, "vg0", func(c *groups.Change) error {
		c.LVs = nil
		return nil
	})
	until("is removed", func() bool { return d.Taken() != nil })
}
