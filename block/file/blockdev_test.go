package file

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	"pgregory.net/rapid"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/blocktest"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// loop creates a loop device of size bytes. Its callers must not run in parallel with tests that
// reopen a store, because between fork and exec a child process holds the lock of every open store.
func loop(t *testing.T, size int64) (dev, back string) {
	t.Helper()
	testproc.NeedRoot(t, "to attach a loop device")
	testproc.Need(t, "losetup")
	back = filepath.Join(t.TempDir(), "back")
	if err := errors.Join(os.WriteFile(back, nil, 0o600), os.Truncate(back, size)); err != nil {
		t.Fatal(err)
	}
	var out []byte
	var err error
	for range 20 { // another process may take the free device first
		if out, err = exec.Command("losetup", "-f", "--show", back).CombinedOutput(); err == nil {
			break
		}
		time.Sleep(50 * time.Millisecond)
	}
	if err != nil {
		t.Fatal("no loop device is to be had: " + string(out))
	}
	dev = strings.TrimSpace(string(out))
	t.Cleanup(func() {
		if out, err := exec.Command("losetup", "-d", dev).CombinedOutput(); err != nil {
			t.Errorf("losetup -d %s: %v %s", dev, err, out)
		}
	})
	return dev, back
}

// TestBlockDevice runs the conformance suite on a kernel block device.
func TestBlockDevice(t *testing.T) {
	for _, o := range []Options{{}, {Cache: Buffered, BlockSize: 4096}} {
		t.Run(o.Cache.String(), func(t *testing.T) {
			t.Parallel()
			dev, _ := loop(t, 1<<20)
			try := func(tb rapid.TB) *File {
				for k := 0; ; k++ { // udev opens a device after it was written and closed
					d, err := Open(dev, o)
					if err == nil {
						return d
					}
					if k == 6000 || !errors.Is(err, ErrInUse) {
						tb.Fatal(err)
					}
					time.Sleep(10 * time.Millisecond)
				}
			}
			blocktest.Run(t, blocktest.Store{
				New: func(tb rapid.TB) block.Device {
					d := try(tb)
					if err := d.WriteZeroes(t.Context(), 0, 1<<20, block.MayUnmap); err != nil {
						tb.Fatal(err)
					}
					return d
				},
				Reopen: func(tb rapid.TB, _ block.Device) block.Device { return try(tb) },
			})
		})
	}
}

// TestDiscard checks that Unmap frees space on a device, whether or not it guarantees zeroes.
func TestDiscard(t *testing.T) {
	dev, back := loop(t, 4<<20)
	d, err := Open(dev, Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer d.Close()
	if c := d.Info().Caps; !c.Thin || c.Fences {
		t.Fatalf("the loop device here does not discard: %+v", c)
	}
	used := func() int64 {
		var st unix.Stat_t
		if err := errors.Join(d.Flush(t.Context()), unix.Stat(back, &st)); err != nil {
			t.Fatal(err)
		}
		return st.Blocks * 512
	}
	for _, zeroes := range []bool{true, false} {
		i := d.Info()
		i.Caps.UnmapZeroes = zeroes
		d.info.Store(&i)

		p := bytes.Repeat([]byte{1}, 2<<20)
		if err := d.WriteAt(t.Context(), p, 0, 0); err != nil {
			t.Fatal(err)
		}
		full := used()
		if err := d.Unmap(t.Context(), 1<<20, 1<<20); err != nil {
			t.Fatal(err)
		}
		if left := used(); left > full-900<<10 {
			t.Errorf("zeroes %v: %d bytes in use after unmapping 1 MiB of %d", zeroes, left, full)
		}
		got := make([]byte, 2<<20)
		if err := d.ReadAt(t.Context(), got, 0); err != nil || !bytes.Equal(got[:1<<20], p[:1<<20]) {
			t.Error("data outside the range was changed", err)
		}
		if zeroes && !bytes.Equal(got[1<<20:], make([]byte, 1<<20)) {
			t.Error("an unmapped range does not read as zeroes")
		}

		if err := d.WriteZeroes(t.Context(), 0, 4096, block.MayUnmap); err != nil {
			t.Fatal(err)
		}
		if err := d.ReadAt(t.Context(), got[:4096], 0); err != nil || !bytes.Equal(got[:4096], make([]byte, 4096)) {
			t.Error("zeroes were asked for, a discard does not promise them", err)
		}
	}
}

// TestDeviceInUse checks that a device in use is rejected with an error that names its user.
func TestDeviceInUse(t *testing.T) {
	dev, _ := loop(t, 4<<20)
	d, err := Open(dev, Options{})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := Open(dev, Options{}); !errors.Is(err, ErrInUse) || !strings.Contains(err.Error(), "as a backing store by pid") {
		t.Errorf("opened twice: %v", err)
	}
	if err := d.Close(); err != nil {
		t.Fatal(err)
	}
	testproc.Need(t, "mkfs.ext4", "unshare")
	if out, err := exec.Command("mkfs.ext4", "-q", dev).CombinedOutput(); err != nil {
		t.Fatalf("%v %s", err, out)
	}
	mnt := t.TempDir()
	if err := unix.Mount(dev, mnt, "ext4", 0, ""); err != nil {
		t.Fatalf("mounting a loop device is not possible here: %v", err)
	}
	defer func() {
		if err := unix.Unmount(mnt, 0); err != nil {
			t.Error(err)
		}
	}()
	if _, err := Open(dev, Options{}); !errors.Is(err, ErrInUse) || !strings.Contains(err.Error(), dev+" is mounted on "+mnt) {
		t.Errorf("opened while mounted: %v", err)
	}
}

// TestDiscardsOf checks the sysfs attributes that kernels report for various kinds of disk.
func TestDiscardsOf(t *testing.T) {
	t.Parallel()
	for name, x := range map[string]struct {
		attrs            map[string]string
		discards, zeroes bool
	}{
		"NVMe that writes zeroes": {map[string]string{"queue/write_zeroes_max_bytes": "131072",
			"queue/write_zeroes_unmap_max_hw_bytes": "0"}, true, false},
		"NVMe, older kernel":    {map[string]string{"queue/write_zeroes_max_bytes": "131072"}, true, false},
		"NVMe that deallocates": {map[string]string{"queue/write_zeroes_unmap_max_hw_bytes": "131072"}, true, true},
		"thin LUN, no LBPRZ": {map[string]string{"queue/write_zeroes_max_bytes": "33553920",
			"device/scsi_disk/0:0:0:0/zeroing_mode": "writesame"}, true, false},
		"thin LUN, LBPRZ": {map[string]string{"device/scsi_disk/0:0:0:0/zeroing_mode": "writesame_16_unmap"}, true, true},
		"disk that only writes": {map[string]string{"queue/discard_max_bytes": "0",
			"device/scsi_disk/0:0:0:0/zeroing_mode": "write"}, false, false},
		"no granule": {map[string]string{"queue/discard_granularity": "0"}, false, false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			sys := t.TempDir()
			put := func(p, v string) {
				p = filepath.Join(sys, "disk", p)
				if err := errors.Join(os.MkdirAll(filepath.Dir(p), 0o700), os.WriteFile(p, []byte(v+"\n"), 0o600)); err != nil {
					t.Fatal(err)
				}
			}
			put("queue/discard_max_bytes", "1024")
			put("queue/discard_granularity", "512")
			put("part/partition", "1")
			for k, v := range x.attrs {
				put(k, v)
			}
			if err := os.MkdirAll(filepath.Join(sys, "dev/block"), 0o700); err != nil {
				t.Fatal(err)
			}

			for minor, to := range []string{"disk", "disk/part"} {
				if err := os.Symlink(filepath.Join(sys, to),
					filepath.Join(sys, "dev/block", fmt.Sprint("8:", minor))); err != nil {
					t.Fatal(err)
				}
				if d, z := discardsOf(sys, unix.Mkdev(8, uint32(minor))); d != x.discards || z != x.zeroes {
					t.Errorf("%s: discards %v, and zeroes by it %v", to, d, z)
				}
			}
			if d, z := discardsOf(sys, unix.Mkdev(9, 1)); d || z {
				t.Error("a device that is not there discards")
			}
		})
	}
}

func TestMountChangesWithEachMount(t *testing.T) {
	testproc.Need(t, "mkfs.ext4")
	dev, _ := loop(t, 8<<20)
	if out, err := exec.Command("mkfs.ext4", "-q", dev).CombinedOutput(); err != nil {
		t.Fatalf("%v %s", err, out)
	}
	dir, seen := t.TempDir(), map[string]int{}
	for i := range 4 {
		if i%2 == 0 {
			if err := unix.Mount(dev, dir, "ext4", 0, ""); err != nil {
				t.Fatal(err)
			}
		}
		f, err := Create(filepath.Join(dir, strconv.Itoa(i)), 4096, Options{})
		if err == nil {
			seen[f.Mount()]++
			err = f.Close()
		}
		if i%2 == 1 {
			err = errors.Join(err, unix.Unmount(dir, 0))
		}
		if err != nil {
			t.Error(err)
		}
	}
	if len(seen) != 2 || seen[""] > 0 {
		t.Errorf("two files on each of two mounts name these mounts: %v", seen)
	}
}

// TestUsersListsMounts checks that only the mounts of the device itself are reported.
func TestUsersListsMounts(t *testing.T) {
	t.Parallel()
	root := t.TempDir()
	if err := os.MkdirAll(filepath.Join(root, "proc/self"), 0o700); err != nil {
		t.Fatal(err)
	}
	// /dev/null has the device number 1:3.
	table := "21 1 8:1 / / rw shared:1 - ext4 /dev/sda1 rw\n" +
		"22 21 1:3 / /srv/a rw shared:2 - ext4 /dev/null rw\n" +
		"23 21 1:3 / /srv/b\\040c rw - ext4 /dev/null rw\n" +
		"24 21 1:30 / /srv/d rw - ext4 /dev/other rw\n"
	if err := os.WriteFile(filepath.Join(root, "proc/self/mountinfo"), []byte(table), 0o600); err != nil {
		t.Fatal(err)
	}
	want := "/dev/null is mounted on /srv/a, /dev/null is mounted on /srv/b c"
	if got := strings.Join(users(root, "/dev/null"), ", "); got != want {
		t.Errorf("users: got %q, want %q", got, want)
	}
}
