package file

import (
	"errors"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/block"
)

// failWrites makes the next n writes fail with err, and returns the number of writes by flags.
func failWrites(t *testing.T, n int, err error) map[int]int {
	t.Helper()
	calls := map[int]int{}
	pwritev2 = func(fd int, b [][]byte, off int64, flags int) (int, error) {
		calls[flags]++
		if n--; n >= 0 {
			return 0, err
		}
		return unix.Pwritev2(fd, b, off, flags)
	}
	t.Cleanup(func() { pwritev2 = unix.Pwritev2 })
	return calls
}

func TestATransientENOSPCIsRetried(t *testing.T) {
	for _, cache := range []Cache{Direct, Sync, Buffered} {
		d := fresh(t, t.TempDir(), Options{Cache: cache})
		failWrites(t, 3, unix.ENOSPC)
		if err := errors.Join(d.WriteAt(t.Context(), block.Alloc(4096), 0, 0), d.Close()); err != nil {
			t.Errorf("cache %s: %v", cache, err)
		}
	}
}

func TestADurableWriteThroughTheCacheSyncsOnce(t *testing.T) {
	d := fresh(t, t.TempDir(), Options{Cache: Buffered})
	defer d.Close()
	calls := failWrites(t, 0, nil)
	if err := d.WriteAt(t.Context(), make([]byte, 1<<20), 0, block.FUA); err != nil || calls[unix.RWF_DSYNC] != 1 {
		t.Errorf("%d syncs: %v", calls[unix.RWF_DSYNC], err)
	}
}

func TestEveryReadErrorIsAMediumError(t *testing.T) {
	d := fresh(t, t.TempDir(), Options{})
	defer d.Close()
	for _, errno := range []error{unix.EIO, unix.EILSEQ, unix.EREMOTEIO, unix.ETIMEDOUT, unix.ENOLINK, unix.ENODEV,
		unix.Errno(999)} {
		if err := d.fail(opRead, 0, 512, errno); !errors.Is(err, block.ErrMedium) {
			t.Errorf("%v: %v", errno, err)
		}
	}
}

func TestAStoreWithoutACacheSurvivesAFailedWrite(t *testing.T) {
	d := direct(t, 1<<20)
	d.cache = Sync
	failWrites(t, 1, unix.EIO)
	if err := d.WriteAt(t.Context(), block.Alloc(4096), 0, 0); !errors.Is(err, block.ErrMedium) {
		t.Errorf("the first write: %v", err)
	}
	if err := errors.Join(d.WriteAt(t.Context(), block.Alloc(4096), 0, 0), d.Close()); err != nil {
		t.Errorf("the second write: %v", err)
	}
}

func TestPreallocatedBlocksNeedNoSpace(t *testing.T) {
	d := direct(t, 1<<20)
	defer d.Close()
	if err := unix.Fallocate(d.fd, 0, 0, 512<<10); err != nil {
		t.Fatal(err)
	}
	if inside, across := d.hasSpace(4096, 256<<10), d.hasSpace(256<<10, 512<<10); !inside || across {
		t.Errorf("inside the preallocated half: %v; across its end: %v", inside, across)
	}
}

func TestTheMarkerOutlivesAnInterruptedOrFailedSync(t *testing.T) {
	path := filepath.Join(t.TempDir(), "marker")
	// set reports what the next process would find now.
	set := func() bool {
		m, err := OpenSyncMarker(path)
		if err != nil {
			t.Fatal(err)
		}
		defer m.f.Close()
		return m.Found()
	}
	m, err := OpenSyncMarker(path)
	if err != nil {
		t.Fatal(err)
	}
	d := fresh(t, t.TempDir(), Options{Marker: m})
	var during bool
	var result error
	fdatasync = func(int) error { during = set(); return result }
	t.Cleanup(func() { fdatasync = unix.Fdatasync })
	if err := d.Flush(t.Context()); err != nil || !during || set() {
		t.Errorf("set during a sync: %v, after it: %v; %v", during, set(), err)
	}
	result = unix.EIO
	if err := errors.Join(d.Close(), m.Close()); !errors.Is(err, block.ErrFlushFailed) || !set() {
		t.Errorf("set after a failed sync: %v; %v", set(), err)
	}

	if m, err = OpenSyncMarker(path); err != nil {
		t.Fatal(err)
	}
	m.Acknowledge()
	if err := m.Close(); err != nil || set() {
		t.Errorf("set after the acknowledgment: %v; %v", set(), err)
	}
}
