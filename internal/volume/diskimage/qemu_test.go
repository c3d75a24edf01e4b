package diskimage

import (
	"bytes"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// run runs a command of QEMU. The words of command are followed by args.
func run(t *testing.T, command string, args ...string) {
	t.Helper()
	words := append(strings.Fields(command), args...)
	testproc.Need(t, words[0])
	if out, err := exec.Command(words[0], words[1:]...).CombinedOutput(); err != nil {
		t.Fatalf("%v: %v\n%s", words, err, out)
	}
}

func convert(t *testing.T, options, from string) string {
	to := filepath.Join(t.TempDir(), "converted.img")
	run(t, "qemu-img convert "+options, from, to)
	return to
}

func TestQemuReadsWrittenImages(t *testing.T) {
	t.Parallel()
	data := sampleDisk()
	size, last := int64(5<<30+len(data)), int64(5<<30)
	data = append(data, make([]byte, -len(data)&(WriteUnit-1))...)
	for _, offsets := range [][]int64{nil, {0, 512<<20 - 2*WriteUnit, last - WriteUnit}} {
		raw := writeImage(t, Raw, false, size, data, offsets...)
		for _, compress := range []bool{false, true} {
			image := writeImage(t, Qcow2, compress, size, data, offsets...)
			run(t, "qemu-img check -f qcow2", image)
			run(t, "qemu-img compare -f raw -F qcow2", raw, image)
			run(t, "qemu-io -f qcow2 -c", "write 70k 1M", image)
			run(t, "qemu-img check -f qcow2", image)
		}
	}
}

// tablesOnly leaves holes in place of the data clusters, which begin with the byte 1.
type tablesOnly struct{ *os.File }

func (f tablesOnly) WriteAt(p []byte, off int64) (int, error) {
	if p[0] == 1 {
		return len(p), nil
	}
	return f.File.WriteAt(p, off)
}

// One refcount block covers 2 GiB. Near that size, the block's own cluster requires a second block.
func TestRefcountBlocksCountThemselves(t *testing.T) {
	t.Parallel()
	cluster := bytes.Repeat([]byte{1}, WriteUnit)
	for clusters := int64(32759); clusters <= 32763; clusters++ {
		f, err := os.Create(filepath.Join(t.TempDir(), "large.qcow2"))
		must(t, err)
		w, err := NewQcow2Writer(tablesOnly{f}, 2<<30, false)
		for i := int64(0); i < clusters && err == nil; i++ {
			err = w.Write(cluster, i*WriteUnit)
		}
		must(t, errors.Join(err, w.Finish(), f.Close()))
		run(t, "qemu-img check -f qcow2", f.Name())
	}
}

func TestImagesOfQemu(t *testing.T) {
	t.Parallel()
	raw := fileWith(t, "disk.raw", sampleDisk())
	for _, options := range []string{"", "-c", "-o compat=0.10", "-c -o compat=0.10", "-c -o compression_type=zstd",
		"-c -o cluster_size=512", "-c -o cluster_size=2M", "-c -o cluster_size=2M,compression_type=zstd",
		"-o preallocation=metadata", "-o extended_l2=on", "-c -o extended_l2=on", "-o refcount_bits=1",
		"-o refcount_bits=64,lazy_refcounts=on"} {
		image := convert(t, "-O qcow2 "+options, raw)
		compare := func() []byte {
			want, err := os.ReadFile(convert(t, "-O raw", image))
			must(t, err)
			if got, warnings, err := readDisk(image); err != nil || warnings != nil || !bytes.Equal(got, want) {
				t.Errorf("%q: error %v, warnings %q, equal %t", options, err, warnings, bytes.Equal(got, want))
			}
			return want
		}
		compare()
		run(t, "qemu-io", "-c", "write -z 0 68k", "-c", "discard 256k 64k", "-c", "write -P 7 3080k 512", image)
		checkTruncations(t, image, compare())
	}
}

// checkTruncations shortens an image step by step. Only the loss of unused bytes may go unnoticed.
func checkTruncations(t *testing.T, image string, want []byte) {
	st, err := os.Stat(image)
	must(t, err)
	for cut := int64(1); cut < st.Size(); cut *= 7 {
		must(t, os.Truncate(image, st.Size()-cut))
		if got, _, err := readDisk(image); !errors.Is(err, ErrTruncated) && !errors.Is(err, ErrDamaged) && !bytes.Equal(got, want) {
			t.Errorf("without its last %d bytes, the image has other contents and the error %v", cut, err)
		}
	}
}

func TestInternalSnapshotsAreReported(t *testing.T) {
	t.Parallel()
	disk := sampleDisk()
	image := convert(t, "-O qcow2", fileWith(t, "disk.raw", disk))
	run(t, "qemu-img snapshot -c before", image)
	run(t, "qemu-io -c", "write -P 0 0 512", image)
	clear(disk[:512])
	if got, warnings, err := readDisk(image); err != nil || len(warnings) != 1 || !bytes.Equal(got, disk) {
		t.Errorf("error %v, warnings %q, equal %t", err, warnings, bytes.Equal(got, disk))
	}
}

func TestUnsupportedImagesOfQemu(t *testing.T) {
	t.Parallel()
	raw := fileWith(t, "disk.raw", make([]byte, 1<<20))
	for _, options := range []string{"qcow2 -F raw -B " + raw, "qcow2 -o data_file=" + raw + ".data", "qcow", "vmdk", "vhdx",
		"vdi", "qed", "vpc", "vpc -o subformat=fixed"} {
		if _, _, err := readDisk(convert(t, "-O "+options, raw)); !errors.Is(err, ErrUnsupported) {
			t.Errorf("%s: got %v", options, err)
		}
	}
}

func TestImageThatQemuWritesIsRefused(t *testing.T) {
	t.Parallel()
	testproc.Need(t, "qemu-io")
	image := fileWith(t, "disk.qcow2", sampleQcow2(t, false))
	qemu := exec.Command("qemu-io", image)
	in, err := qemu.StdinPipe()
	must(t, err)
	out, err := qemu.StdoutPipe()
	must(t, errors.Join(err, qemu.Start()))
	defer qemu.Wait()
	defer in.Close()
	_, err = out.Read(make([]byte, 1)) // the prompt appears when the image is open
	must(t, err)
	if _, _, err := readDisk(image); !errors.Is(err, ErrInUse) {
		t.Errorf("got %v", err)
	}
}
