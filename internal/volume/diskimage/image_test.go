package diskimage

import (
	"bytes"
	"encoding/binary"
	"errors"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"testing"
)

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// sampleDisk returns a disk with random data, compressible data, a large hole and a partial cluster
// at its end.
func sampleDisk() []byte {
	disk := make([]byte, 3*ChunkSize+3*sectorSize)
	random := rand.NewChaCha8([32]byte{1})
	for i, n := range []int{WriteUnit, 40000, 40000, 100, WriteUnit, 100, 60000, 0, 5} {
		_, _ = random.Read(disk[i*WriteUnit:][:n])
	}
	copy(disk[len(disk)-90000:], bytes.Repeat([]byte("blockhouse"), 9000))
	return disk
}

func fileWith(t testing.TB, name string, contents []byte) string {
	path := filepath.Join(t.TempDir(), name)
	must(t, os.WriteFile(path, contents, 0o600))
	return path
}

// writeImage writes a disk of the given size that has the data at each of the offsets.
func writeImage(t testing.TB, format Format, compress bool, size int64, data []byte, offsets ...int64) string {
	f, err := os.Create(filepath.Join(t.TempDir(), "disk.img"))
	must(t, err)
	defer f.Close()
	w := NewRawWriter(f, size)
	if format == Qcow2 {
		w, err = NewQcow2Writer(f, size, compress)
		must(t, err)
	}
	for _, off := range offsets {
		must(t, w.Write(data, off))
	}
	must(t, w.Finish())
	return f.Name()
}

func sampleQcow2(t testing.TB, compress bool) []byte {
	disk := sampleDisk()
	b, err := os.ReadFile(writeImage(t, Qcow2, compress, int64(len(disk)), disk, 0))
	must(t, err)
	return b
}

func readDisk(path string) (disk []byte, warnings []string, err error) {
	m, err := Open(path, "")
	if err != nil {
		return nil, nil, err
	}
	defer m.Close()
	disk = make([]byte, m.Size)
	for off := int64(0); off < m.Size; off += ChunkSize {
		p, err := m.Chunk(off)
		if err != nil {
			return nil, nil, err
		}
		copy(disk[off:], p)
	}
	return disk, m.Warnings, nil
}

func TestWrittenImagesAreSparseAndReadBack(t *testing.T) {
	t.Parallel()
	disk := sampleDisk()
	size := int64(len(disk))
	for name, path := range map[string]string{
		"raw":        writeImage(t, Raw, false, size, disk, 0),
		"qcow2":      writeImage(t, Qcow2, false, size, disk, 0),
		"compressed": writeImage(t, Qcow2, true, size, disk, 0),
	} {
		unrecognized := name == "raw" // the disk has no partition table, and the file has no header
		if got, warnings, err := readDisk(path); err != nil || (warnings != nil) != unrecognized || !bytes.Equal(got, disk) {
			t.Errorf("%s: error %v, warnings %q, equal %t", name, err, warnings, bytes.Equal(got, disk))
		}
		var st syscall.Stat_t
		if must(t, syscall.Stat(path, &st)); st.Blocks*512 > size/3 {
			t.Errorf("%s: the file occupies %d bytes", name, st.Blocks*512)
		}
	}
}

func TestStreamIncludesTheZeroes(t *testing.T) {
	t.Parallel()
	var out bytes.Buffer
	want := make([]byte, 5*ChunkSize)
	want[2*ChunkSize] = 1
	w := NewStreamWriter(&out, int64(len(want)))
	must(t, errors.Join(w.Write(want[2*ChunkSize:][:WriteUnit], 2*ChunkSize), w.Finish()))
	if !bytes.Equal(out.Bytes(), want) {
		t.Errorf("the stream of %d bytes differs from the disk", out.Len())
	}
}

func TestDamagedQcow2IsRefused(t *testing.T) {
	t.Parallel()
	good := sampleQcow2(t, true)
	word := func(at uint64) uint64 { return binary.BigEndian.Uint64(good[at:]) }
	l1 := word(40)
	l2 := word(l1) & entryOffset
	for name, c := range map[string]struct {
		at, value uint64
		want      error
	}{
		"no magic":              {0, 3, ErrFormat},
		"version 4":             {0, word(0) + 1, ErrUnsupported},
		"backing file":          {8, 200, ErrUnsupported},
		"huge clusters":         {16, 63, ErrDamaged},
		"huge disk":             {24, 1 << 63, ErrDamaged},
		"encrypted":             {32, word(32) | 2<<32, ErrUnsupported},
		"huge L1 table":         {32, 1 << 31, ErrDamaged},
		"L1 beyond the end":     {40, 1 << 63, ErrTruncated},
		"dirty":                 {72, 1, ErrDamaged},
		"corrupt":               {72, 2, ErrDamaged},
		"unknown feature":       {72, 1 << 20, ErrUnsupported},
		"L2 is the L1 table":    {l1, l1, ErrDamaged},
		"reserved bit in L1":    {l1, word(l1) | 2, ErrDamaged},
		"reserved bit in L2":    {l2, word(l2) | 2, ErrDamaged},
		"misaligned data":       {l2, word(l2) + 512, ErrDamaged},
		"data used twice":       {l2 + 8, word(l2), ErrDamaged},
		"data beyond the end":   {l2, 1 << 40, ErrTruncated},
		"marked as free":        {word(word(48)), 0, ErrDamaged},
		"bad compressed stream": {word(l2+8) & (1<<54 - 1), 1<<64 - 1, ErrDamaged},
	} {
		bad := slices.Clone(good)
		binary.BigEndian.PutUint64(bad[c.at:], c.value)
		if _, _, err := readDisk(fileWith(t, "disk.qcow2", bad)); !errors.Is(err, c.want) {
			t.Errorf("%s: got %v, want %v", name, err, c.want)
		}
	}
	clear(good[l2:][:sectorSize])
	if _, warnings, err := readDisk(fileWith(t, "disk.qcow2", good)); err != nil || len(warnings) != 1 {
		t.Errorf("an erased L2 table: error %v, warnings %q", err, warnings)
	}
}

// The contents of the disk do not depend on the table of its internal snapshots.
func TestLostSnapshotTable(t *testing.T) {
	t.Parallel()
	for offset, want := range map[uint64]error{1 << 40: nil, 1<<63 - 1: nil, 1 << 63: ErrDamaged} {
		image := sampleQcow2(t, false)
		binary.BigEndian.PutUint32(image[60:], 1)
		binary.BigEndian.PutUint64(image[64:], offset)
		if _, _, err := readDisk(fileWith(t, "disk.qcow2", image)); !errors.Is(err, want) {
			t.Errorf("a table at offset %d: got %v, want %v", offset, err, want)
		}
	}
}

func TestOtherFilesAreRefused(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		contents []byte
		want     error
	}{
		"empty.img": {nil, ErrTruncated},
		"odd.img":   {make([]byte, 1000), ErrTruncated},
		"qcow2.raw": {sampleQcow2(t, false), ErrFormat},
		"disk.gz":   {append([]byte("\x1f\x8b\x08"), make([]byte, 509)...), ErrFormat},
	} {
		if _, _, err := readDisk(fileWith(t, name, c.contents)); !errors.Is(err, c.want) {
			t.Errorf("%s: got %v, want %v", name, err, c.want)
		}
	}
}

func TestChangeWhileReadingIsNoticed(t *testing.T) {
	t.Parallel()
	path := fileWith(t, "disk.raw", make([]byte, 1024))
	m, err := Open(path, "")
	must(t, err)
	defer m.Close()
	must(t, os.Truncate(path, 512))
	if err := m.CheckUnchanged(); !errors.Is(err, ErrInUse) {
		t.Errorf("got %v", err)
	}
}

// FuzzQcow2 overwrites a part of a cluster of a valid image. A panic or a hang is a failure.
func FuzzQcow2(f *testing.F) {
	good := sampleQcow2(f, true)
	f.Add(uint8(0), uint8(20), []byte{0, 0, 0, 9})
	f.Add(uint8(0), uint8(60), []byte{255, 255, 255, 255})
	f.Add(uint8(0), uint8(63), []byte{1, 255}) // one snapshot, in a table at a negative offset
	f.Add(uint8(0), uint8(79), []byte{16})
	f.Fuzz(func(_ *testing.T, cluster, at uint8, patch []byte) {
		bad := slices.Clone(good)
		copy(bad[(int(cluster)*WriteUnit+int(at))%len(bad):], patch)
		if m := new(Image); m.openQcow2(bytes.NewReader(bad), int64(len(bad))) == nil {
			_, _ = m.Chunk(0)
		}
	})
}
