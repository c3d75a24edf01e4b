package fsck

import (
	"sort"

	"github.com/blockhouse-san/blockhouse/gfs/ondisk"
)

// file is the compact record of an ordinary file with one link. Nearly all inodes are such files,
// and a file takes 8 bytes of memory where an inode takes 40.
//
//	place   bits 0-25   block, counted from the first data block of the resource group
//	        bits 26-29  type (DT...)
//	        bit 30      its directory entry has been seen
//	        bit 31      it was promoted to an inode record: see checker.find
//	formal  the formal inode number, minus the base of the group
type file struct{ place, formal uint32 }

const (
	fileBlocks = 1 << 26 // larger than any resource group that mkfs creates
	fileType   = 26
	fileSeen   = 1 << 30
	fileMoved  = 1 << 31
)

// files holds the file records of one resource group, sorted by address.
type files struct {
	base uint64 // the first file's formal number minus 1<<31, modulo 1<<64
	list []file
}

// add appends a file record. It returns false if the values do not fit the compact format.
func (fl *files) add(rel uint64, formal uint64, typ uint16) bool {
	if len(fl.list) == 0 {
		fl.base = formal - 1<<31
	}
	d := formal - fl.base
	if rel >= fileBlocks || d > 1<<32-1 || typ > 15 || formal == 0 {
		return false
	}
	fl.list = append(fl.list, file{uint32(rel) | uint32(typ)<<fileType, uint32(d)})
	return true
}

func (f file) rel() uint64 { return uint64(f.place % fileBlocks) }
func (f file) typ() uint16 { return uint16(f.place >> fileType & 15) }

// file returns the record and formal inode number of the ordinary file at addr, or nil.
func (c *checker) file(addr uint64) (*file, uint64) {
	if !c.valid(addr) || len(c.files) == 0 {
		return nil, 0
	}
	fl, rel := &c.files[c.lastRG], addr-c.rgs[c.lastRG].Data0 // valid has set lastRG
	i := sort.Search(len(fl.list), func(k int) bool { return fl.list[k].rel() >= rel })
	if i == len(fl.list) || fl.list[i].rel() != rel || fl.list[i].place&fileMoved != 0 {
		return nil, 0
	}
	return &fl.list[i], fl.base + uint64(fl.list[i].formal)
}

// named marks an ordinary file as seen if a directory entry with num and typ matches it exactly and
// is its first entry. Otherwise it returns false, and the caller must use judge.
func (c *checker) named(num ondisk.Inum, typ uint16) bool {
	f, formal := c.file(num.Addr)
	if f == nil || f.place&fileSeen != 0 || formal != num.Formal || f.typ() != typ {
		return false
	}
	f.place |= fileSeen
	return true
}

// eachFile calls f for every ordinary file.
func (c *checker) eachFile(f func(addr uint64, seen bool) error) error {
	for i := range c.files {
		for _, x := range c.files[i].list {
			if x.place&fileMoved != 0 {
				continue
			}
			if err := f(c.rgs[i].Data0+x.rel(), x.place&fileSeen != 0); err != nil {
				return err
			}
		}
	}
	return nil
}
