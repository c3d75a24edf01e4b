// Package edit displays and modifies individual structures of a GFS2 filesystem, such as the
// superblock, a dinode, a resource group header or the content of any block. It is for inspecting
// damage and for injecting damage in tests. To repair a filesystem, use gfs/fsck.
//
// Views have the names that gfs2_edit -p accepts. cli/gfs prints them.
package edit

import (
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/blockhouse-san/blockhouse/gfs/fs"
	"github.com/blockhouse-san/blockhouse/gfs/journal"
	"github.com/blockhouse-san/blockhouse/gfs/ondisk"
	"github.com/blockhouse-san/blockhouse/gfs/tool"
)

// ErrView means that a view name is unknown.
var ErrView = errors.New("no such view")

// Views lists the names that Show accepts, for help texts.
const Views = "sb, size, master, root, jindex, journals, journalN, per_node, inum, statfs, rindex, rgs, rgN, quota, " +
	"a block number (16 or 0x10), /PATH of a file"

// Dump is the content of one view. Fields that do not apply to the view are empty.
type Dump struct {
	View       string         `json:"view"`
	Block      uint64         `json:"block,omitempty"`
	Device     uint64         `json:"device_blocks"`  // device size in blocks
	Type       string         `json:"type,omitempty"` // of the block: sb, rg, di, ...; "data" without a header
	Fields     Fields         `json:"fields,omitempty"`
	Records    []Record       `json:"records,omitempty"` // content of system files, headers of resource groups
	Entries    []Entry        `json:"entries,omitempty"` // of a directory
	Pointers   []Pointer      `json:"pointers,omitempty"`
	Attributes []Attribute    `json:"attributes,omitempty"`
	Journals   []JournalState `json:"journals,omitempty"`
	Log        []LogRecord    `json:"log,omitempty"`

	Meta ondisk.MetaType `json:"-"`
	// Height is the height of the tree that Pointers belong to.
	Height int `json:"-"`
}

// Record is an entry of a system file, or one resource group's header.
type Record struct {
	Name   string `json:"name"`            // "rg", "quota", "statfs", "inum"
	Index  int    `json:"index"`           // 0..
	Block  uint64 `json:"block,omitempty"` // location, for headers
	Fields Fields `json:"fields"`
}

// Entry is a directory entry.
type Entry struct {
	Name   string `json:"name"`
	Formal uint64 `json:"no_formal_ino"`
	Addr   uint64 `json:"no_addr"`
	Type   uint16 `json:"type"` // DT_...
	Hash   uint32 `json:"hash"`
	Rahead uint16 `json:"rahead"`
	Leaf   uint64 `json:"leaf,omitempty"` // leaf block, if not in the dinode
}

// Pointer is a block pointer in a dinode, an indirect block or a hash table.
type Pointer struct {
	Level  int    `json:"level"` // 0 = in the dinode
	Index  int    `json:"index"` // in its block
	Block  uint64 `json:"block"`
	Offset uint64 `json:"offset"` // file offset that it maps, in bytes
}

// Attribute is an extended attribute; its value is never shown.
type Attribute struct {
	Name   string `json:"name"`
	Fields Fields `json:"fields"`
}

// JournalState is an entry in the list of journals.
type JournalState struct {
	Name  string `json:"name"`
	Block uint64 `json:"block"`
	Size  uint64 `json:"size"`  // bytes
	State string `json:"state"` // clean, dirty, damaged
}

// LogRecord is a header or a descriptor in a journal.
type LogRecord struct {
	Block    uint64   `json:"block"`
	Position uint32   `json:"position"` // block of the journal
	Fields   Fields   `json:"fields"`
	Blocks   []uint64 `json:"blocks,omitempty"` // logged or revoked
	Types    []string `json:"types,omitempty"`  // types of the logged blocks
}

// system maps view names to the paths of inodes below the master directory.
var system = map[string][]string{
	"master": {}, "jindex": {"jindex"}, "per_node": {"per_node"}, "inum": {"inum"},
	"statfs": {"statfs"}, "rindex": {"rindex"}, "rgindex": {"rindex"}, "quota": {"quota"},
}

func number(s string) (uint64, bool) {
	n, err := strconv.ParseUint(s, 0, 64)
	return n, err == nil && s[0] >= '0' && s[0] <= '9'
}

// suffix reads the number in names like journal3 and "rg 3".
func suffix(view, prefix string) (int, bool) {
	s, ok := strings.CutPrefix(view, prefix)
	n, err := strconv.Atoi(strings.TrimSpace(s))
	return n, ok && err == nil && n >= 0
}

// Find returns the block that a view name refers to. For journalN, that is the journal's dinode.
func Find(f *fs.FS, view string) (uint64, error) {
	var ip *fs.Inode
	var err error
	path, isSystem := system[view]
	switch {
	case view == "sb" || view == "superblock":
		return f.Geometry().SBBlock(), nil
	case view == "master": // works even if the directory is damaged
		return f.Super.Master.Addr, nil
	case view == "root":
		return f.Super.Root.Addr, nil
	case isSystem:
		ip, err = f.System(path...)
	case strings.HasPrefix(view, "/"):
		ip, err = f.Lookup(strings.FieldsFunc(view, func(r rune) bool { return r == '/' })...)
	default:
		if n, ok := number(view); ok {
			return n, nil
		}
		if n, ok := suffix(view, "journal"); ok {
			ip, err = f.Journal(n)
			break
		}
		if n, ok := suffix(view, "rg"); ok {
			rgs, err := f.RGs()
			if err == nil && n >= len(rgs) {
				err = fmt.Errorf("%w: rg %d; the filesystem has %d resource groups, numbered 0 to %d", ErrView, n,
					len(rgs), len(rgs)-1)
			}
			if err != nil {
				return 0, err
			}
			return rgs[n].Addr, nil
		}
		return 0, fmt.Errorf("%w: %q; valid views are %s", ErrView, view, Views)
	}
	if err != nil {
		return 0, fmt.Errorf("find %s: %w", view, err)
	}
	return ip.Num.Addr, nil
}

// Show returns the content of a view. If it encounters damage, it returns the error together with
// what it has read so far.
func Show(f *fs.FS, view string) (Dump, error) {
	d := Dump{View: view, Device: f.Blocks()}
	var err error
	n, isLog := suffix(view, "journal")
	switch {
	case isLog:
		err = d.log(f, n)
	case view == "size":
	case view == "journals":
		err = d.journals(f)
	case view == "rgs":
		err = d.rgs(f)
	default:
		if d.Block, err = Find(f, view); err != nil {
			return d, err
		}
		var b []byte
		if b, err = f.Block(d.Block); err != nil {
			return d, err
		}
		err = d.block(f, append([]byte(nil), b...)) // copy, because d.block reads other blocks
	}
	return d, err
}

func (d *Dump) block(f *fs.FS, b []byte) error {
	d.Meta = ondisk.TypeOf(b)
	if !d.Meta.Known() {
		d.Type = "data"
		return nil
	}
	d.Type = d.Meta.Short()
	d.Fields = fieldsOf(ondisk.Fields(d.Meta), b)
	switch d.Meta {
	case ondisk.TypeSB:
		d.Entries = []Entry{
			{Name: "root", Formal: f.Super.Root.Formal, Addr: f.Super.Root.Addr, Type: ondisk.DTDir},
			{Name: "master", Formal: f.Super.Master.Formal, Addr: f.Super.Master.Addr, Type: ondisk.DTDir},
		}
	case ondisk.TypeDI:
		return d.inode(f, b)
	case ondisk.TypeLF:
		return d.entries(b, d.Block)
	case ondisk.TypeIN:
		for i, off := 0, ondisk.MetaHeaderSize; off+8 <= len(b); i, off = i+1, off+8 {
			if p := be.Uint64(b[off:]); p != 0 {
				d.Pointers = append(d.Pointers, Pointer{Index: i, Block: p, Offset: uint64(i) << f.Geometry().Shift})
			}
		}
		d.Height = 1
	case ondisk.TypeEA:
		return ondisk.EachEA(b, func(e *ondisk.EA) bool {
			name := ondisk.EAPrefix(e.Type) + string(e.Name)
			d.Attributes = append(d.Attributes, Attribute{name, fieldsOf(ondisk.EAFields(), b[e.Off:])})
			return true
		})
	}
	return nil
}

func (d *Dump) entries(b []byte, leaf uint64) error {
	return ondisk.EachEntry(b, func(e *ondisk.Entry) bool {
		if !e.Sentinel() {
			d.Entries = append(d.Entries, Entry{string(e.Name), e.Inum.Formal, e.Inum.Addr, e.Type, e.Hash, e.Rahead, leaf})
		}
		return true
	})
}

func (d *Dump) inode(f *fs.FS, b []byte) error {
	ip, err := fs.ReadInode(f, d.Block)
	if err != nil {
		return err
	}
	d.Height = int(ip.Height)
	switch {
	case ip.Exhash():
		if err := ip.EachLeaf(func(a uint64, b []byte, _ *ondisk.Leaf) error { return d.entries(b, a) }); err != nil {
			return err
		}
	case ip.IsDir():
		if err := d.entries(b, 0); err != nil {
			return err
		}
	default:
		if err := d.content(f, ip); err != nil {
			return err
		}
	}
	return d.tree(f, ip)
}

// content adds the records of a system file to d.
func (d *Dump) content(f *fs.FS, ip *fs.Inode) error {
	which := ""
	for name, path := range system {
		if len(path) == 0 || name == "rgindex" {
			continue
		}
		if s, err := f.System(path...); err == nil && s.Num.Addr == ip.Num.Addr {
			which = name
		}
	}
	var fields []ondisk.FieldInfo
	size := 0
	switch which {
	case "inum":
		fields, size = []ondisk.FieldInfo{{Name: "next_inum", Size: 8}}, 8
	case "statfs":
		fields, size = ondisk.StatfsFields(), ondisk.StatfsChangeSize
	case "rindex":
		fields, size = ondisk.RindexFields(), ondisk.RindexSize
	case "quota":
		qs, err := tool.Quotas(f)
		for _, q := range qs {
			b := make([]byte, ondisk.QuotaSize)
			if err := q.Encode(b); err != nil {
				return err
			}
			i := int(q.ID) * 2
			if q.Group {
				i++
			}
			d.Records = append(d.Records, Record{Name: which, Index: i, Fields: fieldsOf(ondisk.QuotaFields(), b)})
		}
		return err
	default:
		return nil
	}
	b, err := ip.ReadAll(1 << 32)
	if err != nil {
		return fmt.Errorf("read %s: %w", which, err)
	}
	for i := 0; (i+1)*size <= len(b); i++ {
		d.Records = append(d.Records, Record{Name: which, Index: i, Fields: fieldsOf(fields, b[i*size:])})
	}
	return nil
}

// tree lists the pointers of an inode depth-first, so the pointers in an indirect block follow the
// pointer to that block.
func (d *Dump) tree(f *fs.FS, ip *fs.Inode) error {
	if ip.Stuffed() {
		return nil
	}
	g := f.Geometry()
	var visit func(at uint64, lvl int, base uint64) error
	visit = func(at uint64, lvl int, base uint64) error {
		b, err := f.Block(at)
		if err != nil {
			return err
		}
		off := ondisk.DinodeSize
		if lvl > 0 {
			off = ondisk.MetaHeaderSize
			if ondisk.CheckMeta(b, ondisk.TypeIN) != nil {
				return nil // show only the pointer; fsck reports the damage
			}
		}
		span := ip.Unit()
		for i := lvl + 1; i < int(ip.Height); i++ {
			span *= uint64(g.InPtrs)
		}
		for i := 0; off+8 <= len(b); i, off = i+1, off+8 {
			p := be.Uint64(b[off:])
			if p == 0 {
				continue
			}
			at := base + uint64(i)*span
			d.Pointers = append(d.Pointers, Pointer{lvl, i, p, at})
			if lvl+1 < int(ip.Height) && p < f.Blocks() {
				if err := visit(p, lvl+1, at); err != nil {
					return err
				}
			}
		}
		return nil
	}
	return visit(ip.Num.Addr, 0, 0)
}

func (d *Dump) journals(f *fs.FS) error {
	n, err := f.Journals()
	if err != nil {
		return err
	}
	for i := range n {
		ip, err := f.Journal(i)
		if err != nil {
			return err
		}
		s := JournalState{Name: "journal" + strconv.Itoa(i), Block: ip.Num.Addr, Size: ip.Size, State: "damaged"}
		if j, err := journal.Open(f, i); err == nil {
			if h, err := j.Head(); err == nil && h.Clean() {
				s.State = "clean"
			} else if err == nil {
				s.State = "dirty"
			}
		}
		d.Journals = append(d.Journals, s)
	}
	return nil
}

func (d *Dump) rgs(f *fs.FS) error {
	rgs, err := f.RGs()
	if err != nil {
		return err
	}
	for i := range rgs {
		b, err := f.Block(rgs[i].Addr)
		if err != nil {
			return err
		}
		d.Records = append(d.Records, Record{"rg", i, rgs[i].Addr, fieldsOf(ondisk.Fields(ondisk.TypeRG), b)})
	}
	return nil
}

// log lists the headers and descriptors of a journal from oldest to newest.
func (d *Dump) log(f *fs.FS, n int) error {
	j, err := journal.Open(f, n)
	if err != nil {
		return err
	}
	start := uint32(0)
	if h, err := j.Head(); err == nil {
		start = (h.Blkno + 1) % j.Blocks()
	}
	g := f.Geometry()
	for i := uint32(0); i < j.Blocks(); i++ {
		pos := uint32((uint64(start) + uint64(i)) % uint64(j.Blocks()))
		b, err := f.Block(j.Addr(pos))
		if err != nil {
			return err
		}
		r := LogRecord{Block: j.Addr(pos), Position: pos}
		switch ondisk.TypeOf(b) {
		case ondisk.TypeLH:
			r.Fields = fieldsOf(ondisk.Fields(ondisk.TypeLH), b)
		case ondisk.TypeLD:
			r.Fields = fieldsOf(ondisk.Fields(ondisk.TypeLD), b)
			if err := r.list(f, j, g, b); err != nil {
				return err
			}
		default:
			continue
		}
		d.Log = append(d.Log, r)
	}
	return nil
}

// list reads the block list of a descriptor. A descriptor from an earlier pass through the circular
// log may be partly overwritten, so an invalid list is treated as empty.
func (r *LogRecord) list(f *fs.FS, j *journal.Journal, g ondisk.Geometry, b []byte) error {
	var ld ondisk.LogDescriptor
	if err := ld.Decode(b); err != nil {
		return err
	}
	at := func(k uint32) ([]byte, error) {
		return f.Block(j.Addr(uint32((uint64(r.Position) + uint64(k)) % uint64(j.Blocks()))))
	}
	if ld.LDType == ondisk.LDRevoke {
		for k := uint32(0); k < ld.Length && k < j.Blocks() && len(r.Blocks) < int(ld.Data1); k++ {
			b, err := at(k)
			if err != nil {
				return err
			}
			if k > 0 && ondisk.TypeOf(b) != ondisk.TypeLB {
				return nil
			}
			r.Blocks = g.Revokes(r.Blocks, b, int(k), int(ld.Data1))
		}
		return nil
	}
	es, err := g.LogEntries(b)
	if err != nil {
		return nil //nolint:nilerr // see above
	}
	for k, e := range es {
		b, err := at(uint32(k) + 1)
		if err != nil {
			return err
		}
		t := ""
		if m := ondisk.TypeOf(b); ld.LDType == ondisk.LDMetadata && m.Known() {
			t = m.Short()
		}
		r.Blocks, r.Types = append(r.Blocks, e.Block), append(r.Types, t)
	}
	return nil
}
