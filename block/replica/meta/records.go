package meta

import (
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
)

// A host's write waits for every addition to the activity log. An addition is therefore appended as one
// record, which needs a single durable write, instead of changing several pages of a state. The records
// extend the newest state, and the next state includes and replaces them.
//
// A record is written in two copies, each in its own page, so that a damaged sector loses nothing:
//
//	byte 0  checksum of everything from byte 4      4  length of the JSON(2)
//	     6  number of extents(2)                    8  generation of the state that it extends(8)
//	    16  JSON, then the extents(4 each)
const (
	maxRecords = 32
	recordSize = 2 * page
	recordArea = maxRecords * recordSize
	recordHead = 16

	// maxRecordExtents leaves half of a record for the JSON, which has at most one age for each replica.
	maxRecordExtents = page / 2 / 4
)

// record is the JSON of a record. Its values replace those of the state.
type record struct {
	Age  uint64            `json:"age,omitempty"`
	Ages map[string]uint64 `json:"ages,omitempty"`
}

// onlyAdds reports whether an update changes nothing but what a record holds.
func onlyAdds(p *core.Persist) bool {
	return len(p.Add) > 0 && p.Promised == 0 && p.Lineage == "" && p.Config == nil && p.Commit == core.LSN{} &&
		p.Granted == nil && p.Boot == "" && len(p.Drop)+len(p.Forget)+len(p.Mark)+len(p.Clear) == 0
}

// fitsRecord reports whether the updates can be appended as a record. The write of a record syncs
// nothing else, so all earlier updates must be durable.
func (f *File) fitsRecord(ps []*core.Persist) bool {
	if !f.AllowRecords || f.st.Records == 0 || f.appended == maxRecords || f.loose || f.last != f.synced {
		return false
	}
	n := 0
	for _, p := range ps {
		if !onlyAdds(p) || p.ExtentShift != f.st.Shift {
			return false
		}
		n += len(p.Add)
	}
	return n > 0 && n <= maxRecordExtents
}

// appendRecord makes updates durable that fit a record and have been applied in memory.
func (f *File) appendRecord(ps []*core.Persist) error {
	j, err := json.Marshal(record{Age: f.st.Age, Ages: f.st.Ages})
	if err != nil || recordHead+len(j) > page/2 {
		return f.write(true)
	}
	if f.record == nil {
		f.record = make([]byte, recordSize)
	}
	clear(f.record)
	b, n := append(f.record[:recordHead], j...), 0
	for _, p := range ps {
		for _, e := range p.Add {
			b, n = be.AppendUint32(b, e), n+1
		}
	}
	be.PutUint16(b[4:], uint16(len(j)))
	be.PutUint16(b[6:], uint16(n))
	be.PutUint64(b[8:], f.gen)
	be.PutUint32(b, crc32.Checksum(b[4:], castagnoli))
	copy(f.record[page:], b)
	f.appended++
	return f.f.WriteDurably(f.record, f.st.Records+int64(f.appended-1)*recordSize)
}

// allocateRecords adds the area of records to the state when extents first enter the log. The area is
// written, so that a record needs no new blocks. Without space for it, every update writes a state.
func (f *File) allocateRecords(ps []*core.Persist) error {
	if !f.AllowRecords || f.st.Records != 0 || f.noSpace || !slices.ContainsFunc(ps, onlyAdds) {
		return nil
	}
	at := (max(f.length, f.st.Length) + page - 1) / page * page
	_, err := f.f.WriteAt(make([]byte, recordArea), at)
	f.noSpace = errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT)
	if f.noSpace {
		return f.f.Truncate(f.length)
	}
	if err == nil {
		err = f.f.Sync() // a state must never refer to an area past the end of the file
	}
	if err == nil {
		f.st.Records, f.st.Length, f.length = at, at+recordArea, at+recordArea
	}
	return err
}

// replayRecords applies the records that extend the generation gen to its state, and returns their
// extents. A record without a valid copy was never complete, unless another record follows it.
func replayRecords(r io.ReaderAt, st *state, gen uint64) (extents []uint32, err error) {
	b, next := make([]byte, page), int64(0)
	for at := st.Records; st.Records != 0 && at < st.Records+recordArea; at += page {
		if readFull(r, b, at) != nil || be.Uint64(b[8:]) != gen {
			continue
		}
		list := recordHead + int(be.Uint16(b[4:]))
		end := list + 4*int(be.Uint16(b[6:]))
		var rec record
		if end > page || crc32.Checksum(b[4:end], castagnoli) != be.Uint32(b) || json.Unmarshal(b[recordHead:list], &rec) != nil {
			continue
		}
		n := (at - st.Records) / recordSize
		if n > next {
			err = fmt.Errorf("%w: record %d of the activity log has no valid copy", ErrDamaged, next)
		}
		next = n + 1
		st.Age, st.Ages = rec.Age, rec.Ages
		for ; list < end; list += 4 {
			extents = append(extents, be.Uint32(b[list:]))
		}
	}
	return extents, err
}
