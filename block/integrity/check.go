package integrity

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"

	"go.uber.org/zap"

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
	for _, k := range mismatches {
		switch e := d.handleMismatch(ctx, u+k, unitOf(p, k)); {
		case e == nil:
		case errors.Is(e, errDoubt):
			err = e
		case errors.Is(e, block.ErrChecksum):
			if bad++; err == nil {
				err = e
			}
		default:
			return bad, e
		}
	}
	return bad, err
}

// maxLoggedAdoptions limits the log entries after a power loss, which can affect many blocks.
const maxLoggedAdoptions = 100

// handleMismatch handles unit u, whose data p did not match its entry, and returns nil if p may be
// served. If the unit was deallocated, p is zeroed. The caller holds d.judging.
func (d *Device) handleMismatch(ctx context.Context, u int64, p []byte) error {
	// Read the state before the entry, because another reader may have corrected the entry and
	// resolved the doubt since the caller's comparison.
	d.st.Lock()
	_, doubt := d.st.doubt[u*unit/region]
	known, left := d.st.damaged.contains(u), d.st.failed[u*unit/region][u]
	d.st.Unlock()
	var entry uint32
	if err := d.entries(ctx, u, 1, false, func(e []byte) bool {
		entry = entryOf(e, 0)
		return false
	}); err != nil {
		return err
	}

	switch has := sum(p); {
	case entry == has:
		return nil
	case left.allows(has, known):
		d.adoptFailed(u, p)
		return nil
	case doubt && !known && !d.vague && block.WantsVouched(ctx):
		return fmt.Errorf("%w: 4096 bytes at %d", errDoubt, u*unit)
	case doubt && !known:
		if err := d.put(u, p); err != nil {
			return err
		}
		if d.adopted.Add(1) <= maxLoggedAdoptions && !d.vague {
			d.o.Logger.Warn("block accepted without verification", zap.Int64("offset", u*unit))
		}
		return nil
	case entry == givenBack:
		clear(p)
		return nil
	}
	d.mismatches.Add(1)
	d.recordDamage(u)
	return fmt.Errorf("%w: 4096 bytes at %d", block.ErrChecksum, u*unit)
}
