// Command labunmap opens a disk like a volume's backing store, with checksums in a separate file.
// It writes the whole disk and then unmaps all of it.
package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/block/file"
	"github.com/blockhouse-san/blockhouse/block/integrity"
)

func run(ctx context.Context, path, sums string) (err error) {
	disk, err := file.Open(path, file.Options{})
	if err != nil {
		return err
	}
	size := disk.Info().Size
	_ = os.Remove(sums)
	side, err := file.Create(sums, integrity.SideSize(size), file.Options{Cache: file.Buffered})
	if err != nil {
		return errors.Join(err, disk.Close())
	}
	id := uuid.New()
	if err := integrity.Format(ctx, side, size, id, false); err != nil {
		return errors.Join(err, side.Close(), disk.Close())
	}
	d, err := integrity.Open(ctx, disk, side, integrity.Options{UUID: id})
	if err != nil {
		return errors.Join(err, side.Close(), disk.Close())
	}
	defer func() { err = errors.Join(err, d.Close()) }()

	p := bytes.Repeat([]byte{7}, 1<<20)
	for off := int64(0); off < size; off += int64(len(p)) {
		if err := d.WriteAt(ctx, p, off, 0); err != nil {
			return err
		}
	}
	if err := errors.Join(d.Unmap(ctx, 0, size), d.Flush(ctx), d.ReadAt(ctx, p, 0)); err != nil {
		return err
	}
	fmt.Println("thin:", d.Info().Caps.Thin, "zeroes:", d.Info().Caps.UnmapZeroes, "read:", p[0])
	return nil
}

func main() {
	if err := run(context.Background(), os.Args[1], os.Args[2]); err != nil {
		fmt.Fprintln(os.Stderr, "labunmap:", err)
		os.Exit(1)
	}
}
