package fsck

import (
	"bytes"
	"hash/crc32"

	"github.com/blockhouse-san/blockhouse/gfs/fs"
	"github.com/blockhouse-san/blockhouse/gfs/ondisk"
)

// entryOf converts an on-disk record to an fs.Entry, which has no position in a block.
func entryOf(e *ondisk.Entry) fs.Entry {
	return fs.Entry{Name: string(e.Name), Inum: e.Inum, Type: e.Type}
}

// records returns the entries that can be salvaged from a damaged directory block, including those
// after a break in the record chain. It uses the hash in a record to correct a name that has one
// wrong byte or a wrong length. want is the expected number of entries.
func records(b []byte, want int) (list []fs.Entry) {
	for off := ondisk.DirStart(b); off+ondisk.DirentSize <= len(b); {
		e, ok := record(b, off)
		var next int
		if ok {
			next = nextRecord(b, off, &e)
		} else {
			next = resync(b, off, int(e.RecLen))
			e.Name = nameIn(b[off+ondisk.DirentSize:next], e.Hash)
		}
		if !e.Sentinel() && len(e.Name) > 0 {
			if n := nameIn(b[off+ondisk.DirentSize:next], e.Hash); n != nil {
				e.Name = n
			}
			e.Name = nameForHash(e.Name, e.Hash)
			if validName(e.Name) {
				list = append(list, entryOf(&e))
			}
		}
		off = next
	}
	if more := hiddenEntries(b); len(more) > 0 && len(list)+len(more) == want {
		for i := range more {
			list = append(list, entryOf(&more[i]))
		}
	}
	return list
}

// nextRecord returns the offset of the record that follows the valid record e. It trusts e's
// length, unless there is no valid record at that offset and one begins earlier. The remains of
// deleted entries do not count, and are recognized because their chain ends exactly where e ends.
func nextRecord(b []byte, off int, e *ondisk.Entry) int {
	next := off + int(e.RecLen)
	if next == len(b) {
		return next
	}
	if _, ok := record(b, next); ok {
		return next
	}
	for at := off + ondisk.DirentLen(int(e.NameLen)); at < next; at += 8 {
		if !named(b, at) {
			continue
		}
		to := at
		for to < next {
			r, ok := record(b, to)
			if !ok {
				return at
			}
			to += int(r.RecLen)
		}
		if to > next {
			return at
		}
		break
	}
	return next
}

// named reports whether a record whose name matches its hash begins at offset at.
func named(b []byte, at int) bool {
	e, ok := record(b, at)
	return ok && !e.Sentinel() && ondisk.NameHash(e.Name) == e.Hash
}

// hiddenEntries returns apparent entries in the unused space at the end of other records. They are
// either deleted entries or live entries that are covered by a record whose length is too large.
// The caller distinguishes the two cases by the block's entry count.
func hiddenEntries(b []byte) (list []ondisk.Entry) {
	for off := ondisk.DirStart(b); off+ondisk.DirentSize <= len(b); {
		e, ok := record(b, off)
		if !ok {
			return nil
		}
		next := off + int(e.RecLen)
		at := off + ondisk.DirentLen(0)
		if !e.Sentinel() {
			at = off + ondisk.DirentLen(int(e.NameLen))
		}
		for at+ondisk.DirentSize < next {
			if !named(b, at) {
				at += 8
				continue
			}
			x, _ := record(b, at)
			list = append(list, x)
			at += ondisk.DirentLen(int(x.NameLen))
		}
		off = next
	}
	return list
}

// record decodes the record at offset off. ok reports whether its lengths are valid.
func record(b []byte, off int) (e ondisk.Entry, ok bool) {
	if off+ondisk.DirentSize > len(b) {
		return e, false
	}
	if err := e.Decode(b[off:]); err != nil {
		return e, false
	}
	e.Off = off
	rec, n := int(e.RecLen), int(e.NameLen)
	if rec < ondisk.DirentLen(0) || rec%8 != 0 || rec > len(b)-off {
		return e, false
	}
	if e.Sentinel() {
		return e, true
	}
	if n == 0 || n > ondisk.MaxName || ondisk.DirentLen(n) > rec {
		return e, false
	}
	e.Name = b[off+ondisk.DirentSize:][:n]
	return e, true
}

// resync returns the offset of the record that follows a damaged record of length rec. It trusts
// rec if a valid record begins there, and otherwise searches for the first name that matches its
// hash.
func resync(b []byte, off, rec int) int {
	if at := off + rec; rec >= ondisk.DirentLen(1) && rec%8 == 0 && at <= len(b) {
		if at == len(b) {
			return at
		}
		if len(b)-at >= ondisk.DirentSize {
			if _, ok := record(b, at); ok {
				return at
			}
		}
	}
	for at := off + 8; at+ondisk.DirentSize < len(b); at += 8 {
		if named(b, at) {
			return at
		}
	}
	return len(b)
}

// nameIn returns the prefix of b that has the given hash, or nil if there is none.
func nameIn(b []byte, hash uint32) []byte {
	sum := uint32(0)
	for n := range min(len(b), ondisk.MaxName) {
		if sum = crc32.Update(sum, crc32.IEEETable, b[n:n+1]); sum == hash {
			return b[:n+1]
		}
	}
	return nil
}

// nameForHash returns the name that has the given hash and differs from name in at most one byte.
// If there is none, the hash must be the damaged part, and name is returned unchanged.
func nameForHash(name []byte, hash uint32) []byte {
	diff := ondisk.NameHash(name) ^ hash
	if diff == 0 {
		return name
	}
	// A CRC is linear. XORing one byte with d changes the CRC by the CRC of d followed by as many
	// zeros as there are bytes after it.
	var by [256]uint32
	copy(by[:], crc32.IEEETable[:])
	for i := len(name) - 1; i >= 0; i-- {
		for d := 1; d < 256; d++ {
			if by[d] == diff {
				fixed := bytes.Clone(name)
				fixed[i] ^= byte(d)
				return fixed
			}
			by[d] = crc32.IEEETable[byte(by[d])] ^ by[d]>>8
		}
	}
	return name
}

// validName reports whether name is a valid filename: not empty, and without NUL or slash.
func validName(name []byte) bool {
	return len(name) > 0 && bytes.IndexByte(name, 0) < 0 && bytes.IndexByte(name, '/') < 0
}

// differsInOneByte reports whether a and b differ in at most one byte, which suggests that one is a
// damaged version of the other.
func differsInOneByte(a, b uint64) bool {
	for d := a ^ b; d != 0; d >>= 8 {
		if d&0xff != 0 {
			return d>>8 == 0
		}
	}
	return true
}
