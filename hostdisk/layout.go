package hostdisk

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/internal/system/run"
)

// layout describes a filesystem to create.
type layout struct {
	kind     string // ext4 or xfs
	portable bool   // see Wish.Portable
}

// portableExt4 are the features of a portable ext4, which e2fsprogs 1.43 and later can check and grow.
// "none" discards the features in the host's mke2fs.conf.
const portableExt4 = "none,has_journal,ext_attr,resize_inode,dir_index,filetype,extent,64bit,flex_bg,sparse_super," +
	"large_file,huge_file,dir_nlink,extra_isize,metadata_csum"

// portableXFS has the features of a portable XFS, which Linux 5.10 and later can mount, as options of mkfs.xfs.
var portableXFS = [][2]string{{"-m", "crc=1"}, {"-m", "finobt=1"}, {"-m", "reflink=1"}, {"-m", "bigtime=1"},
	{"-m", "inobtcount=1"}, {"-m", "rmapbt=0"}, {"-m", "metadir=0"}, {"-i", "sparse=1"}, {"-i", "nrext64=0"},
	{"-i", "exchange=0"}, {"-n", "ftype=1"}, {"-n", "parent=0"}}

// mkfsArgs returns the arguments of mkfs for a device with the given sector size.
func (l layout) mkfsArgs(ctx context.Context, dev string, sector int) []string {
	// The disk is not striped, whatever it reports, and stripe alignment would change the layout of
	// the filesystem.
	args := []string{"-q", "-F", "-E", "nodiscard,lazy_itable_init=1,stride=0,stripe_width=0"}
	if l.kind == "xfs" {
		args = []string{"-q", "-f", "-K", "-d", "noalign", "-s", fmt.Sprint("size=", sector)}
	}
	switch {
	case l.portable && l.kind == "xfs":
		args = append(args, knownXFSOptions(ctx)...)
	case l.portable:
		args = append(args, "-m", "0", "-b", "4096", "-I", "256", "-O", portableExt4)
	}
	return append(args, dev)
}

// knownXFSOptions returns the options of portableXFS that this host's mkfs.xfs lists in its usage
// message. An older version refuses the other options, and cannot enable their features.
func knownXFSOptions(ctx context.Context) (args []string) {
	usage, _ := run.Program{Args: []string{"mkfs.xfs"}, Combined: true}.Run(ctx) // it fails without a device
	words := strings.FieldsFunc(usage.Stdout, func(r rune) bool { return strings.ContainsRune("[],= \t\n", r) })
	for _, option := range portableXFS {
		if name, _, _ := strings.Cut(option[1], "="); slices.Contains(words, name) {
			args = append(args, option[:]...)
		}
	}
	return args
}
