package integrity

import (
	"encoding/binary"
	"errors"
	"hash/crc32"
	"maps"
	"slices"
	"sort"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/block"
)

// The list of damaged units is durable, so that no crash turns known damage into doubt. It is
// stored twice, in bytes that are zero in the files of earlier releases:
//
//	"BHDM" | u32 runs | for each run: u64 first unit, u64 end with mergedBit | 0 … | crc of the 1532 bytes before
const (
	damagedAt  = 1024
	damagedLen = 1536
	maxRuns    = (damagedLen - 12) / 16
	mergedBit  = 1 << 63
)

var magicDamaged = [4]byte{'B', 'H', 'D', 'M'}

// maxBad limits how many damaged units are reported.
const maxBad = 1024

// run is the units [first, end).
type run struct {
	first, end int64
	merged     bool // the run also covers intact units, because the list was full
}

// damagedList lists the units in which a mismatch always means damage. Its runs are sorted and
// disjoint.
type damagedList []run

// after returns the index of the first run that ends after unit u.
func (l damagedList) after(u int64) int {
	return sort.Search(len(l), func(i int) bool { return l[i].end > u })
}

func (l damagedList) overlaps(first, end int64) bool {
	i := l.after(first)
	return i < len(l) && l[i].first < end
}

func (l damagedList) contains(u int64) bool { return l.overlaps(u, u+1) }

// units returns how many units the list covers.
func (l damagedList) units() (n int64) {
	for _, r := range l {
		n += r.end - r.first
	}
	return n
}

// with returns the list with unit u added. The list must not already contain u.
func (l damagedList) with(u int64) damagedList {
	return slices.Insert(l, l.after(u), run{first: u, end: u + 1}).compact()
}

// without returns the list without the units [first, end).
func (l damagedList) without(first, end int64) (out damagedList) {
	for _, r := range l {
		if r.first < first {
			out = append(out, run{r.first, min(r.end, first), r.merged})
		}
		if r.end > end {
			out = append(out, run{max(r.first, end), r.end, r.merged})
		}
	}
	return out.compact()
}

// compact joins adjacent runs, and then the closest ones until the list fits into the file.
func (l damagedList) compact() damagedList {
	gap := func(i int) int64 { return l[i+1].first - l[i].end }
	for len(l) > 1 {
		closest := 0
		for i := range len(l) - 1 {
			if gap(i) < gap(closest) {
				closest = i
			}
		}
		if gap(closest) > 0 && len(l) <= maxRuns {
			break
		}
		a, b := l[closest], l[closest+1]
		l = slices.Replace(l, closest, closest+2, run{a.first, b.end, a.merged || b.merged || a.end < b.first})
	}
	return l
}

func (l damagedList) encode() []byte {
	le := binary.LittleEndian
	b := le.AppendUint32(append(make([]byte, 0, damagedLen), magicDamaged[:]...), uint32(len(l)))
	for _, r := range l {
		end := uint64(r.end)
		if r.merged {
			end |= mergedBit
		}
		b = le.AppendUint64(le.AppendUint64(b, uint64(r.first)), end)
	}
	b = b[:damagedLen-4]
	return le.AppendUint32(b, crc32.Checksum(b, castagnoli))
}

func decodeDamaged(b []byte) (l damagedList, ok bool) {
	le := binary.LittleEndian
	n := le.Uint32(b[4:])
	if [4]byte(b) != magicDamaged || n > maxRuns ||
		le.Uint32(b[damagedLen-4:]) != crc32.Checksum(b[:damagedLen-4], castagnoli) {
		return nil, false
	}
	for i := range n {
		first, end := le.Uint64(b[8+16*i:]), le.Uint64(b[16+16*i:])
		l = append(l, run{int64(first), int64(end &^ mergedBit), end&mergedBit != 0})
	}
	return l, true
}

// loadDamaged loads the first valid copy of the list from b.
func (d *Device) loadDamaged(b []byte) {
	l, ok := decodeDamaged(b)
	if !ok {
		l, _ = decodeDamaged(b[damagedLen:])
	}
	d.st.damaged = l
	for _, r := range l { // a merged run counts once, until scanMerged has read it
		for u := r.first; u < r.end && (u == r.first || !r.merged) && len(d.st.bad) < maxBad; u++ {
			d.st.bad[u*unit] = true
		}
	}
}

// saveDamaged writes the list if it has changed, one copy after the other.
func (d *Device) saveDamaged() error {
	d.io.Lock()
	defer d.io.Unlock()
	d.st.Lock()
	if !d.st.unsaved {
		d.st.Unlock()
		return nil
	}
	b := d.st.damaged.encode()
	d.st.unsaved = false
	d.st.Unlock()
	err := errors.Join(d.side.WriteAt(background, b, damagedAt, block.FUA),
		d.side.WriteAt(background, b, damagedAt+damagedLen, block.FUA))
	if err != nil {
		d.st.Lock()
		d.st.unsaved = true
		d.st.Unlock()
	}
	return err
}

// saveDamagedOrWarn is saveDamaged for callers that cannot fail. The next tick tries again.
func (d *Device) saveDamagedOrWarn() {
	if err := d.saveDamaged(); err != nil {
		d.o.Logger.Warn("cannot write the list of damaged blocks", zap.Error(err))
	}
}

// recordDamage records that unit u is damaged, and reports it once. The caller saves the list.
func (d *Device) recordDamage(u int64) {
	off := u * unit
	d.st.Lock()
	if !d.st.damaged.contains(u) {
		d.st.damaged, d.st.unsaved = d.st.damaged.with(u), true
	}
	reported := d.st.bad[off] || len(d.st.bad) >= maxBad
	if !reported {
		d.st.bad[off] = true
	}
	d.st.Unlock()
	if reported {
		return
	}
	d.o.Logger.Error("data does not match its checksum", zap.Int64("offset", off))
	if d.o.OnBad != nil {
		d.o.OnBad(off)
	}
}

// recordRewritten records that the units [u, u+n) were completely rewritten. The caller holds their
// locks.
func (d *Device) recordRewritten(u, n int64) error {
	d.st.Lock()
	d.forgetFailedLocked(u, n)
	listed := d.st.damaged.overlaps(u, u+n)
	d.st.Unlock()
	if !listed {
		return nil
	}
	repaired, err := d.unlist([]run{{first: u, end: u + n}})
	if repaired {
		select {
		case d.repaired <- struct{}{}:
		default:
		}
	}
	return err
}

// unlist removes intact units from the list, provided that the list then covers fewer units. It
// flushes first, because otherwise a power loss could bring their damaged data back unnoticed.
// repaired is set if one of them had been reported as damaged. The caller holds the unit locks.
func (d *Device) unlist(intact []run) (repaired bool, err error) {
	shorter := func() (damagedList, bool) {
		l := d.st.damaged
		for _, r := range intact {
			l = l.without(r.first, r.end)
		}
		return l, l.units() < d.st.damaged.units()
	}
	d.st.Lock()
	reported := len(d.st.bad)
	maps.DeleteFunc(d.st.bad, func(off int64, _ bool) bool {
		return slices.ContainsFunc(intact, func(r run) bool { return off >= r.first*unit && off < r.end*unit })
	})
	repaired = len(d.st.bad) < reported
	_, helps := shorter()
	for _, r := range intact {
		for i := d.st.damaged.after(r.first); !helps && i < len(d.st.damaged) && d.st.damaged[i].first < r.end; i++ {
			if listed := &d.st.damaged[i]; !listed.merged { // it covers intact units from now on
				listed.merged, d.st.unsaved = true, true
			}
		}
	}
	d.st.Unlock()
	if !helps {
		return repaired, nil
	}
	if err := d.flush(); err != nil {
		return repaired, err
	}
	d.st.Lock()
	if l, helps := shorter(); helps {
		d.st.damaged, d.st.unsaved = l, true
	}
	d.st.Unlock()
	d.saveDamagedOrWarn()
	return repaired, nil
}
