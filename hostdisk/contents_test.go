package hostdisk

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// sparse is a disk that contains zeros, except for a few bytes.
type sparse struct{ at map[int64]byte }

func (s sparse) ReadAt(p []byte, off int64) (int, error) {
	clear(p)
	for at, b := range s.at {
		if at >= off && at < off+int64(len(p)) {
			p[at-off] = b
		}
	}
	return len(p), nil
}

// A filesystem is created only on a disk that contains no data, whether or not the data has a
// signature.
func TestDiskWithDataIsNotEmpty(t *testing.T) {
	t.Parallel()
	const size = 1 << 40
	large := rangesToRead([]span{{0, size}}, size)
	if err := checkEmpty(t.Context(), sparse{}, large, nil); err != nil {
		t.Errorf("an empty disk: %v", err)
	}
	for what, at := range map[string]int64{
		"a boot sector": 510, "ext4": 1080, "gfs2": 65536, "the last sector, of a backup GPT or RAID": size - 512,
		"a table of a database in the middle": size / samples * 100,
	} {
		if err := checkEmpty(t.Context(), sparse{map[int64]byte{at: 1}}, large, nil); !errors.Is(err, errHasData) {
			t.Errorf("%s: %v", what, err)
		}
	}
	// If little was written to a disk, every written byte is read.
	little := rangesToRead([]span{{3 << 30, 4 << 30}, {size - 4096, size}}, size)
	if err := checkEmpty(t.Context(), sparse{map[int64]byte{4<<30 - 1: 1}}, little, nil); !errors.Is(err, errHasData) {
		t.Errorf("one byte: %v", err)
	}
	if err := checkEmpty(t.Context(), bytes.NewReader(make([]byte, 4096)), rangesToRead([]span{{0, 4096}}, 4096),
		nil); err != nil {
		t.Errorf("a tiny disk: %v", err)
	}
}

// The remains of a mkfs that was killed after any of its writes are recognized as such. Other data
// is not mistaken for them.
func TestKilledMkfs(t *testing.T) {
	t.Parallel()
	testproc.Need(t, "strace")
	for _, x := range []struct {
		layout
		size int64
	}{{layout{"ext4", false}, 64 << 20}, {layout{"ext4", true}, 32 << 20}, {layout{"xfs", false}, 320 << 20},
		{layout{"ext4", false}, 3 << 30}} {
		if x.size > readMost/8 && !testproc.Selected(t, testproc.Soak) {
			continue // the same test, but it takes minutes
		}
		t.Run(fmt.Sprint(x.kind, x.size>>20), func(t *testing.T) {
			t.Parallel()
			testproc.Need(t, "mkfs."+x.kind)
			model, err := blankImage(t.Context(), x.layout, x.size, 512)
			if err != nil {
				t.Fatal(err)
			}
			defer model.Close()
			path := filepath.Join(t.TempDir(), "disk")
			parts := rangesToRead([]span{{0, x.size}}, x.size)
			kills := 0
			for n := 1; ; n += 1 + n/testproc.Count(t, 2) { // a high count kills mkfs after every write
				f, err := os.Create(path)
				if err != nil {
					t.Fatal(err)
				}
				if err := f.Truncate(x.size); err != nil {
					t.Fatal(err)
				}
				args := []string{"-f", "-qq", "-o", "/dev/null", "-e", "trace=pwrite64,write",
					"-e", fmt.Sprintf("inject=pwrite64:signal=KILL:when=%d", n), "mkfs." + x.kind}
				err = exec.Command("strace", append(args, x.mkfsArgs(t.Context(), path, 512)...)...).Run()
				ended := err == nil
				if err := checkEmpty(t.Context(), f, parts, model); err != nil {
					t.Errorf("killed at write %d: %v", n, err)
				}
				if !ended {
					kills++
				}
				// A disk that is recognized as a filesystem must pass the filesystem check.
				if is, err := filesystemOf(t.Context(), path); err != nil || is != "" && is != x.kind {
					t.Errorf("killed at write %d it is %q: %v", n, is, err)
				} else if is != "" {
					judge := exec.Command("e2fsck", "-fn", path)
					if x.kind == "xfs" {
						judge = exec.Command("xfs_repair", "-n", "-f", path)
					}
					if out, err := judge.CombinedOutput(); err != nil {
						t.Errorf("killed at write %d it looks like a filesystem: %v\n%s", n, err, out)
					}
				}
				for what, at := range map[string]int64{"a boot sector": 0, "a file": x.size/2 + x.size/8 + 12345} {
					b := make([]byte, 1)
					if _, err := f.ReadAt(b, at); err != nil {
						t.Fatal(err)
					}
					if x.kind == "xfs" && at == 0 {
						continue // the XFS superblock is at offset 0
					}
					if _, err := f.WriteAt([]byte{1}, at); err != nil {
						t.Fatal(err)
					}
					if err := checkEmpty(t.Context(), f, parts, model); !errors.Is(err, errHasData) {
						t.Errorf("killed at write %d, and then %s was written: %v", n, what, err)
					}
					if _, err := f.WriteAt(b, at); err != nil {
						t.Fatal(err)
					}
				}
				f.Close()
				if ended {
					break
				}
			}
			if kills < 5 {
				t.Errorf("only %d kills", kills)
			}
			t.Logf("%d kills", kills)
		})
	}
}

// On a real block device, an interrupted mkfs is run again, and existing data is not overwritten.
func TestMkfsOnADisk(t *testing.T) {
	t.Parallel()
	testproc.Need(t, "strace", "losetup", "mkfs.ext4", "e2fsck")
	testproc.NeedRoot(t, "to attach a loop device")
	path := filepath.Join(t.TempDir(), "disk")
	if err := os.WriteFile(path, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Truncate(path, 256<<20); err != nil {
		t.Fatal(err)
	}
	out, err := exec.Command("losetup", "-f", "--show", path).Output()
	if err != nil {
		t.Fatalf("no loop device: %v", err)
	}
	dev, ext4 := string(bytes.TrimSpace(out)), layout{kind: "ext4"}
	t.Cleanup(func() { _ = exec.Command("losetup", "-d", dev).Run() })
	err = exec.Command("strace", append([]string{"-f", "-qq", "-o", "/dev/null", "-e", "trace=pwrite64",
		"-e", "inject=pwrite64:signal=KILL:when=20", "mkfs.ext4"}, ext4.mkfsArgs(t.Context(), dev, 512)...)...).Run()
	if err == nil {
		t.Fatal("mkfs was not killed")
	}

	h := &Host{}
	write := func(s string) {
		t.Helper()
		f, err := os.OpenFile(dev, os.O_WRONLY, 0)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := f.WriteAt([]byte(s), 200<<20+5000); err != nil {
			t.Fatal(err)
		}
		if err := errors.Join(f.Sync(), f.Close()); err != nil {
			t.Fatal(err)
		}
	}
	write("precious")
	if err := h.mkfs(t.Context(), ext4, dev); err == nil || api.AsError(err).Code != api.CodeRefused {
		t.Errorf("over data: %v", err)
	}
	write("\x00\x00\x00\x00\x00\x00\x00\x00")
	if err := h.mkfs(t.Context(), ext4, dev); err != nil {
		t.Errorf("after a kill: %v", err)
	}
	if out, err := exec.Command("e2fsck", "-fn", dev).CombinedOutput(); err != nil {
		t.Errorf("%v\n%s", err, out)
	}
	if err := h.mkfs(t.Context(), ext4, dev); err == nil || api.AsError(err).Code != api.CodeRefused {
		t.Errorf("over a filesystem: %v", err)
	}
}
