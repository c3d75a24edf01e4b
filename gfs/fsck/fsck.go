// Package fsck checks and repairs GFS2 filesystems that no node has mounted.
//
// The passes, in order:
//
//	          the superblock, rebuilt from the first resource group if necessary
//	rindex    the resource group index, rebuilt from the group headers if necessary
//	journals  replay of the journals of failed nodes
//	inodes    every dinode with its tree, attributes and hash table; block ownership
//	dups      multiply claimed blocks
//	dirs      directory entries compared with inodes; link counts
//	bitmaps   blocks in use compared with the bitmaps and counters
//	repair    orphans moved to lost+found, damaged directories and journals rebuilt
//	statfs    the filesystem-wide counters
//
// All passes work on an in-memory overlay. Even a read-only check replays the journals and makes
// its repairs in the overlay, so it reports each problem once and reports nothing that a replay
// would fix. (fsck.gfs2 -n does not replay, and so reports a dirty filesystem as damaged.)
//
// A repair then writes all changes to the device at once, through a journal. An interrupted or
// failed repair therefore changes nothing, because the old structures remain until their
// replacements are complete. Memory use grows with the space in use and with the amount of damage,
// not with the size of the filesystem.
package fsck

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"sort"
	"strconv"

	"github.com/blockhouse-san/blockhouse/gfs/disk"
	"github.com/blockhouse-san/blockhouse/gfs/fs"
	"github.com/blockhouse-san/blockhouse/gfs/grow"
	"github.com/blockhouse-san/blockhouse/gfs/journal"
	"github.com/blockhouse-san/blockhouse/gfs/ondisk"
)

var be = binary.BigEndian

// Config holds the options for Check.
type Config struct {
	Repair bool  // write to the device; otherwise work only in memory
	Now    int64 // Unix time in seconds, for recreated inodes
	// KeepSuperblock makes Check return ErrSuperblock instead of rebuilding a damaged superblock.
	KeepSuperblock bool
	// IgnoreSignatures and DiscardLostGroups let a repair continue in spite of ErrForeign and
	// ErrLostGroups. A check without Repair always continues, and reports a warning.
	IgnoreSignatures, DiscardLostGroups bool
	// Report receives one line of text for each problem. Info receives status messages.
	Report func(text string)
	Info   func(text string)
	// Progress receives the progress of the current pass.
	Progress func(pass string, done, total uint64)
}

// Result summarizes a check.
type Result struct {
	Problems int // problems found
	Replayed int // journals that were dirty
	Left     int // problems that cannot be repaired
	Inodes   uint64
	Total    uint64 // data blocks
	Free     uint64
}

// Check returns these errors without having written anything.
var (
	// ErrNoFS means that the device has no recognizable superblock.
	ErrNoFS = errors.New("no GFS2 superblock")
	// ErrSuperblock means that the superblock must be rebuilt, which Config.KeepSuperblock forbids.
	ErrSuperblock = errors.New("the superblock must be rebuilt")
	// ErrShort means that the device is smaller than the filesystem. The data beyond the end of the
	// device is inaccessible, but it must not be treated as lost.
	ErrShort = errors.New("the device is smaller than the filesystem")
)

type checker struct {
	ctx context.Context
	cfg Config
	dev journal.Device
	f   *fs.FS
	g   ondisk.Geometry
	rgs []ondisk.Rindex
	res Result
	buf []byte // buffer for eachBlock

	blocks   *blockMap
	lastRG   int
	found    []ondisk.Rindex // the resource groups, while there is no rindex file
	files    []files         // by resource group
	inodes   []inode         // all other inodes, sorted by address
	extra    map[uint64]*inode
	suspects []uint64
	dups     map[uint64]bool
	claimed  map[uint64]uint64 // original di_blocks of corrected inodes
	clean    []bool            // by resource group: empty bitmap, matching header

	salvage  map[uint64][]fs.Entry // directories to be rebuilt
	journals int                   // expected number of journals
	// maybe holds removed entries that probably name an inode, by the address of that inode.
	maybe         map[uint64]name
	remade        map[uint64][]byte // original content of rebuilt headerless leaves
	missing       map[int]bool      // journals to be recreated
	broken        map[int]bool      // journals to be cleared
	drop          map[uint64]bool   // dinodes of the journals to be recreated
	replaced      []uint64          // readable dinodes of the journals to be recreated or cleared
	journalMB     int               // size of such a journal, if its dinode is plausible
	clones        []clone
	maxIno        uint64
	missingBlocks uint64 // filesystem blocks beyond the end of the device
	trial         bool   // this checker only looks for pointsPastEnd
	pointsPastEnd bool   // a discarded pointer leads past the last group, but into the device
}

// name identifies a directory entry.
type name struct {
	dir  uint64
	text string
}

// inode is the in-memory record of a dinode that is not an ordinary file (see file).
type inode struct {
	addr, formal uint64
	parent       uint64 // for a directory, its parent; 0 = none seen
	nlink, found uint32
	typ          uint16 // DT...
	unlinked     bool
	dir          bool
	system       bool
}

// Check checks the filesystem on dev. It returns an error if the device fails or the superblock is
// unusable (ErrNoFS, or an error from ondisk.ReadSuperblock), and a repair stops with ErrForeign or
// ErrLostGroups. Problems in the filesystem are counted in the Result.
func Check(ctx context.Context, dev journal.Device, cfg Config) (Result, error) {
	src := &source{Device: dev}
	switch err := CheckSignatures(src); {
	case errors.Is(err, ErrForeign) && (cfg.IgnoreSignatures || !cfg.Repair):
		if cfg.Report != nil {
			cfg.Report("Warning: " + err.Error())
		}
	case err != nil:
		return Result{}, err
	}
	replayed := 0
	if cfg.Repair {
		var err error
		if replayed, err = replayFirst(src); err != nil {
			return Result{}, err
		}
	}
	mem := disk.NewOverlay(src)
	c := newChecker(ctx, cfg, mem)
	c.res.Replayed = replayed
	f, err := openSuper(mem, cfg.KeepSuperblock, c.problem)
	if err := cmp.Or(src.failed(), err); err != nil {
		return c.res, err
	}
	c.f, c.g = f, f.Geometry()
	for _, p := range []struct {
		name string
		run  func() error
	}{
		{"lock protocol", c.checkLockProto},
		{"system inodes", c.checkSystem}, {"rindex", c.checkRindex}, {"journals", c.checkJournals},
		{"inodes", c.checkInodes}, {"duplicate blocks", c.checkDups}, {"directories", c.checkDirs},
		{"lost groups", c.checkLostGroups},
		{"bitmaps", c.checkBitmaps}, {"repair", c.repair}, {"link counts", c.checkLinks}, {"statfs", c.checkStatfs},
	} {
		if err := ctx.Err(); err != nil {
			return c.res, context.Cause(ctx)
		}
		c.cfg.Info("pass " + p.name)
		if err := cmp.Or(p.run(), src.failed()); err != nil {
			return c.res, fmt.Errorf("pass %s: %w", p.name, err)
		}
	}
	if !cfg.Repair {
		return c.res, nil
	}
	if err := ctx.Err(); err != nil {
		return c.res, context.Cause(ctx)
	}
	c.cfg.Info("writing the repairs to the device")
	if err := apply(src, mem, c.g, c.replaced); err != nil {
		return c.res, fmt.Errorf("write repairs: %w", err)
	}
	return c.res, c.unblockMounts(src)
}

func newChecker(ctx context.Context, cfg Config, mem journal.Device) *checker {
	if cfg.Report == nil {
		cfg.Report = func(string) {}
	}
	if cfg.Info == nil {
		cfg.Info = func(string) {}
	}
	if cfg.Progress == nil {
		cfg.Progress = func(string, uint64, uint64) {}
	}
	return &checker{
		ctx: ctx, cfg: cfg, dev: mem,
		extra: map[uint64]*inode{}, dups: map[uint64]bool{}, claimed: map[uint64]uint64{}, maybe: map[uint64]name{},
		salvage: map[uint64][]fs.Entry{}, remade: map[uint64][]byte{}, missing: map[int]bool{}, broken: map[int]bool{},
		drop: map[uint64]bool{},
	}
}

// problem reports a problem that the check repairs.
func (c *checker) problem(format string, a ...any) {
	c.res.Problems++
	c.cfg.Report(fmt.Sprintf(format, a...))
}

// unrepairable reports a problem that cannot be repaired.
func (c *checker) unrepairable(format string, a ...any) {
	c.res.Left++
	c.problem(format, a...)
}

func (c *checker) put(addr uint64, b []byte) error {
	if _, err := c.dev.WriteAt(b, int64(addr<<c.g.Shift)); err != nil {
		return fmt.Errorf("write block %d: %w", addr, err)
	}
	c.f.Drop()
	return nil
}

// block returns a copy of a block, which the caller may modify.
func (c *checker) block(addr uint64) ([]byte, error) {
	b, err := c.f.Block(addr)
	if err != nil {
		return nil, err
	}
	return append([]byte(nil), b...), nil
}

// valid reports whether block a is a data block of a resource group and so can belong to an inode.
func (c *checker) valid(a uint64) bool {
	if r := &c.rgs[c.lastRG]; a >= r.Data0 && a < r.Data0+uint64(r.Data) {
		return true
	}
	i, data := fs.FindRG(c.rgs, a)
	if i < 0 || !data {
		return false
	}
	c.lastRG = i
	return true
}

// find returns the record of the dinode at addr, or nil if no such dinode is known. It promotes an
// ordinary file to a full inode record, because the caller needs more than the compact record.
func (c *checker) find(addr uint64) *inode {
	i := sort.Search(len(c.inodes), func(k int) bool { return c.inodes[k].addr >= addr })
	if i < len(c.inodes) && c.inodes[i].addr == addr {
		return &c.inodes[i]
	}
	if f, formal := c.file(addr); f != nil {
		ip := &inode{addr: addr, formal: formal, nlink: 1, typ: f.typ()}
		if f.place&fileSeen != 0 {
			ip.found = 1
		}
		f.place |= fileMoved
		c.extra[addr] = ip
	}
	return c.extra[addr]
}

// each calls f for every known dinode except ordinary files.
func (c *checker) each(f func(ip *inode) error) error {
	for i := range c.inodes {
		if err := f(&c.inodes[i]); err != nil {
			return err
		}
	}
	// Visit the inodes that were recorded outside the main scan, in address order.
	var more []uint64
	for a := range c.extra {
		more = append(more, a)
	}
	sort.Slice(more, func(i, j int) bool { return more[i] < more[j] })
	for _, a := range more {
		if err := f(c.extra[a]); err != nil {
			return err
		}
	}
	return nil
}

// checkJournals replays the dirty journals and records which journals are unusable.
func (c *checker) checkJournals() error {
	n, err := c.countJournals()
	if err != nil {
		return err
	}
	c.journals = n
	for i := range n {
		_, dirty, err := journal.Recover(c.dev, c.f, i)
		switch {
		case err == nil && dirty:
			c.noteReplay(i)
		case err == nil:
		case damaged(err):
			if err := c.clearJournal(i, err); err != nil {
				return err
			}
		default:
			return err
		}
	}
	// The replay may have changed the rindex.
	if err := c.dropPartialEntry(); err != nil {
		return err
	}
	return c.loadRindex()
}

// noteReplay counts and reports the complete replay of journal i.
func (c *checker) noteReplay(i int) {
	c.res.Replayed++
	c.cfg.Info(fmt.Sprintf("journal %d replayed", i))
}

// clearJournal handles a journal whose recovery failed with the error reason. A journal that can be
// opened gets clean headers later, once the check has confirmed that no other inode owns its
// blocks. Any other journal is recreated.
func (c *checker) clearJournal(i int, reason error) error {
	if ip, err := c.f.Journal(i); err == nil {
		c.replaced = append(c.replaced, ip.Num.Addr)
		if blocks := ip.Size >> c.g.Shift; blocks < ip.Blocks && ip.Blocks < blocks+blocks/8 {
			c.journalMB = int(ip.Size >> 20)
		}
	}
	_, err := journal.Open(c.f, i)
	switch {
	case damaged(err):
		return c.salvageJournal(i, reason)
	case err != nil:
		return err
	case errors.Is(reason, journal.ErrBroken), errors.Is(reason, journal.ErrNoHead):
		c.problem("Journal %d cannot be replayed (%v): clearing it and discarding its transactions", i, reason)
	default: // all was replayed except the counters, which are recomputed
		c.res.Replayed++
		c.cfg.Info(fmt.Sprintf("journal %d replayed, except for its statfs counters: %v", i, reason))
	}
	c.broken[i] = true
	return nil
}

// salvageJournal replays the log of a journal that cannot be opened, if journal.Salvage can, and has
// the journal recreated.
func (c *checker) salvageJournal(i int, reason error) error {
	loss := ""
	switch dirty, err := journal.Salvage(c.dev, c.f, i); {
	case damaged(err):
		loss = " and discarding any transactions in it"
	case err != nil:
		return err
	case dirty:
		c.noteReplay(i)
	}
	c.problem("Journal %d is missing or damaged (%v): recreating it%s", i, reason, loss)
	c.missing[i] = true
	return c.dropJournal(i)
}

// dropJournal removes the entry of an unusable journal from jindex. The journal's inode is not
// walked, so its blocks become free.
func (c *checker) dropJournal(i int) error {
	ed := c.editor()
	ji, err := system(ed, c.f.Super.Master.Addr, "jindex")
	if err != nil {
		return nil // reported elsewhere
	}
	e, err := ji.Lookup("journal" + strconv.Itoa(i))
	if err != nil {
		return nil
	}
	c.drop[e.Inum.Addr] = true
	if err := ji.RemoveEntry(e.Name); damaged(err) {
		return nil // the directory is rebuilt without it
	} else if err != nil {
		return err
	}
	return ed.flush()
}

func system(s fs.Store, master uint64, name string) (*fs.Inode, error) {
	m, err := fs.ReadInode(s, master)
	if err != nil {
		return nil, err
	}
	return m.Open(name)
}

// countJournals derives the number of journals from both jindex and per_node, because either
// directory may have lost entries.
func (c *checker) countJournals() (int, error) {
	n := 0
	for _, d := range []struct{ dir, prefix string }{{"jindex", "journal"}, {"per_node", "inum_range"},
		{"per_node", "statfs_change"}, {"per_node", "quota_change"}} {
		ip, err := c.f.System(d.dir)
		if err != nil {
			c.cfg.Info(fmt.Sprintf("system directory %s cannot be read: %v", d.dir, err))
			continue // later passes report and recreate what is lost
		}
		err = ip.EachEntry(func(e fs.Entry) error {
			if s, ok := cutPrefix(e.Name, d.prefix); ok {
				if k, err := strconv.Atoi(s); err == nil && k >= 0 && k < 1<<16 {
					n = max(n, k+1)
				}
			}
			return nil
		})
		if err != nil && !damaged(err) {
			return 0, err
		}
	}
	return max(n, 1), nil
}

func cutPrefix(s, p string) (string, bool) {
	if len(s) > len(p) && s[:len(p)] == p {
		return s[len(p):], true
	}
	return "", false
}

// checkStatfs verifies the statfs counters. If they are wrong, it writes the totals of the resource
// groups to the master statfs file and zeroes every node's statfs_change file.
func (c *checker) checkStatfs() error {
	sc, err := c.f.Statfs()
	want := ondisk.StatfsChange{Total: c.res.Total, Free: c.res.Free, Dinodes: c.res.Inodes}
	if err == nil && sc == want {
		return nil
	}
	if err != nil {
		c.problem("The statfs file cannot be read: %v", err)
	} else {
		c.problem("The statfs file is wrong: it records %d blocks, %d free blocks and %d inodes; counted %d, %d and %d",
			int64(sc.Total), int64(sc.Free), int64(sc.Dinodes), want.Total, want.Free, want.Dinodes)
	}
	set := func(v ondisk.StatfsChange, path ...string) error {
		ip, err := c.f.System(path...)
		if damaged(err) {
			c.unrepairable("System file %s cannot be read: %v", path[len(path)-1], err)
			return nil
		}
		if err != nil {
			return err
		}
		b, err := c.block(ip.Num.Addr)
		if err != nil {
			return err
		}
		ip.Size, ip.Height = ondisk.StatfsChangeSize, 0
		if err := ip.Encode(b); err != nil {
			return err
		}
		if err := v.Encode(b[ondisk.DinodeSize:]); err != nil {
			return err
		}
		return c.put(ip.Num.Addr, b)
	}
	if err := set(want, "statfs"); err != nil {
		return err
	}
	for i := range c.journals {
		if err := set(ondisk.StatfsChange{}, "per_node", "statfs_change"+strconv.Itoa(i)); err != nil {
			return err
		}
	}
	return nil
}

// rebuildJournals recreates all missing journals and per-node files.
func (c *checker) rebuildJournals() error {
	for i := range c.journals {
		for _, p := range [][]string{{"jindex", "journal"}, {"per_node", "inum_range"}, {"per_node", "statfs_change"},
			{"per_node", "quota_change"}} {
			ip, err := c.f.System(p[0])
			if err != nil {
				continue // already reported
			}
			if _, err := ip.Lookup(p[1] + strconv.Itoa(i)); errors.Is(err, fs.ErrNotExist) {
				if !c.missing[i] {
					c.problem("System file %s%d is missing: recreating it", p[1], i)
				}
				c.missing[i] = true
			}
		}
	}
	if len(c.missing) == 0 {
		return nil
	}
	mb := c.journalMB
	for i := range c.journals {
		if ip, err := c.f.Journal(i); err == nil && !c.missing[i] {
			mb = int(ip.Size >> 20)
		}
	}
	if mb < ondisk.MinJournalMB || mb > ondisk.MaxJournalMB {
		mb = ondisk.MinJournalMB
	}
	for i := range c.journals {
		if !c.missing[i] {
			continue
		}
		used, dinodes, err := grow.Restore(c.dev, c.f, i, mb, 1, c.cfg.Now, false)
		if errors.Is(err, fs.ErrNoSpace) && mb > ondisk.MinJournalMB {
			used, dinodes, err = grow.Restore(c.dev, c.f, i, ondisk.MinJournalMB, 1, c.cfg.Now, false)
		}
		if errors.Is(err, fs.ErrNoSpace) {
			c.unrepairable("Not enough free space to recreate journal %d", i)
			continue
		}
		if err != nil {
			return fmt.Errorf("restore journal %d: %w", i, err)
		}
		c.f.Drop()
		c.res.Free -= used
		c.res.Inodes += dinodes
		delete(c.missing, i)
	}
	return nil
}

// writeInPlace writes the blocks of tx in place. It needs no journal, because writes to the
// in-memory overlay cannot be torn.
func (c *checker) writeInPlace(tx *fs.Tx) error {
	c.res.Free += uint64(tx.FreeDelta)
	c.res.Inodes += uint64(tx.DinodeDelta)
	for _, ch := range append(tx.Fresh(), tx.Changed()...) {
		if err := c.put(ch.Addr, ch.Data); err != nil {
			return err
		}
	}
	return nil
}
