// Package populate fills a new filesystem with files, at about a million per minute, so that tests
// and benchmarks can compare checkers on a realistic filesystem. It creates files from empty to 1
// MiB, three levels of directories, one directory with a tenth of all files, and extended
// attributes on every twentieth file. The metadata is complete, but file data is left as holes in
// the image (all zeros).
package populate

import (
	"encoding/binary"
	"fmt"
	"maps"
	"slices"

	"github.com/blockhouse-san/blockhouse/gfs/fs"
	"github.com/blockhouse-san/blockhouse/gfs/journal"
	"github.com/blockhouse-san/blockhouse/gfs/ondisk"
)

var be = binary.BigEndian

// perDir is how many files a directory of the third level holds.
const perDir = 250

// Fill creates n files below the root directory of the empty filesystem on dev. now is the Unix
// time in seconds. Fill writes in place and is not crash-safe.
func Fill(dev journal.Device, n int, now int64) error {
	return run(dev, now, func(p *populator, root *fs.Inode) error { return p.tree(root, n) })
}

// run opens the filesystem, calls fill with its root directory, and then updates the counters.
func run(dev journal.Device, now int64, fill func(p *populator, root *fs.Inode) error) error {
	f, err := fs.Open(dev)
	if err != nil {
		return err
	}
	rgs, err := f.RGs()
	if err != nil {
		return err
	}
	s := &store{FS: f, dev: dev, rgs: slices.Clone(rgs), dirty: map[uint64][]byte{}}
	ip, err := f.System("inum")
	if err != nil {
		return err
	}
	b, err := ip.ReadAll(8)
	if err != nil {
		return err
	}
	p := &populator{s: s, formal: be.Uint64(b), now: now}
	root, err := fs.ReadInode(s, f.Super.Root.Addr)
	if err != nil {
		return err
	}
	if err := fill(p, root); err != nil {
		return err
	}
	if err := s.leave(); err != nil {
		return err
	}
	if err := s.flush(); err != nil {
		return err
	}
	f.Drop()
	tx, err := f.Begin()
	if err != nil {
		return err
	}
	if _, err := tx.NextInum(p.formal - be.Uint64(b)); err != nil {
		return err
	}
	tx.FreeDelta, tx.DinodeDelta = -s.blocks, s.inodes
	if err := tx.AddStatfs(); err != nil {
		return err
	}
	return journal.Commit(dev, tx, 0)
}

type populator struct {
	s      *store
	formal uint64
	now    int64
	made   int
}

func (p *populator) tree(root *fs.Inode, n int) error {
	big, err := p.dir(root, "big")
	if err != nil {
		return err
	}
	for range n / 10 {
		if err := p.file(big); err != nil {
			return err
		}
	}
	var at [3]*fs.Inode
	for i := 0; p.made < n; i++ {
		up := root
		for lvl, every := range []int{256, 16, 1} {
			if i%every == 0 {
				if at[lvl], err = p.dir(up, fmt.Sprintf("dir%d", i/every)); err != nil {
					return err
				}
			}
			up = at[lvl]
		}
		for k := 0; k < perDir && p.made < n; k++ {
			if err := p.file(up); err != nil {
				return err
			}
		}
	}
	return nil
}

func (p *populator) inode(mode uint32, parent ondisk.Inum) (*fs.Inode, error) {
	if len(p.s.dirty) > 1<<15 {
		if err := p.s.flush(); err != nil {
			return nil, err
		}
	}
	a, err := p.s.Alloc(true)
	if err != nil {
		return nil, err
	}
	p.formal++
	return fs.NewInode(p.s, ondisk.Inum{Formal: p.formal - 1, Addr: a}, mode, 0, parent, p.now)
}

func (p *populator) dir(parent *fs.Inode, name string) (*fs.Inode, error) {
	ip, err := p.inode(ondisk.ModeDir|0o755, parent.Num)
	if err != nil {
		return nil, err
	}
	parent.Nlink++
	return ip, parent.AddEntry(name, ip.Num, ondisk.DTDir)
}

// blocks returns the size of the nth file in data blocks, or 0 if it fits in the dinode.
func blocks(n int) int {
	switch {
	case n%500 == 0:
		return 256
	case n%20 == 1:
		return 16 + n/20%49
	case n%7 == 2:
		return 1 + n/7%16
	}
	return 0
}

func (p *populator) file(dir *fs.Inode) error {
	ip, err := p.inode(ondisk.ModeRegular|0o644, ondisk.Inum{})
	if err != nil {
		return err
	}
	b, err := p.s.Dirty(ip.Num.Addr)
	if err != nil {
		return err
	}
	g := p.s.Geometry()
	if n := min(blocks(p.made), g.DinodePtrs); n > 0 {
		for i := range n {
			a, err := p.s.Alloc(false)
			if err != nil {
				return err
			}
			be.PutUint64(b[ondisk.DinodeSize+8*i:], a)
			ip.GoalData = a
		}
		ip.Height, ip.Size, ip.Blocks = 1, uint64(n)<<g.Shift-uint64(p.made%1000), uint64(n)+1
	} else if p.made%3 > 0 {
		ip.Size = uint64(p.made*31%g.StuffedMax() + 1)
		copy(b[ondisk.DinodeSize:], fmt.Sprintf("%.*d", min(int(ip.Size), 60), p.made))
	}
	if p.made%20 == 0 {
		if err := p.attribute(ip); err != nil {
			return err
		}
	}
	p.made++
	if err := ip.Put(); err != nil {
		return err
	}
	return dir.AddEntry(fmt.Sprintf("file-with-a-name-%07d", p.made), ip.Num, ondisk.DTRegular)
}

// attribute adds an EA block with the attribute user.comment to ip.
func (p *populator) attribute(ip *fs.Inode) error {
	a, err := p.s.Alloc(false)
	if err != nil {
		return err
	}
	b, err := p.s.NewBlock(a)
	if err != nil {
		return err
	}
	ondisk.PutMeta(b, ondisk.TypeEA)
	name, value := "comment", fmt.Sprint("file ", p.made)
	h := ondisk.EAHeader{
		RecLen: uint32(len(b) - ondisk.MetaHeaderSize), DataLen: uint32(len(value)), NameLen: uint8(len(name)),
		Type: ondisk.EAUsr, Flags: ondisk.EAFlagLast,
	}
	if err := h.Encode(b[ondisk.MetaHeaderSize:]); err != nil {
		return err
	}
	copy(b[ondisk.MetaHeaderSize+ondisk.EAHeaderSize:], name+value)
	ip.Eattr = a
	ip.Blocks++
	return nil
}

// store allocates blocks sequentially and keeps only one resource group's bitmap at a time. fs.Tx
// is designed for small changes and is ten times slower for this workload.
type store struct {
	*fs.FS
	dev            journal.Device
	rgs            []ondisk.Rindex
	dirty          map[uint64][]byte
	rg             int
	bits           []byte
	hdr            ondisk.Rgrp
	next           uint64
	blocks, inodes int64
}

func (s *store) Block(a uint64) ([]byte, error) {
	if b := s.dirty[a]; b != nil {
		return b, nil
	}
	return s.FS.Block(a)
}

func (s *store) Dirty(a uint64) ([]byte, error) {
	b := s.dirty[a]
	if b == nil {
		old, err := s.FS.Block(a)
		if err != nil {
			return nil, err
		}
		b = slices.Clone(old)
		s.dirty[a] = b
	}
	return b, nil
}

func (s *store) NewBlock(a uint64) ([]byte, error) {
	b := make([]byte, s.Geometry().BlockSize)
	s.dirty[a] = b
	return b, nil
}

func (s *store) Alloc(dinode bool) (uint64, error) {
	g := s.Geometry()
	for ; s.rg < len(s.rgs); s.rg++ {
		r := &s.rgs[s.rg]
		if s.bits == nil {
			s.bits, s.next = make([]byte, int(r.Length)<<g.Shift), 0
			if err := s.ReadBlocks(s.bits, r.Addr); err != nil {
				return 0, err
			}
			if err := s.hdr.Decode(s.bits); err != nil {
				return 0, err
			}
		}
		for ; s.next < uint64(r.Data); s.next++ {
			if g.GetState(s.bits, s.next) != ondisk.Free {
				continue
			}
			s.blocks++
			s.hdr.Free--
			if dinode {
				s.inodes++
				s.hdr.Dinodes++
				g.SetState(s.bits, s.next, ondisk.DinodeSt)
			} else {
				g.SetState(s.bits, s.next, ondisk.Used)
			}
			s.next++
			return r.Data0 + s.next - 1, nil
		}
		if err := s.leave(); err != nil {
			return 0, err
		}
	}
	return 0, fs.ErrNoSpace
}

// leave writes the header and bitmap of the current resource group.
func (s *store) leave() error {
	if s.bits == nil {
		return nil
	}
	if err := s.hdr.Encode(s.bits); err != nil {
		return err
	}
	ondisk.SealRgrp(s.bits)
	_, err := s.dev.WriteAt(s.bits, int64(s.rgs[s.rg].Addr<<s.Geometry().Shift))
	s.bits = nil
	return err
}

func (s *store) flush() error {
	shift := s.Geometry().Shift
	for _, a := range slices.Sorted(maps.Keys(s.dirty)) {
		if _, err := s.dev.WriteAt(s.dirty[a], int64(a<<shift)); err != nil {
			return err
		}
	}
	clear(s.dirty)
	s.Drop()
	return nil
}
