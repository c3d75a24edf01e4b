// mkfs-gfs creates a GFS2 filesystem on a file, a block device or a LUN. When it is invoked through
// a link named mkfs.gfs2, gfs2_mkfs or gfs_mkfs, it behaves like that command.
package main

import (
	"os"

	"github.com/blockhouse-san/blockhouse/cli/gfs"
)

func main() {
	os.Exit(gfs.Main(os.Args[0], os.Args[1:], os.Stdin, os.Stdout, os.Stderr))
}
