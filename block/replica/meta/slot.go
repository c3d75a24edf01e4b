package meta

import (
	"bytes"
	"encoding/json"
	"fmt"
	"hash/crc32"
	"maps"
	"slices"
)

// page is the unit in which an update of a slot is compared with the slot's contents.
const page = 4096

// encodeActivityLog encodes the activity log in at most room entries. The log fits unchanged unless
// it also holds the ranges in doubt from an earlier crash. In that case, nearby extents are merged
// into runs that include the gaps. This costs extra comparing, whereas a state that cannot be
// written would fail the replica.
func (f *File) encodeActivityLog(room int) []byte {
	ids := slices.Sorted(maps.Keys(f.active))
	for gap := uint32(1); len(ids) > max(room, 2); gap *= 2 {
		var runs []uint32
		for i := 0; i < len(ids); {
			first := ids[i] &^ upTo
			last := first
			for i++; i < len(ids) && (ids[i]&upTo != 0 || ids[i]-last <= gap); i++ {
				last = ids[i] &^ upTo
			}
			runs = append(runs, first)
			if last > first {
				runs = append(runs, last|upTo)
			}
		}
		ids = runs
	}
	b := make([]byte, 0, 4*len(ids))
	for _, e := range ids {
		b = be.AppendUint32(b, e)
	}
	return b
}

// encodeSlot returns the next generation of the state.
func (f *File) encodeSlot() ([]byte, error) {
	j, err := json.Marshal(&f.st)
	if err != nil {
		return nil, err
	}
	if room := f.slot - slotHead - len(j); f.entries == nil || len(f.entries) > room {
		f.entries = f.encodeActivityLog(room / 4)
	}
	var head [slotHead]byte
	copy(head[:], magic[:])
	be.PutUint32(head[12:], uint32(len(j)))
	be.PutUint64(head[16:], f.gen+1)
	be.PutUint32(head[24:], uint32(len(f.entries)/4))
	b := append(append(append(f.spare[:0], head[:]...), j...), f.entries...)
	if len(b) > f.slot {
		return nil, fmt.Errorf("state of %d bytes does not fit in a metadata slot", len(b))
	}
	be.PutUint32(b[8:], crc32.Checksum(b[12:], castagnoli))
	return b, nil
}

// write writes the state to the slot that is not needed to recover from a power loss.
func (f *File) write(sync bool) error {
	to := 1 - f.synced
	b, err := f.encodeSlot()
	if err != nil {
		return err
	}
	for c := range int64(2) {
		if err := f.writeChanges((c*states+int64(to))*slotSize, f.written[to], b); err != nil {
			return err
		}
	}
	f.written[to], f.spare = b, f.written[to]
	f.gen++
	f.last, f.appended = to, 0
	if sync {
		return f.sync()
	}
	return nil
}

// writeChanges replaces old, which is stored at the offset at, with b. It writes only the pages
// that differ. When extents are added, those are the first page and the last.
func (f *File) writeChanges(at int64, old, b []byte) error {
	same := func(off int) bool {
		end := min(off+page, len(b))
		return end <= len(old) && bytes.Equal(old[off:end], b[off:end])
	}
	for from := 0; from < len(b); from += page {
		if same(from) {
			continue
		}
		to := from + page
		for to < len(b) && !same(to) {
			to += page
		}
		if _, err := f.f.WriteAt(b[from:min(to, len(b))], at+int64(from)); err != nil {
			return err
		}
		from = to
	}
	return nil
}
