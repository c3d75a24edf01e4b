// Package census reads every file of a filesystem, so that tests can compare the content before and
// after a repair.
package census

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"slices"

	"github.com/blockhouse-san/blockhouse/gfs/fs"
	"github.com/blockhouse-san/blockhouse/gfs/ondisk"
)

// File holds a file's sorted names and a checksum of its size, type and nonzero blocks.
type File struct {
	Names []string
	Sum   uint32
}

// Census holds the files of a filesystem, keyed by the block of their dinode.
type Census map[uint64]*File

var (
	be    = binary.BigEndian
	table = crc32.MakeTable(crc32.Castagnoli) // hardware accelerated
	zero  [ondisk.MaxBlock]byte
)

// Take walks all directories below the root. It skips anything unreadable, so it also works on a
// damaged filesystem.
func Take(dev fs.Reader) (Census, error) {
	f, err := fs.Open(dev)
	if err != nil {
		return nil, fmt.Errorf("list the files: %w", err)
	}
	root, err := f.Root()
	if err != nil {
		return nil, fmt.Errorf("list the files: %w", err)
	}
	c := Census{}
	seen := map[uint64]bool{root.Num.Addr: true}
	var walk func(dir *fs.Inode, path string)
	walk = func(dir *fs.Inode, path string) {
		var list []fs.Entry
		_ = dir.EachEntry(func(e fs.Entry) error { // keep the entries before any damage
			list = append(list, e)
			return nil
		})
		for _, e := range list {
			if e.Name == "." || e.Name == ".." {
				continue
			}
			ip, err := fs.ReadInode(f, e.Inum.Addr)
			if err != nil {
				continue
			}
			name := path + "/" + e.Name
			if ip.IsDir() {
				if !seen[ip.Num.Addr] {
					seen[ip.Num.Addr] = true
					walk(ip, name)
				}
				continue
			}
			if c[ip.Num.Addr] == nil {
				c[ip.Num.Addr] = &File{Sum: sum(f, ip)}
			}
			c[ip.Num.Addr].Names = append(c[ip.Num.Addr].Names, name)
		}
	}
	walk(root, "")
	for _, x := range c {
		slices.Sort(x.Names)
	}
	return c, nil
}

// sum returns a file's checksum. If the tree is damaged, it covers only the readable part.
func sum(f *fs.FS, ip *fs.Inode) uint32 {
	g := f.Geometry()
	var head [20]byte
	be.PutUint64(head[:], ip.Size)
	be.PutUint32(head[8:], ip.Mode&ondisk.ModeMask)
	s := crc32.Update(0, table, head[:12])
	add := func(n uint64, b []byte) {
		at := n << g.Shift
		if at >= ip.Size {
			return
		}
		if b = b[:min(uint64(len(b)), ip.Size-at)]; !bytes.Equal(b, zero[:len(b)]) {
			be.PutUint64(head[12:], n)
			s = crc32.Update(crc32.Update(s, table, head[12:]), table, b)
		}
	}
	b, err := f.Block(ip.Num.Addr)
	if err != nil {
		return 0
	}
	if ip.Stuffed() {
		add(0, b[ondisk.DinodeSize:])
		return s
	}
	left := 1 << 20 // blocks; a damaged tree may contain cycles
	var tree func(b []byte, level int, base uint64)
	tree = func(b []byte, level int, base uint64) {
		for i := 0; 8*i < len(b) && left > 0; i++ {
			a := be.Uint64(b[8*i:])
			if a == 0 || a >= f.Blocks() {
				continue
			}
			left--
			kid, err := f.Block(a)
			if err != nil {
				continue
			}
			n := base*uint64(g.InPtrs) + uint64(i)
			if level == 0 {
				n = uint64(i)
			}
			if level+1 == int(ip.Height) {
				add(n, kid)
			} else if ondisk.CheckMeta(kid, ondisk.TypeIN) == nil {
				tree(kid[ondisk.MetaHeaderSize:], level+1, n)
			}
		}
	}
	tree(b[ondisk.DinodeSize:], 0, 0)
	return s
}

// Lost describes the files of before whose content or names are missing from after although other
// preserved them. If other is nil, it reports every loss.
func (before Census) Lost(after, other Census) (lost []string) {
	for a, x := range before {
		if other != nil && (other[a] == nil || other[a].Sum != x.Sum) {
			continue
		}
		y := after[a]
		switch {
		case y == nil:
			lost = append(lost, fmt.Sprintf("%q (inode %d) is missing", x.Names[0], a))
		case y.Sum != x.Sum:
			lost = append(lost, fmt.Sprintf("%q (inode %d) has different contents", x.Names[0], a))
		case other == nil || holds(other[a].Names, x.Names):
			if !holds(y.Names, x.Names) {
				lost = append(lost, fmt.Sprintf("%q (inode %d) is named %q", x.Names, a, y.Names))
			}
		}
	}
	slices.Sort(lost)
	return lost
}

// holds reports whether list contains all of names.
func holds(list, names []string) bool {
	return !slices.ContainsFunc(names, func(n string) bool { return !slices.Contains(list, n) })
}
