package file_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/file"
)

// This example uses a sparse file as a disk. Written data is durable after Flush, and unmapped
// ranges take no space and read as zeroes.
func Example() {
	ctx := context.Background()
	dir, err := os.MkdirTemp("", "store")
	if err != nil {
		panic(err)
	}
	defer os.RemoveAll(dir)
	var d block.Device
	if d, err = file.Create(filepath.Join(dir, "disk"), 1<<20, file.Options{}); err != nil {
		panic(err)
	}
	defer d.Close()

	p := make([]byte, 4096)
	copy(p, "hello")
	if err := d.WriteAt(ctx, p, 8192, 0); err != nil {
		panic(err)
	}
	if err := d.Flush(ctx); err != nil {
		panic(err)
	}
	if err := d.ReadAt(ctx, p, 8192); err != nil {
		panic(err)
	}
	fmt.Printf("%s\n", p[:5])
	// Output: hello
}
