package storage

import (
	"slices"

	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

// FormatWithWriteLoss is the first cluster format in which a volume records that it has lost writes.
const FormatWithWriteLoss = 4

// maxSettled limits WriteLoss.Settled. One more host ends the record, because the next primary would
// otherwise fail a flush of that host without a reason.
const maxSettled = 256

// WriteLoss records that every in-sync replica may have lost unflushed writes, so that the hosts learn
// of it even if the volume moves first (SAFETY §1.53). It is replaced, never modified.
type WriteLoss struct {
	// Epoch is the epoch of the promotion after the loss.
	Epoch uint64 `json:"epoch"`
	// Settled has the sorted names of the initiators that were told, or that have started since.
	Settled []string `json:"settled,omitempty"`
}

// LossSettle adds initiators to the WriteLoss of the given epoch, or ends it. It has no effect on any
// other loss.
type LossSettle struct {
	UUID       string   `json:"uuid"`
	Epoch      uint64   `json:"epoch"`
	Initiators []string `json:"initiators,omitempty"`
	End        bool     `json:"end,omitempty"`
}

// FSMKind implements fsm.Command.
func (LossSettle) FSMKind() (fsm.ID, uint16, uint32) { return fsm.Storage, kindLossSettle, 1 }

func (c *LossSettle) apply(m *Machine, index uint64) (any, error) {
	v, err := m.volume("settle the lost writes of volume", c.UUID)
	if err != nil || v.WriteLoss == nil || v.WriteLoss.Epoch != c.Epoch {
		return nil, err
	}
	settled := slices.Concat(v.WriteLoss.Settled, c.Initiators)
	slices.Sort(settled)
	v.WriteLoss, v.Changed = &WriteLoss{Epoch: c.Epoch, Settled: slices.Compact(settled)}, index
	if c.End || len(v.WriteLoss.Settled) > maxSettled {
		v.WriteLoss = nil
	}
	return nil, nil
}

// forgetWriteLoss is for a record that may be outdated. The lost history may have settled any host.
func (v *Volume) forgetWriteLoss() { v.WriteLoss = nil }
