package edit

import (
	"bytes"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/gfs/fs"
	"github.com/blockhouse-san/blockhouse/gfs/journal"
	"github.com/blockhouse-san/blockhouse/gfs/ondisk"
)

var be = binary.BigEndian

// Field is a field of a structure with its value: uint64, int64 or string.
type Field struct {
	Name  string // unique within its structure, such as sb_root_dir.no_addr
	Value any
	Info  ondisk.FieldInfo
}

// Fields lists the fields of a structure in on-disk order. It is encoded as a JSON object.
type Fields []Field

// MarshalJSON implements json.Marshaler.
func (l Fields) MarshalJSON() ([]byte, error) {
	var b bytes.Buffer
	b.WriteByte('{')
	for i, f := range l {
		if i > 0 {
			b.WriteByte(',')
		}
		v, err := json.Marshal(f.Value)
		if err != nil {
			return nil, err
		}
		fmt.Fprintf(&b, "%q:%s", f.Name, v)
	}
	b.WriteByte('}')
	return b.Bytes(), nil
}

// Get returns the value of a field, or nil if there is no such field.
func (l Fields) Get(name string) any {
	for _, f := range l {
		if f.Name == name {
			return f.Value
		}
	}
	return nil
}

// Uint returns the value of an unsigned field, or 0 if there is no such field.
func (l Fields) Uint(name string) uint64 {
	n, _ := l.Get(name).(uint64)
	return n
}

// parents maps superblock offsets to the name of the enclosing structure, for the fields whose
// names would otherwise be ambiguous.
var parents = map[int]string{48: "sb_master_dir.", 56: "sb_master_dir.", 80: "sb_root_dir.", 88: "sb_root_dir."}

func fieldsOf(infos []ondisk.FieldInfo, b []byte) Fields {
	twice := map[string]int{}
	for _, i := range infos {
		twice[i.Name]++
	}
	out := make(Fields, 0, len(infos))
	for _, i := range infos {
		f := Field{Name: i.Name, Value: value(i, b), Info: i}
		if twice[i.Name] > 1 {
			f.Name = parents[i.Off] + i.Name
		}
		out = append(out, f)
	}
	return out
}

func value(i ondisk.FieldInfo, b []byte) any {
	switch i.Kind {
	case ondisk.KindSigned:
		return int64(i.Uint(b))
	case ondisk.KindString:
		return ondisk.CString(b[i.Off : i.Off+i.Size])
	case ondisk.KindUUID:
		return ondisk.FormatUUID([16]byte(b[i.Off : i.Off+16]))
	case ondisk.KindBytes:
		return hex.EncodeToString(b[i.Off : i.Off+i.Size])
	}
	return i.Uint(b)
}

// Errors returned by Change.
var (
	ErrField = errors.New("no such field")
	ErrValue = errors.New("invalid value")
)

// put parses text and stores it in the field. The error describes the values that the field
// accepts.
func put(i ondisk.FieldInfo, b []byte, text string) error {
	bad := func(want string) error { return fmt.Errorf("%w %q for %s: must be %s", ErrValue, text, i.Name, want) }
	switch i.Kind {
	case ondisk.KindString:
		if len(text) >= i.Size || strings.ContainsRune(text, 0) {
			return bad(fmt.Sprintf("text of at most %d bytes", i.Size-1))
		}
		clear(b[i.Off : i.Off+i.Size])
		copy(b[i.Off:], text)
		return nil
	case ondisk.KindUUID:
		u, err := uuid.Parse(text)
		if err != nil || len(text) != 36 {
			return bad("a UUID such as 1b4e28ba-2fa1-11d2-883f-b9a761bde3fb")
		}
		copy(b[i.Off:], u[:])
		return nil
	case ondisk.KindBytes:
		x, err := hex.DecodeString(text)
		if err != nil || len(x) != i.Size {
			return bad(fmt.Sprintf("%d bytes in hexadecimal", i.Size))
		}
		copy(b[i.Off:], x)
		return nil
	}
	n, err := strconv.ParseUint(text, 0, 8*i.Size)
	if err != nil && i.Kind == ondisk.KindSigned {
		var s int64
		s, err = strconv.ParseInt(text, 0, 8*i.Size)
		n = uint64(s) << (64 - 8*i.Size) >> (64 - 8*i.Size)
	}
	if err != nil {
		sign := ""
		if i.Kind == ondisk.KindSigned {
			sign = "signed "
		}
		return bad(fmt.Sprintf("a %snumber of up to %d bits, such as 100, 0x64 or 0144", sign, 8*i.Size))
	}
	return i.PutUint(b, n)
}

// Set is a field to change, with its new value as text.
type Set struct{ Field, Value string }

// Changed is a field that was changed.
type Changed struct {
	Block uint64 `json:"block"`
	Field string `json:"field"`
	Old   any    `json:"old"`
	New   any    `json:"new"`
	// Checksum is true for a field that was recomputed because other fields changed.
	Checksum bool `json:"checksum,omitempty"`
}

// extra returns the editable fields that are stuffed after the dinode at addr, if it is the statfs
// or inum system file.
func extra(f *fs.FS, addr uint64) []ondisk.FieldInfo {
	shift := func(l []ondisk.FieldInfo) []ondisk.FieldInfo {
		for i := range l {
			l[i].Off += ondisk.DinodeSize
		}
		return l
	}
	if ip, err := f.System("statfs"); err == nil && ip.Num.Addr == addr && ip.Stuffed() {
		return shift(ondisk.StatfsFields())
	}
	if ip, err := f.System("inum"); err == nil && ip.Num.Addr == addr && ip.Stuffed() {
		return shift([]ondisk.FieldInfo{{Name: "next_inum", Size: 8}})
	}
	return nil
}

// Change sets fields of the structure in block addr and makes the change durable. It changes either
// all of the fields or none. It recomputes the structure's checksums unless the caller sets them,
// in which case they are assumed to be wrong on purpose. The caller must ensure that no node has
// the filesystem mounted.
func Change(dev journal.Device, f *fs.FS, addr uint64, sets []Set) ([]Changed, error) {
	b, err := f.Block(addr)
	if err != nil {
		return nil, err
	}
	b = append([]byte(nil), b...)
	var more []ondisk.FieldInfo
	if ondisk.TypeOf(b) == ondisk.TypeDI {
		more = extra(f, addr)
	}
	out, err := change(b, addr, more, sets)
	if err != nil {
		return nil, err
	}
	f.Drop()
	return out, write(dev, b, int64(addr<<f.Geometry().Shift))
}

func write(dev journal.Device, b []byte, off int64) error {
	if _, err := dev.WriteAt(b, off); err != nil {
		return fmt.Errorf("write %d bytes at %d: %w", len(b), off, err)
	}
	if err := dev.Flush(); err != nil {
		return fmt.Errorf("flush %d bytes at %d: %w", len(b), off, err)
	}
	return nil
}

// Super returns a dump of a superblock that fs.Open rejects because of its content.
func Super(dev fs.Reader) (Dump, error) {
	d := Dump{View: "sb", Meta: ondisk.TypeSB, Type: ondisk.TypeSB.Short()}
	b := make([]byte, ondisk.BasicBlock)
	if _, err := dev.ReadAt(b, ondisk.SBOffset); err != nil {
		return d, fmt.Errorf("read superblock: %w", err)
	}
	d.Fields = fieldsOf(ondisk.Fields(ondisk.TypeSB), b)
	return d, nil
}

// ChangeSuper is like Change for a superblock that fs.Open rejects. Even the magic number and the
// type may be wrong.
func ChangeSuper(dev journal.Device, sets []Set) ([]Changed, error) {
	b := make([]byte, ondisk.BasicBlock)
	if _, err := dev.ReadAt(b, ondisk.SBOffset); err != nil {
		return nil, fmt.Errorf("read superblock: %w", err)
	}
	out, err := changeFields(b, 0, ondisk.TypeSB, ondisk.Fields(ondisk.TypeSB), sets)
	if err != nil {
		return nil, err
	}
	return out, write(dev, b, ondisk.SBOffset)
}

func change(b []byte, addr uint64, more []ondisk.FieldInfo, sets []Set) ([]Changed, error) {
	t := ondisk.TypeOf(b)
	infos := ondisk.Fields(t)
	if infos == nil {
		return nil, fmt.Errorf("%w: block %d is not a metadata block (no GFS2 magic number): "+
			"it contains file data or is unused", ErrField, addr)
	}
	return changeFields(b, addr, t, append(infos, more...), sets)
}

func changeFields(b []byte, addr uint64, t ondisk.MetaType, infos []ondisk.FieldInfo, sets []Set) ([]Changed, error) {
	old := append([]byte(nil), b...)
	before := fieldsOf(infos, old)
	set := map[string]bool{}
	for _, s := range sets {
		i, err := findField(before, s.Field)
		if err != nil {
			return nil, fmt.Errorf("block %d (%s): %w", addr, t, err)
		}
		if err := put(before[i].Info, b, s.Value); err != nil {
			return nil, fmt.Errorf("block %d (%s): %w", addr, t, err)
		}
		set[before[i].Name] = true
	}
	switch {
	case t == ondisk.TypeRG && !set["rg_crc"] && be.Uint32(old[64:]) != 0:
		ondisk.SealRgrp(b)
	case t == ondisk.TypeLH && !set["lh_hash"] && !set["lh_crc"]:
		crc := be.Uint32(old[48:])
		ondisk.SealLogHeader(b)
		if crc == 0 { // a version 1 header has no CRC
			be.PutUint32(b[48:], 0)
		}
	}
	var out []Changed
	for i, a := range fieldsOf(infos, b) {
		if set[a.Name] || a.Value != before[i].Value {
			out = append(out, Changed{addr, a.Name, before[i].Value, a.Value, !set[a.Name]})
		}
	}
	return out, nil
}

func findField(l Fields, name string) (int, error) {
	var names, like []string
	hit := -1
	for i, f := range l {
		names = append(names, f.Name)
		if f.Name == name {
			return i, nil
		}
		if f.Info.Name == name {
			hit, like = i, append(like, f.Name)
		}
	}
	if len(like) == 1 {
		return hit, nil
	}
	if len(like) > 1 {
		return 0, fmt.Errorf("%w: %s is ambiguous: use %s", ErrField, name, strings.Join(like, " or "))
	}
	return 0, fmt.Errorf("%w: %s; valid fields are %s", ErrField, name, strings.Join(names, ", "))
}
