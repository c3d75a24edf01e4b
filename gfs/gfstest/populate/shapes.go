package populate

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"

	"github.com/blockhouse-san/blockhouse/gfs/fs"
	"github.com/blockhouse-san/blockhouse/gfs/journal"
	"github.com/blockhouse-san/blockhouse/gfs/ondisk"
)

// Shapes creates a directory "shapes" with the cases that Fill omits: files with real content,
// files with holes and tall trees, journaled data, maximum-length names, deeply nested directories,
// links, ACLs and large attributes. It also adds entries to the quota file. The same seed produces
// the same bytes.
func Shapes(dev journal.Device, seed uint64, now int64) error {
	return run(dev, now, func(p *populator, root *fs.Inode) error {
		top, err := p.dir(root, "shapes")
		if err != nil {
			return err
		}
		src := rand.NewChaCha8([32]byte(fmt.Appendf(nil, "%032d", seed)))
		m := &maker{populator: p, src: src, rng: rand.New(src), top: top}
		for _, make := range []func() error{m.solid, m.sparse, m.longNames, m.chain, m.links, m.attributes, m.quota} {
			if err := make(); err != nil {
				return err
			}
		}
		return top.Put()
	})
}

type maker struct {
	*populator
	src *rand.ChaCha8
	rng *rand.Rand
	top *fs.Inode
}

func (m *maker) bytes(n int) []byte {
	b := make([]byte, n)
	_, _ = m.src.Read(b) // never fails
	return b
}

// entry creates an inode and its directory entry. fill writes the inode's content.
func (m *maker) entry(dir *fs.Inode, name string, mode uint32, fill func(ip *fs.Inode) error) (*fs.Inode, error) {
	ip, err := m.inode(mode, ondisk.Inum{})
	if err != nil {
		return nil, err
	}
	if err := errors.Join(fill(ip), ip.Put()); err != nil {
		return nil, fmt.Errorf("create %s: %w", name, err)
	}
	return ip, dir.AddEntry(name, ip.Num, ondisk.DirentType(mode))
}

// text creates an entry that contains a few words.
func (m *maker) text(dir *fs.Inode, name string, mode uint32, links uint32) (*fs.Inode, error) {
	return m.entry(dir, name, mode, func(ip *fs.Inode) error {
		ip.Nlink = links
		_, err := ip.WriteAt([]byte("this is "+name), 0)
		return err
	})
}

// solid creates files without holes. Every second file has journaled data.
func (m *maker) solid() error {
	for i := range 4 {
		if _, err := m.entry(m.top, fmt.Sprint("solid", i), ondisk.ModeRegular|0o600, func(ip *fs.Inode) error {
			if i%2 == 1 {
				ip.Flags |= ondisk.DIJdata
			}
			_, err := ip.WriteAt(m.bytes(600_000+i*70_001), 0)
			return err
		}); err != nil {
			return err
		}
	}
	return nil
}

// sparse creates files of up to a terabyte that consist of a few scattered pieces.
func (m *maker) sparse() error {
	for i, size := range []int64{1 << 20, 60 << 20, 7 << 30, 1 << 40} {
		if _, err := m.entry(m.top, fmt.Sprint("sparse", i), ondisk.ModeRegular|0o640, func(ip *fs.Inode) error {
			for k := range 40 {
				at := m.rng.Int64N(size)
				if k >= 30 { // make some pieces adjacent
					at = size/2 + int64(k)*3000
				}
				if _, err := ip.WriteAt(m.bytes(3000), at); err != nil {
					return err
				}
			}
			return nil
		}); err != nil {
			return err
		}
	}
	return nil
}

func (m *maker) longNames() error {
	dir, err := m.dir(m.top, "long")
	if err != nil {
		return err
	}
	for i := range 150 {
		name := fmt.Sprintf("%03d", i)
		if _, err := m.text(dir, name+strings.Repeat("n", ondisk.MaxName-len(name)), ondisk.ModeRegular|0o644, 1); err != nil {
			return err
		}
	}
	return dir.Put()
}

func (m *maker) chain() error {
	up := m.top
	for i := range 40 {
		dir, err := m.dir(up, fmt.Sprint("down", i))
		if err != nil {
			return err
		}
		if _, err := m.text(dir, "here", ondisk.ModeRegular|0o644, 1); err != nil {
			return err
		}
		if err := up.Put(); err != nil {
			return err
		}
		up = dir
	}
	return up.Put()
}

// links creates files with three names in two directories, and symbolic links.
func (m *maker) links() error {
	other, err := m.dir(m.top, "other")
	if err != nil {
		return err
	}
	for i := range 25 {
		name := fmt.Sprint("thrice", i)
		ip, err := m.text(m.top, name, ondisk.ModeRegular|0o644, 3)
		if err != nil {
			return err
		}
		if err := errors.Join(m.top.AddEntry(name+"-again", ip.Num, ondisk.DTRegular),
			other.AddEntry(name, ip.Num, ondisk.DTRegular)); err != nil {
			return err
		}
		if _, err := m.text(other, name+"-sym", uint32(ondisk.DTSymlink)<<12|0o777, 1); err != nil {
			return err
		}
	}
	return other.Put()
}

// attributes creates files that have an ACL and an attribute value large enough to need its own
// blocks.
func (m *maker) attributes() error {
	for i := range 10 {
		if _, err := m.entry(m.top, fmt.Sprint("listed", i), ondisk.ModeRegular|0o660, func(ip *fs.Inode) error {
			if _, err := ip.WriteAt([]byte(fmt.Sprint("listed ", i)), 0); err != nil {
				return err
			}
			return WithACL(ip, m.bytes(2*m.s.Geometry().BlockSize-100))
		}); err != nil {
			return err
		}
	}
	return nil
}

// ACL is the POSIX ACL that WithACL sets. User 7 may write, and the group may not read.
var ACL = []byte("\x02\x00\x00\x00" +
	"\x01\x00\x06\x00\xff\xff\xff\xff" + "\x02\x00\x06\x00\x07\x00\x00\x00" + "\x04\x00\x00\x00\xff\xff\xff\xff" +
	"\x10\x00\x06\x00\xff\xff\xff\xff" + "\x20\x00\x00\x00\xff\xff\xff\xff")

// WithACL adds an ACL and the attribute user.large to an inode that has no attributes. The value of
// user.large may take up to two blocks and is stored outside the attribute block.
func WithACL(ip *fs.Inode, large []byte) error {
	a, err := ip.S.Alloc(false)
	if err != nil {
		return err
	}
	b, err := ip.S.NewBlock(a)
	if err != nil {
		return err
	}
	ondisk.PutMeta(b, ondisk.TypeEA)
	const name = "posix_acl_access"
	first := (ondisk.EAHeaderSize + len(name) + len(ACL) + 7) &^ 7
	at := ondisk.MetaHeaderSize
	h := ondisk.EAHeader{RecLen: uint32(first), DataLen: uint32(len(ACL)), NameLen: uint8(len(name)), Type: ondisk.EASys}
	if err := h.Encode(b[at:]); err != nil {
		return err
	}
	copy(b[at+ondisk.EAHeaderSize:], name+string(ACL))

	at += first
	per := len(b) - ondisk.MetaHeaderSize
	h = ondisk.EAHeader{
		RecLen: uint32(len(b) - at), DataLen: uint32(len(large)), NameLen: 5, Type: ondisk.EAUsr,
		Flags: ondisk.EAFlagLast, NumPtrs: uint8((len(large) + per - 1) / per),
	}
	if err := h.Encode(b[at:]); err != nil {
		return err
	}
	copy(b[at+ondisk.EAHeaderSize:], "large")
	ip.Eattr, ip.Blocks = a, ip.Blocks+1
	for at += ondisk.EAHeaderSize + 8; len(large) > 0; at += 8 {
		if a, err = ip.S.Alloc(false); err != nil {
			return err
		}
		d, err := ip.S.NewBlock(a)
		if err != nil {
			return err
		}
		ondisk.PutMeta(d, ondisk.TypeED)
		large = large[copy(d[ondisk.MetaHeaderSize:], large):]
		be.PutUint64(b[at:], a)
		ip.Blocks++
	}
	return nil
}

// quota sets a limit for each of 300 users.
func (m *maker) quota() error {
	sys, err := m.s.System("quota")
	if err != nil {
		return err
	}
	ip, err := fs.ReadInode(m.s, sys.Num.Addr)
	if err != nil {
		return err
	}
	b := make([]byte, ondisk.QuotaSize)
	for id := range 300 {
		q := ondisk.Quota{Limit: uint64(1000 + id), Warn: 900, Value: uint64(id)}
		if err := q.Encode(b); err != nil {
			return err
		}
		// User and group entries alternate.
		if _, err := ip.WriteAt(b, int64(2*id*ondisk.QuotaSize)); err != nil {
			return err
		}
	}
	return ip.Put()
}

// Many creates a directory "many" that contains n empty files.
func Many(dev journal.Device, n int, now int64) error {
	return run(dev, now, func(p *populator, root *fs.Inode) error {
		dir, err := p.dir(root, "many")
		if err != nil {
			return err
		}
		for i := range n {
			ip, err := p.inode(ondisk.ModeRegular|0o644, ondisk.Inum{})
			if err != nil {
				return err
			}
			if err := dir.AddEntry(fmt.Sprintf("one-of-many-%07d", i), ip.Num, ondisk.DTRegular); err != nil {
				return err
			}
		}
		return errors.Join(dir.Put(), root.Put())
	})
}

// Late creates a directory "late" with n files that exists only in journal j. It simulates a node
// that fails before writing any of the transaction in place.
func Late(dev journal.Device, j, n int, now int64) error {
	f, err := fs.Open(dev)
	if err != nil {
		return err
	}
	tx, err := f.Begin()
	if err != nil {
		return err
	}
	formal, err := tx.NextInum(uint64(n) + 1)
	if err != nil {
		return err
	}
	inode := func(mode uint32, parent ondisk.Inum) (*fs.Inode, error) {
		a, err := tx.Alloc(true)
		if err != nil {
			return nil, err
		}
		formal++
		return fs.NewInode(tx, ondisk.Inum{Formal: formal - 1, Addr: a}, mode, 0, parent, now)
	}
	root, err := fs.ReadInode(tx, f.Super.Root.Addr)
	if err != nil {
		return err
	}
	dir, err := inode(ondisk.ModeDir|0o755, root.Num)
	if err != nil {
		return err
	}
	root.Nlink++
	if err := root.AddEntry("late", dir.Num, ondisk.DTDir); err != nil {
		return err
	}
	for i := range n {
		ip, err := inode(ondisk.ModeRegular|0o644, ondisk.Inum{})
		if err != nil {
			return err
		}
		if _, err := ip.WriteAt([]byte(fmt.Sprint("late ", i)), 0); err != nil {
			return err
		}
		if err := errors.Join(ip.Put(), dir.AddEntry(fmt.Sprint("late", i), ip.Num, ondisk.DTRegular)); err != nil {
			return err
		}
	}
	if err := tx.AddStatfs(); err != nil {
		return err
	}
	return journal.Commit(&dying{Device: dev}, tx, j)
}

// dying discards all writes after the second flush, which is the flush that commits the
// transaction.
type dying struct {
	journal.Device
	flushes int
}

func (d *dying) Flush() error {
	d.flushes++
	return d.Device.Flush()
}

func (d *dying) WriteAt(p []byte, off int64) (int, error) {
	if d.flushes >= 2 {
		return len(p), nil
	}
	return d.Device.WriteAt(p, off)
}
