// Package nasacl computes the owners and POSIX ACLs with which the kernel enforces the grants of a
// share on each of its files. It is pure. docs/formats/shares.md describes the ACLs.
package nasacl

import (
	"encoding/binary"
	"errors"
	"maps"
	"slices"
	"strconv"
	"strings"
)

// Rights is a set of Read, Write and Execute.
type Rights uint16

// The rights, and their usual combinations.
const (
	Execute Rights = 1 << iota
	Write
	Read

	ReadOnly = Read | Execute
	All      = Read | Write | Execute
)

// ACL is a POSIX ACL. A plain mode is an ACL without named entries whose Mask equals its Group.
type ACL struct {
	Owner, Group, Other Rights
	// Mask limits Group and the named entries.
	Mask Rights
	// Users and Groups are the named entries by ID. They are never nil.
	Users, Groups map[uint32]Rights
}

// FromMode returns the ACL of a file that has only a mode.
func FromMode(mode uint32) ACL {
	group := Rights(mode>>3) & All
	return ACL{Owner: Rights(mode>>6) & All, Group: group, Mask: group, Other: Rights(mode) & All,
		Users: map[uint32]Rights{}, Groups: map[uint32]Rights{}}
}

// Equal reports whether two ACLs are the same, or are both nil.
func (a *ACL) Equal(b *ACL) bool {
	if a == nil || b == nil {
		return a == b
	}
	return a.Owner == b.Owner && a.Group == b.Group && a.Other == b.Other && a.Mask == b.Mask &&
		maps.Equal(a.Users, b.Users) && maps.Equal(a.Groups, b.Groups)
}

func (a *ACL) clone() *ACL {
	if a == nil {
		return nil
	}
	b := *a
	b.Users, b.Groups = maps.Clone(a.Users), maps.Clone(a.Groups)
	return &b
}

func (a *ACL) hasNamedEntries() bool { return len(a.Users)+len(a.Groups) > 0 }

func (a *ACL) hasGroup(gid uint32) bool {
	_, ok := a.Groups[gid]
	return ok
}

// The layout of the attributes system.posix_acl_access and system.posix_acl_default.
const (
	version    = 2
	headerSize = 4
	entrySize  = 8
	noID       = 1<<32 - 1

	tagOwner       = 0x01
	tagUser        = 0x02
	tagOwningGroup = 0x04
	tagGroup       = 0x08
	tagMask        = 0x10
	tagOther       = 0x20
)

// Decode returns the ACL in the value of an extended attribute.
func Decode(value []byte) (ACL, error) {
	le, a, masked := binary.LittleEndian, FromMode(0), false
	if len(value)%entrySize != headerSize || le.Uint32(value) != version {
		return a, errors.New("the ACL has an unknown format")
	}
	for entry := range slices.Chunk(value[headerSize:], entrySize) {
		switch rights, id := Rights(le.Uint16(entry[2:])), le.Uint32(entry[4:]); le.Uint16(entry) {
		case tagOwner:
			a.Owner = rights
		case tagUser:
			a.Users[id] = rights
		case tagOwningGroup:
			a.Group = rights
		case tagGroup:
			a.Groups[id] = rights
		case tagMask:
			a.Mask, masked = rights, true
		case tagOther:
			a.Other = rights
		}
	}
	if !masked {
		a.Mask = a.Group
	}
	return a, nil
}

// Encode returns the value of the ACL's extended attribute.
func (a *ACL) Encode() []byte {
	le := binary.LittleEndian
	value := le.AppendUint32(nil, version)
	add := func(tag uint16, rights Rights, id uint32) {
		value = le.AppendUint32(le.AppendUint16(le.AppendUint16(value, tag), uint16(rights)), id)
	}
	addNamed := func(tag uint16, entries map[uint32]Rights) {
		for _, id := range slices.Sorted(maps.Keys(entries)) {
			add(tag, entries[id], id)
		}
	}
	add(tagOwner, a.Owner, noID)
	addNamed(tagUser, a.Users)
	add(tagOwningGroup, a.Group, noID)
	addNamed(tagGroup, a.Groups)
	if a.hasNamedEntries() || a.Mask != a.Group {
		add(tagMask, a.Mask, noID)
	}
	add(tagOther, a.Other, noID)
	return value
}

// ParseLegacy returns the access ACL in the text of nasconf.Catalog.ACL. It skips malformed entries.
func ParseLegacy(text string) ACL {
	a := FromMode(0)
	for entry := range strings.SplitSeq(text, ",") {
		fields := strings.Split(entry, ":")
		if len(fields) != 3 { // the entries of the default ACL have four fields
			continue
		}
		var rights Rights
		for _, letter := range fields[2] {
			rights |= map[rune]Rights{'r': Read, 'w': Write, 'x': Execute}[letter]
		}
		id, err := strconv.ParseUint(fields[1], 10, 32)
		switch named := err == nil; {
		case fields[0] == "o":
			a.Other = rights
		case fields[0] == "u" && named:
			a.Users[uint32(id)], a.Mask = rights, a.Mask|rights
		case fields[0] == "u":
			a.Owner = rights
		case named:
			a.Groups[uint32(id)], a.Mask = rights, a.Mask|rights
		default:
			a.Group, a.Mask = rights, a.Mask|rights
		}
	}
	return a
}

// ParseLegacyDefault returns the default ACL in the same text.
func ParseLegacyDefault(text string) ACL {
	var entries []string
	for entry := range strings.SplitSeq(text, ",") {
		if inherited, ok := strings.CutPrefix(entry, "d:"); ok {
			entries = append(entries, inherited)
		}
	}
	return ParseLegacy(strings.Join(entries, ","))
}

// File is the permissions of a file or a directory.
type File struct {
	UID, GID uint32
	IsDir    bool
	Access   ACL
	// Default is nil unless the file is a directory with a default ACL.
	Default *ACL
}

// Equal reports whether two files have the same owner and ACLs.
func (f File) Equal(g File) bool {
	return f.UID == g.UID && f.Access.Equal(&g.Access) && f.Default.Equal(g.Default)
}

func (f File) clone() File {
	f.Access, f.Default = *f.Access.clone(), f.Default.clone()
	return f
}

// eachACL calls change for the file's ACLs. A default ACL has no owning group yet, so it gets noID.
func (f *File) eachACL(change func(a *ACL, gid uint32)) {
	change(&f.Access, f.GID)
	if f.Default != nil {
		change(f.Default, noID)
	}
}
