package fsck

import (
	"context"
	"runtime"
	"slices"
	"sync"

	"golang.org/x/sync/errgroup"

	"github.com/blockhouse-san/blockhouse/gfs/fs"
	"github.com/blockhouse-san/blockhouse/gfs/ondisk"
)

// group holds a scanner's results for one resource group. Nearly all inodes are undamaged files
// with at most one level of pointers, and the scanners validate those in parallel. A scanner leaves
// any other inode to the checker, which rereads such inodes one at a time.
type group struct {
	first uint64 // its first data block
	bits  []byte // header and bitmap blocks
	sound bool   // the headers of those blocks are valid
	zero  bool   // the bitmap is entirely free
	files files
	plain []inode  // valid inodes that files cannot hold, such as hard links
	runs  []run    // blocks used by files and plain, excluding dinodes
	rest  []uint64 // dinodes left to the checker
	top   uint64   // highest formal number in files and plain
}

// reset prepares g for another resource group and reuses its memory.
func (g *group) reset(first uint64, bytes int) {
	*g = group{first: first, bits: slices.Grow(g.bits[:0], bytes)[:bytes], files: files{list: g.files.list[:0]},
		plain: g.plain[:0], runs: g.runs[:0], rest: g.rest[:0]}
}

// run is a range of blocks.
type run struct{ start, n uint64 }

// scanAll scans the resource groups in parallel and calls f for each of them in order. Only a few
// groups are in memory at a time, regardless of the size of the filesystem.
func (c *checker) scanAll(f func(i int, g *group) error) error {
	workers := runtime.GOMAXPROCS(0)
	eg, ctx := errgroup.WithContext(c.ctx)
	type job struct {
		i    int
		done chan *group
	}
	var used sync.Pool
	jobs, order := make(chan job), make(chan job, 2*workers)
	eg.Go(func() error {
		defer close(jobs)
		defer close(order)
		for i := range c.rgs {
			j := job{i, make(chan *group, 1)}
			for _, to := range []chan job{order, jobs} {
				select {
				case to <- j:
				case <-ctx.Done():
					return context.Cause(ctx)
				}
			}
		}
		return nil
	})
	for range workers {
		eg.Go(func() error {
			// fs.FS is not safe for concurrent use, so each worker has its own, with its own cache.
			own, err := fs.Open(c.dev)
			if err != nil {
				return err
			}
			s := &scanner{used: &used, f: own, g: c.g, rgs: c.rgs, ip: fs.Inode{S: own}}
			for j := range jobs {
				g, err := s.scan(&c.rgs[j.i])
				if err != nil {
					return err
				}
				j.done <- g
			}
			return nil
		})
	}
	eg.Go(func() error {
		for j := range order {
			select {
			case g := <-j.done:
				if err := f(j.i, g); err != nil {
					return err
				}
				used.Put(g)
			case <-ctx.Done():
				return context.Cause(ctx)
			}
		}
		return nil
	})
	return eg.Wait()
}

type scanner struct {
	used *sync.Pool // groups that the checker has finished with
	f    *fs.FS
	g    ondisk.Geometry
	rgs  []ondisk.Rindex
	last int // resource group of the last valid block
	buf  []byte
	ea   []byte   // an attribute block
	ip   fs.Inode // the current inode
	at   []uint64 // dinodes of the current group
}

func (s *scanner) scan(r *ondisk.Rindex) (*group, error) {
	out, ok := s.used.Get().(*group)
	if !ok {
		out = &group{}
	}
	out.reset(r.Data0, int(r.Length)<<s.g.Shift)
	if err := s.f.ReadBlocks(out.bits, r.Addr); err != nil {
		return nil, err
	}
	out.sound = true
	for k := range int(r.Length) {
		if !headerSound(out.bits[k<<s.g.Shift:(k+1)<<s.g.Shift], k, r) {
			out.sound = false
			return out, nil
		}
	}
	s.at, out.zero = dinodesIn(s.at[:0], s.g, out.bits, r)
	err := eachBlock(s.f, &s.buf, s.at, func(a uint64, b []byte) error {
		if s.g.GetState(out.bits, a-r.Data0) != ondisk.DinodeSt || !s.recordIfClean(out, a, b) {
			out.rest = append(out.rest, a)
		}
		return nil
	})
	return out, err
}

// valid is like checker.valid, but uses the scanner's own state.
func (s *scanner) valid(a uint64) bool {
	if r := &s.rgs[s.last]; a >= r.Data0 && a < r.Data0+uint64(r.Data) {
		return true
	}
	i, data := fs.FindRG(s.rgs, a)
	if i < 0 || !data {
		return false
	}
	s.last = i
	return true
}

// recordIfClean records an inode in out and returns true if the inode needs no further checking.
// Each condition that it rejects is one that walkInode reports or handles specially.
func (s *scanner) recordIfClean(out *group, addr uint64, b []byte) bool {
	ip := &s.ip
	if ondisk.CheckMeta(b, ondisk.TypeDI) != nil || ip.Decode(b) != nil {
		return false
	}
	typ := ondisk.DirentType(ip.Mode)
	switch typ {
	case ondisk.DTFIFO, ondisk.DTChar, ondisk.DTBlock, ondisk.DTRegular, ondisk.DTSymlink, ondisk.DTSocket:
	default:
		return false
	}
	if ip.Format != ondisk.FormatDI || ip.Num.Addr != addr || ip.Nlink == 0 || ip.Flags&ondisk.DISystem != 0 ||
		soundFlags(&ip.Dinode) != ip.Flags || ip.Height > 1 || ip.Depth != 0 || !s.valid(ip.GoalMeta) ||
		ip.Stuffed() && ip.Size > uint64(s.g.StuffedMax()) {
		return false
	}
	keep := len(out.runs)
	n := uint64(1)
	add := func(a uint64) bool {
		if !s.valid(a) || a == addr {
			return false
		}
		n++
		if k := len(out.runs); k > keep && out.runs[k-1].start+out.runs[k-1].n == a {
			out.runs[k-1].n++
		} else {
			out.runs = append(out.runs, run{a, 1})
		}
		return true
	}
	ok := true
	if ip.Height == 1 {
		for off := ondisk.DinodeSize; ok && off+8 <= len(b); off += 8 {
			if a := be.Uint64(b[off:]); a != 0 {
				ok = add(a)
			}
		}
	}
	if ok && ip.Eattr != 0 {
		ok = s.attributes(ip, add)
	}
	if !ok || n != ip.Blocks {
		out.runs = out.runs[:keep]
		return false
	}
	out.top = max(out.top, ip.Num.Formal)
	if ip.Nlink > 1 || !out.files.add(addr-out.first, ip.Num.Formal, typ) {
		out.plain = append(out.plain, inode{addr: addr, formal: ip.Num.Formal, nlink: ip.Nlink, typ: typ})
	}
	return true
}

// attributes calls add once for each extended attribute block, and reports whether all of the
// blocks are valid.
func (s *scanner) attributes(ip *fs.Inode, add func(a uint64) bool) bool {
	if ip.Flags&ondisk.DIEAIndirect == 0 {
		// In the common case, a single block holds all the values.
		if s.ea == nil {
			s.ea = make([]byte, s.g.BlockSize)
		}
		inside := true
		if !s.valid(ip.Eattr) || s.f.ReadBlocks(s.ea, ip.Eattr) != nil || ondisk.CheckMeta(s.ea, ondisk.TypeEA) != nil ||
			ondisk.EachEA(s.ea, func(e *ondisk.EA) bool { inside = e.Ptrs == nil; return inside }) != nil {
			return false
		}
		if inside {
			return add(ip.Eattr)
		}
	}
	seen := make(map[uint64]bool, 4)
	err := ip.EABlocks(func(a uint64, t ondisk.MetaType) error {
		if seen[a] || !add(a) {
			return fs.ErrCorrupt
		}
		seen[a] = true
		b, err := s.f.Block(a)
		if err != nil {
			return err
		}
		return ondisk.CheckMeta(b, t)
	})
	return err == nil
}
