package mkfs_test

import (
	"bytes"
	"context"
	"fmt"
	"os"

	"github.com/blockhouse-san/blockhouse/gfs/disk"
	"github.com/blockhouse-san/blockhouse/gfs/fs"
	"github.com/blockhouse-san/blockhouse/gfs/mkfs"
)

// This example creates a filesystem for two nodes in an image file.
func Example() {
	image, err := os.CreateTemp("", "gfs2")
	if err != nil {
		panic(err)
	}
	defer os.Remove(image.Name())
	if err := image.Truncate(256 << 20); err != nil {
		panic(err)
	}
	dev, err := disk.Open(image.Name(), true)
	if err != nil {
		panic(err)
	}
	defer dev.Close()

	layout, err := mkfs.Plan(mkfs.Config{LockTable: "mycluster:data", Journals: 2, JournalMB: 8}, dev.Size(), mkfs.Topology{})
	if err != nil {
		panic(err)
	}
	if _, err := mkfs.Make(context.Background(), dev, layout, nil); err != nil {
		panic(err)
	}

	f, err := fs.Open(dev)
	if err != nil {
		panic(err)
	}
	fmt.Printf("%s\n", bytes.TrimRight(f.Super.LockTable[:], "\x00"))
	// Output: mycluster:data
}
