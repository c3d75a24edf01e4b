package integrity

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/blockhouse-san/blockhouse/block"
)

// unitOf returns unit k of p. Only the last unit of a volume is short.
func unitOf(p []byte, k int64) []byte { return p[k*unit : min((k+1)*unit, int64(len(p)))] }

// entryOf returns entry k of e.
func entryOf(e []byte, k int64) uint32 { return binary.LittleEndian.Uint32(e[4*k:]) }

// check compares the whole units in p, which begins at unit u, with their entries. It returns the
// number of damaged units. The error is errDoubt if any unit is in doubt, and otherwise that of the
// first damaged unit. The caller holds the unit locks.
func (d *Device) check(ctx context.Context, u int64, p []byte) (bad int, err error) {
	n := (int64(len(p)) + unit - 1) / unit
	var mismatches []int64
	err = d.entries(ctx, u, n, false, func(e []byte) bool {
		for k := range n {
			if entryOf(e, k) != sum(unitOf(p, k)) {
				mismatches = append(mismatches, k)
			}
		}
		return false
	})
	d.verified.Add(uint64(n))
	if err != nil {
		return 0, err
	}
	if len(mismatches) == 0 {
		return 0, nil
	}

	d.judging.Lock()
	defer d.judging.Unlock()
	defer d.saveDamagedOrWarn()
	var doubtful []acceptedUnit
	for _, k := range mismatches {
		switch e := d.handleMismatch(ctx, u+k, unitOf(p, k), &doubtful); {
		case e == nil:
		case errors.Is(e, errDoubt):
			err = e
		case errors.Is(e, block.ErrChecksum):
			bad++
			if err == nil {
				err = e
			}
		default:
			return bad, e
		}
	}
	if len(doubtful) > 0 {
		err = cmp.Or(d.accept(doubtful), err)
	}
	return bad, err
}

// entryFor returns the entry of unit u.
func (d *Device) entryFor(ctx context.Context, u int64) (entry uint32, err error) {
	err = d.entries(ctx, u, 1, false, func(e []byte) bool {
		entry = entryOf(e, 0)
		return false
	})
	return entry, err
}

// handleMismatch handles unit u, whose data p did not match its entry, and returns nil if p may be
// served. If the unit was deallocated, p is zeroed. If the unit must be accepted first, it is
// added to doubtful. The caller holds d.judging.
func (d *Device) handleMismatch(ctx context.Context, u int64, p []byte, doubtful *[]acceptedUnit) error {
	// Read the state before the entry, because another reader may have corrected the entry and
	// resolved the doubt since the caller's comparison.
	d.st.Lock()
	_, doubt := d.st.doubt[u*unit/region]
	known, left := d.st.damaged.contains(u), d.st.failed[u*unit/region][u]
	d.st.Unlock()
	entry, err := d.entryFor(ctx, u)
	if err != nil {
		return err
	}

	switch has := sum(p); {
	case entry == has:
		return nil
	case left.allows(has, known):
		d.adoptFailed(u, p)
		return nil
	case doubt && !known && !d.vague && block.WantsVouched(ctx):
		d.noteRefused(u)
		return fmt.Errorf("%w: 4096 bytes at %d", errDoubt, u*unit)
	case doubt && !known:
		*doubtful = append(*doubtful, acceptedUnit{unit: u, expected: entry, accepted: has})
		return nil
	case entry == givenBack:
		clear(p)
		return nil
	}
	d.mismatches.Add(1)
	d.recordDamage(u)
	return fmt.Errorf("%w: 4096 bytes at %d", block.ErrChecksum, u*unit)
}
