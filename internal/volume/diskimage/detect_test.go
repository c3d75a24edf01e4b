package diskimage

import (
	"bytes"
	"context"
	"errors"
	"io"
	"strings"
	"testing"

	"golang.org/x/sync/errgroup"
)

// diskWith returns a disk of 2 MiB that has each of the texts at its offset.
func diskWith(texts map[int]string) []byte {
	disk := make([]byte, 2<<20)
	for off, text := range texts {
		copy(disk[(off+len(disk))%len(disk):], text)
	}
	return disk
}

// These files consist of whole sectors, so only their signature distinguishes them from raw images.
func TestContainersAreNotMistakenForRawImages(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		off                 int
		magic, name, driver string
	}{
		{0, "conectix", "VHD", "vpc"},
		{-512, "conectix", "VHD", "vpc"},
		{0, "COWD\x01\x00\x00\x00", VMDKSnapshot, "vmdk"},
		{0, "\xbe\xba\xfe\xca\x00\x00\x00\x00\x01", VMDKSnapshot, "vmdk"},
		{0, "VMA\x00\x00\x00\x00\x01", VMA, ""},
		{0, "WithouFreSpacExt", "Parallels", "parallels"},
		{0, "WithoutFreeSpace", "Parallels", "parallels"},
		{0, "QFI\xfb\x00\x00\x00\x01", "qcow version 1", "qcow"},
	} {
		disk := diskWith(map[int]string{c.off: c.magic})
		_, _, fromFile := readDisk(fileWith(t, "disk", disk))
		_, fromPipe := readStream(t.Context(), bytes.NewReader(disk), int64(len(disk)))
		for _, err := range []error{fromFile, fromPipe} {
			if e, ok := errors.AsType[*ContainerError](err); !ok || e.Name != c.name || e.Driver != c.driver || !errors.Is(err, ErrUnsupported) {
				t.Errorf("%q: got %v, want the format %s", c.magic, err, c.name)
			}
		}
	}
}

func TestTheLayoutOfADiskIsRecognized(t *testing.T) {
	t.Parallel()
	const boot, linux = "\x55\xaa", "\x83\x00\x00\x00\x40" // a partition at sector 64
	for name, c := range map[string]struct {
		texts   map[int]string
		sector  int
		warning string
	}{
		"unknown.img":   {map[int]string{0: "data"}, 0, "no known partition table"},
		"unknown.raw":   {map[int]string{0: "data"}, 0, ""},
		"a-flat.vmdk":   {map[int]string{0: "data"}, 0, ""},
		"ext4":          {map[int]string{1080: "\x53\xef"}, 0, ""},
		"gpt":           {map[int]string{510: boot, 512: "EFI PART", 544: "\xff\x0f"}, 512, ""},
		"gpt-4k":        {map[int]string{510: boot, 4096: "EFI PART", 4128: "\xff\x01"}, 4096, ""},
		"gpt-truncated": {map[int]string{510: boot, 512: "EFI PART", 544: "\x00\x10"}, 512, "truncated"},
		"mbr":           {map[int]string{510: boot, 450: linux, 64 * 512: "XFSB"}, 512, ""},
		"mbr-4k":        {map[int]string{510: boot, 450: linux, 64 * 4096: "XFSB"}, 4096, ""},
		"mbr-empty":     {map[int]string{510: boot, 450: linux}, 0, ""},
		"mbr-whole":     {map[int]string{510: boot, 450: linux, 458: "\xc0\x0f"}, 0, ""},
		"mbr-short":     {map[int]string{510: boot, 450: linux, 458: "\xc1\x0f"}, 0, "truncated"},
		"boot-code":     {map[int]string{510: boot, 446: "BOOTMGR is compressed"}, 0, ""},
		"ext4-whole":    {map[int]string{1080: "\x53\xef", 1028: "\x00\x02", 1048: "\x02"}, 0, ""},
		"ext4-short":    {map[int]string{1080: "\x53\xef", 1028: "\x01\x02", 1048: "\x02"}, 0, "truncated"},
		"xfs-whole":     {map[int]string{0: "XFSB\x00\x00\x10", 14: "\x02\x00"}, 0, ""},
		"xfs-short":     {map[int]string{0: "XFSB\x00\x00\x10", 14: "\x02\x01"}, 0, "truncated"},
		"ntfs-4k":       {map[int]string{510: boot, 3: "NTFS    \x00\x10"}, 4096, ""},
	} {
		disk := diskWith(c.texts)
		paths := []string{fileWith(t, name, disk)}
		if c.sector != 0 {
			paths = append(paths, writeImage(t, Qcow2, true, int64(len(disk)), disk, 0))
		}
		for _, path := range paths {
			m, err := Open(path, "")
			must(t, err)
			must(t, m.Close())
			if got := strings.Join(m.Warnings, ""); m.SectorSize != c.sector || !strings.Contains(got, c.warning) || (got == "") != (c.warning == "") {
				t.Errorf("%s as %s: sectors of %d bytes and the warning %q, want %d and %q", name, m.Format, m.SectorSize, got, c.sector, c.warning)
			}
		}
	}
}

func TestAContainerThatIsDeclaredRawCausesAWarning(t *testing.T) {
	t.Parallel()
	for magic, want := range map[string]string{"QFI\xfb\x00\x00\x00\x03": "qcow2", "KDMV": "VMDK", "\x50\x2a\x4d\x18": "zstd", "data": ""} {
		disk := diskWith(map[int]string{0: magic})
		file, err := Open(fileWith(t, "disk", disk), Raw)
		must(t, err)
		must(t, file.Close())
		stream, err := OpenStream(t.Context(), bytes.NewReader(disk), int64(len(disk)), Raw)
		must(t, err)
		for _, m := range []*Image{file, stream} {
			if got := strings.Join(m.Warnings, ""); !strings.Contains(got, want) || (got == "") != (want == "") {
				t.Errorf("%q: got the warning %q, want one about %q", magic, got, want)
			}
		}
	}
}

// readStream requests all chunks of a stream at once, the last one first.
func readStream(ctx context.Context, r io.Reader, size int64) ([]byte, error) {
	m, err := OpenStream(ctx, r, size, "")
	if err != nil {
		return nil, err
	}
	var group errgroup.Group
	disk := make([]byte, size)
	for off := (size - 1) / ChunkSize * ChunkSize; off >= 0; off -= ChunkSize {
		group.Go(func() error {
			p, err := m.Chunk(off)
			copy(disk[off:], p)
			return err
		})
	}
	return disk, group.Wait()
}

func TestAStreamMustHaveItsSize(t *testing.T) {
	t.Parallel()
	disk := bytes.Repeat([]byte("1234567"), 1<<20)
	size := int64(len(disk))
	for claimed, want := range map[int64]error{size: nil, size + 512: ErrTruncated, 3 * size: ErrTruncated, size - 512: ErrFormat,
		512: ErrFormat, size + 1: ErrTruncated} {
		got, err := readStream(t.Context(), bytes.NewReader(disk), claimed)
		if !errors.Is(err, want) || err == nil && !bytes.Equal(got, disk) {
			t.Errorf("with the size %d: got %v, want %v and the same data", claimed, err, want)
		}
	}
	if _, err := readStream(t.Context(), strings.NewReader("QFI\xfb\x00\x00\x00\x03"), size); !errors.Is(err, errStreamedQcow2) {
		t.Errorf("qcow2: got %v", err)
	}

	r, w := io.Pipe()
	defer w.Close()
	ctx, cancel := context.WithCancel(t.Context())
	go func() {
		_, _ = w.Write(disk[:ChunkSize+1])
		cancel()
	}()
	if _, err := readStream(ctx, r, size); !errors.Is(err, context.Canceled) {
		t.Errorf("a stalled pipe: got %v, want %v", err, context.Canceled)
	}
}
