package savemeta

import (
	"github.com/blockhouse-san/blockhouse/gfs/ondisk"
)

// clean removes user data from a metadata block. A block without a known type is zeroed. A block of
// a type that does not belong among an inode's blocks keeps only its header.
func (s *saver) clean(b []byte) {
	switch ondisk.TypeOf(b) {
	case ondisk.TypeDI:
		s.cleanInode(b)
	case ondisk.TypeLF:
		var lf ondisk.Leaf
		if lf.Decode(b) == nil {
			s.cleanEntries(b, uint(lf.Depth), s.system.has(lf.Inode))
		}
	case ondisk.TypeIN, ondisk.TypeJD:
		s.cleanPointers(b[ondisk.MetaHeaderSize:])
	case ondisk.TypeEA:
		s.cleanEA(b)
	case ondisk.TypeQC: // holds only user IDs and block counts
	case ondisk.TypeNone:
		clear(b)
	default:
		if !ondisk.TypeOf(b).Known() {
			clear(b)
			return
		}
		clear(b[ondisk.MetaHeaderSize:])
	}
}

func (s *saver) cleanInode(b []byte) {
	var di ondisk.Dinode
	if di.Decode(b) != nil {
		return
	}
	dir := di.Mode&ondisk.ModeMask == ondisk.ModeDir
	switch {
	case s.system.has(di.Num.Addr) && !dir:
	case dir && di.Flags&ondisk.DIExhash == 0:
		s.cleanEntries(b, 0, s.system.has(di.Num.Addr))
	case dir || di.Height > 0:
		s.cleanPointers(b[ondisk.DinodeSize:])
	default:
		clear(b[ondisk.DinodeSize:])
	}
}

// badPointer replaces every pointer that points beyond the device. If an inode's height is damaged,
// an apparent pointer may really be user data.
const badPointer = 0x7fffffffffffffff

func (s *saver) cleanPointers(b []byte) {
	for ; len(b) >= 8; b = b[8:] {
		if be.Uint64(b) >= s.f.Blocks() {
			be.PutUint64(b, badPointer)
		}
	}
}

// cleanEntries zeroes the remains of deleted entries and any other bytes outside valid entries.
// With NoNames, it also replaces each name with one that hashes to the same leaf. depth is the
// number of hash bits that select the leaf.
func (s *saver) cleanEntries(b []byte, depth uint, system bool) {
	end := ondisk.DirStart(b)
	// Valid records form a chain to the end of the block. Everything after a break is zeroed, so
	// the chain is still broken in the saved block.
	_ = ondisk.EachEntry(b, func(e *ondisk.Entry) bool {
		rec := b[e.Off : e.Off+int(e.RecLen)]
		end = e.Off + len(rec)
		if e.Sentinel() {
			clear(rec[ondisk.DirentSize:])
			return true
		}
		n := ondisk.DirentSize + len(e.Name)
		if name := string(e.Name); s.o.NoNames && !system && name != "." && name != ".." {
			fake := s.names.next(e.Hash, depth)
			n = ondisk.DirentSize + copy(rec[ondisk.DirentSize:], fake)
			be.PutUint32(rec[16:], ondisk.NameHash([]byte(fake)))
			be.PutUint16(rec[22:], uint16(len(fake)))
		}
		clear(rec[n:])
		return true
	})
	clear(b[end:])
}

func (s *saver) cleanEA(b []byte) {
	end := ondisk.MetaHeaderSize
	_ = ondisk.EachEA(b, func(e *ondisk.EA) bool { // errors are handled as in cleanEntries
		rec := b[e.Off : e.Off+int(e.RecLen)]
		end = e.Off + len(rec)
		if e.Unused() {
			clear(rec[ondisk.EAHeaderSize:])
			return true
		}
		n := ondisk.EAHeaderSize + len(e.Name)
		if s.o.NoNames && (e.Type == ondisk.EAUsr || e.Type == ondisk.EATrusted) {
			for i := range rec[ondisk.EAHeaderSize:n] {
				rec[ondisk.EAHeaderSize+i] = 'x'
			}
		}
		p := (n + 7) &^ 7
		if len(e.Ptrs) == 0 {
			clear(rec[n:])
			return true
		}
		clear(rec[n:p])
		s.cleanPointers(rec[p : p+8*len(e.Ptrs)])
		clear(rec[p+8*len(e.Ptrs):])
		return true
	})
	clear(b[end:])
}

// names generates unique eight-character names, which fit in the record of any other name. A
// generated name that does not hash to the current leaf is saved for another leaf.
type names struct {
	made   uint64
	unused map[uint64][]string // by depth and the first bits of the hash
}

const letters = "abcdefghijklmnopqrstuvwxyz234567"

func (n *names) invent() string {
	// Multiplying by an odd factor permutes the 40-bit numbers, so consecutive names differ in most
	// characters and their hashes are well distributed.
	x := n.made * 0x9e3779b97f4a7c15
	n.made++
	var b [8]byte
	for i := range b {
		b[i] = letters[x>>(5*i)&31]
	}
	return string(b[:])
}

// next returns a name whose hash has the same first depth bits as hash.
func (n *names) next(hash uint32, depth uint) string {
	depth = min(depth, ondisk.MaxDepth)
	if n.unused == nil {
		n.unused = map[uint64][]string{}
	}
	key := func(h uint32) uint64 { return uint64(depth)<<32 | uint64(h)>>(32-depth) }
	want := key(hash)
	if l := n.unused[want]; len(l) > 0 {
		n.unused[want] = l[:len(l)-1]
		return l[len(l)-1]
	}
	for {
		s := n.invent()
		k := key(ondisk.NameHash([]byte(s)))
		if k == want {
			return s
		}
		n.unused[k] = append(n.unused[k], s)
	}
}
