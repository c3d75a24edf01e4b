// Package ondisk implements the binary part of LVM2's format: the label of a physical volume, the
// header of a metadata area, and the placement of the next text in the area's ring buffer. Package
// clvm/text parses the texts themselves.
//
// All numbers are little-endian. The label is in one of the first four sectors, by default the
// second:
//
//	 0  "LABELONE" | u64 this sector | u32 crc of bytes 20..511 | u32 offset of the volume's header = 32 | "LVM2 001"
//	32  uuid, 32 characters without dashes | u64 size of the device
//	72  {u64 offset, u64 size}… data areas; offset 0 ends the list, size 0 extends to the end of the device
//	    {u64 offset, u64 size}… metadata areas, in the same form
//	    u32 version = 2 | u32 flags: 1 = belongs to a group | {u64 offset, u64 size}… bootloader areas
//
// A metadata area begins with a header of one sector:
//
//	 0  u32 crc of bytes 4..511 | 16 bytes magic | u32 version = 1 | u64 start | u64 size
//	40  {u64 offset in the area, u64 size, u32 crc, u32 flags: 1 = ignored}: the committed text
//	64  the same fields: the precommitted text
//
// The package performs no I/O.
package ondisk

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"strings"
)

// Sizes in bytes.
const (
	Sector = 512
	// LabelSpace is the size of the region at the start of the device that may hold the label.
	LabelSpace = 4 * Sector
	// FirstText is the offset of the ring buffer within a metadata area.
	FirstText = Sector
)

var le = binary.LittleEndian

// Errors returned by decoding.
var (
	ErrNoLabel = errors.New("no LVM2 label")
	ErrLabel   = errors.New("the LVM2 label is damaged")
	ErrArea    = errors.New("the header of the metadata area is damaged")
	ErrText    = errors.New("the metadata text does not match its checksum")
	ErrFull    = errors.New("the metadata area is full")
)

// CRC returns the checksum used for labels, headers and texts. It is the IEEE (Ethernet) CRC-32
// with a different initial value and without the final inversion.
func CRC(b []byte) uint32 { return ^crc32.Update(^uint32(0xf597a6cf), crc32.IEEETable, b) }

// ID is the UUID of a logical volume, a group or a physical volume. It consists of 32 letters and
// digits.
type ID string

// idGroups lists the lengths of the dash-separated parts of a formatted ID.
var idGroups = []int{6, 4, 4, 4, 4, 4, 6}

const idLetters = "0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ"

// NewID derives an ID from 32 random bytes.
func NewID(random [32]byte) ID {
	out := make([]byte, len(random))
	for i, c := range random {
		out[i] = idLetters[int(c)%len(idLetters)]
	}
	return ID(out)
}

// ParseID parses an ID with or without dashes.
func ParseID(s string) (ID, error) {
	plain := strings.ReplaceAll(s, "-", "")
	if len(plain) != 32 || strings.Trim(plain, idLetters+"!#") != "" {
		return "", fmt.Errorf("invalid LVM2 UUID %q: must have 32 letters and digits", s)
	}
	return ID(plain), nil
}

// String returns the ID in its usual form, with dashes.
func (id ID) String() string {
	if len(id) != 32 {
		return string(id)
	}
	var parts []string
	at := 0
	for _, n := range idGroups {
		parts = append(parts, string(id[at:at+n]))
		at += n
	}
	return strings.Join(parts, "-")
}

// Area is a range of a device, in bytes.
type Area struct{ Offset, Size uint64 }

// Label is the on-disk label that identifies a device as a physical volume.
type Label struct {
	Sector   uint64 // sector that holds the label
	ID       ID
	Size     uint64 // device size when it was labeled
	Data     []Area
	Metadata []Area
	// Version is the version of the header extension, or 0 if there is none.
	Version uint32
	InUse   bool // belongs to a group
	Boot    []Area
}

const (
	headerAt   = 32
	extVersion = 2
	extInUse   = 1
)

// DecodeLabel finds the label in the first LabelSpace bytes of a device.
func DecodeLabel(head []byte) (Label, error) {
	for at := 0; at+Sector <= min(len(head), LabelSpace); at += Sector {
		s := head[at : at+Sector]
		if string(s[:8]) != "LABELONE" || string(s[24:32]) != "LVM2 001" {
			continue
		}
		switch {
		case le.Uint64(s[8:]) != uint64(at/Sector):
			return Label{}, fmt.Errorf("%w: it records sector %d as its position, but was found in sector %d", ErrLabel,
				le.Uint64(s[8:]), at/Sector)
		case le.Uint32(s[16:]) != CRC(s[20:]):
			return Label{}, fmt.Errorf("%w: wrong checksum", ErrLabel)
		}
		return decodeVolume(s, uint64(at/Sector))
	}
	return Label{}, ErrNoLabel
}

func decodeVolume(s []byte, sector uint64) (Label, error) {
	at := uint64(le.Uint32(s[20:]))
	if at < headerAt || at+40 > Sector {
		return Label{}, fmt.Errorf("%w: invalid header offset %d", ErrLabel, at)
	}
	id, err := ParseID(string(s[at : at+32]))
	if err != nil {
		return Label{}, fmt.Errorf("%w: %w", ErrLabel, err)
	}
	l := Label{Sector: sector, ID: id, Size: le.Uint64(s[at+32:])}
	rest := s[at+40:]

	var ok [3]bool
	l.Data, rest, ok[0] = decodeAreas(rest)
	l.Metadata, rest, ok[1] = decodeAreas(rest)
	if !ok[0] || !ok[1] {
		return Label{}, fmt.Errorf("%w: the list of data or metadata areas is not terminated", ErrLabel)
	}
	if len(rest) < 8 || le.Uint32(rest) == 0 {
		return l, nil
	}
	l.Version, l.InUse = le.Uint32(rest), le.Uint32(rest[4:])&extInUse != 0
	if l.Boot, _, ok[2] = decodeAreas(rest[8:]); !ok[2] {
		return Label{}, fmt.Errorf("%w: the list of bootloader areas is not terminated", ErrLabel)
	}
	return l, nil
}

func decodeAreas(b []byte) (l []Area, rest []byte, ok bool) {
	for len(b) >= 16 {
		a := Area{le.Uint64(b), le.Uint64(b[8:])}
		b = b[16:]
		if a.Offset == 0 {
			return l, b, true
		}
		l = append(l, a)
	}
	return nil, nil, false
}

// Encode returns the label's sector. It panics if the areas do not fit, which requires more than
// twenty areas.
func (l *Label) Encode() []byte {
	s := make([]byte, 0, Sector)
	s = append(s, "LABELONE"...)
	s = le.AppendUint64(s, l.Sector)
	s = le.AppendUint32(s, 0)
	s = le.AppendUint32(s, headerAt)
	s = append(s, "LVM2 001"...)
	s = append(s, l.ID...)
	s = le.AppendUint64(s, l.Size)
	s = appendAreas(s, l.Data)
	s = appendAreas(s, l.Metadata)
	if l.Version != 0 {
		flags := uint32(0)
		if l.InUse {
			flags = extInUse
		}
		s = le.AppendUint32(s, l.Version)
		s = le.AppendUint32(s, flags)
		s = appendAreas(s, l.Boot)
	}
	if len(s) > Sector {
		panic("ondisk: too many areas for one label")
	}
	s = s[:Sector]
	le.PutUint32(s[16:], CRC(s[20:]))
	return s
}

func appendAreas(s []byte, l []Area) []byte {
	for _, a := range l {
		s = le.AppendUint64(s, a.Offset)
		s = le.AppendUint64(s, a.Size)
	}
	return append(s, make([]byte, 16)...)
}

// Location is the position of a text in its metadata area. The zero value means that there is no
// text.
type Location struct {
	Offset, Size uint64
	CRC          uint32
	Ignored      bool
}

// Header is the header of a metadata area.
type Header struct {
	Area                    // position on the device, in bytes
	Committed, Precommitted Location
}

var magic = []byte(" LVM2 x[5A%r0N*>")

// DecodeHeader decodes the header of the metadata area a, which comes from the label.
func DecodeHeader(s []byte, a Area) (Header, error) {
	switch {
	case len(s) < Sector:
		return Header{}, fmt.Errorf("%w: it is truncated to %d bytes", ErrArea, len(s))
	case !bytes.Equal(s[4:20], magic):
		return Header{}, fmt.Errorf("%w: wrong magic number", ErrArea)
	case le.Uint32(s) != CRC(s[4:Sector]):
		return Header{}, fmt.Errorf("%w: wrong checksum", ErrArea)
	case le.Uint32(s[20:]) != 1:
		return Header{}, fmt.Errorf("%w: unsupported version %d", ErrArea, le.Uint32(s[20:]))
	}
	h := Header{Area: Area{le.Uint64(s[24:]), le.Uint64(s[32:])}}
	if h.Area != a {
		return Header{}, fmt.Errorf("%w: it describes an area of %d bytes at offset %d, "+
			"but was found in an area of %d bytes at offset %d", ErrArea, h.Size, h.Offset, a.Size, a.Offset)
	}
	h.Committed, h.Precommitted = decodeLocation(s[40:]), decodeLocation(s[64:])
	for _, l := range []Location{h.Committed, h.Precommitted} {
		if l.Offset != 0 && (l.Offset < FirstText || l.Offset >= h.Size || l.Size > h.Size-FirstText) {
			return Header{}, fmt.Errorf("%w: the metadata text of %d bytes at offset %d is outside the area",
				ErrArea, l.Size, l.Offset)
		}
	}
	return h, nil
}

func decodeLocation(b []byte) Location {
	return Location{le.Uint64(b), le.Uint64(b[8:]), le.Uint32(b[16:]), le.Uint32(b[20:])&1 != 0}
}

// Encode returns the header's sector.
func (h *Header) Encode() []byte {
	s := make([]byte, 4, Sector)
	s = append(s, magic...)
	s = le.AppendUint32(s, 1)
	s = le.AppendUint64(s, h.Offset)
	s = le.AppendUint64(s, h.Size)
	for _, l := range []Location{h.Committed, h.Precommitted} {
		flags := uint32(0)
		if l.Ignored {
			flags = 1
		}
		s = le.AppendUint64(s, l.Offset)
		s = le.AppendUint64(s, l.Size)
		s = le.AppendUint32(s, l.CRC)
		s = le.AppendUint32(s, flags)
	}
	s = s[:Sector]
	le.PutUint32(s, CRC(s[4:]))
	return s
}

// Part is a piece of a text. The bytes [From, To) of the text are stored at Offset on the device.
type Part struct {
	Offset   int64
	From, To uint64
}

// Parts returns where a text of n bytes that begins at offset in the area is stored. The result has
// two parts if the text wraps around the end of the ring buffer, and one otherwise.
func (a Area) Parts(offset, n uint64) []Part {
	if room := a.Size - offset; n > room {
		return []Part{{int64(a.Offset + offset), 0, room}, {int64(a.Offset + FirstText), room, n}}
	}
	return []Part{{int64(a.Offset + offset), 0, n}}
}

// Next returns the location for a new text, as the header will record it. The location never
// overlaps the committed text, which must stay intact until the new text is committed.
func (h *Header) Next(text []byte) (Location, error) {
	n := uint64(len(text))
	if h.Size < 2*Sector || n > h.MaxText() {
		return Location{},
			fmt.Errorf("%w: the metadata needs %d bytes, but the limit is %d (half of the area); "+
				"remove logical volumes or tags, or use larger areas (pvcreate --metadatasize)",
				ErrFull, n, h.MaxText())
	}
	if h.Size%Sector != 0 {
		return Location{}, fmt.Errorf("%w: the area size of %d bytes is not a multiple of the sector size", ErrArea, h.Size)
	}
	l := Location{Offset: FirstText, Size: n, CRC: CRC(text)}
	if old := h.Committed; old.Offset != 0 {
		end := old.Offset + old.Size
		// Older releases of LVM2 wrote texts that fill more than half of the area.
		if left := h.Size - FirstText - (roundUp(end) - old.Offset/Sector*Sector); roundUp(n) > left {
			return Location{}, fmt.Errorf("%w: the new metadata needs %d bytes, "+
				"but only %d are free next to the current metadata", ErrFull, n, left)
		}
		if end > h.Size {
			end -= h.Size - FirstText
		}
		if l.Offset = roundUp(end); l.Offset+Sector > h.Size {
			l.Offset = FirstText
		}
	}
	return l, nil
}

// MaxText returns the maximum size of a text. Two texts must fit in the area.
func (a Area) MaxText() uint64 {
	if a.Size < 4*Sector {
		return 0
	}
	return (a.Size-FirstText)/2 - Sector
}

func roundUp(n uint64) uint64 { return (n + Sector - 1) / Sector * Sector }
