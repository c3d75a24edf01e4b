package storage

import (
	"fmt"
	"maps"

	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

// retire records the last volume of the numbers of deleted LUNs. A host that missed the deletion
// logs in again and keeps writing to its number, even if the target was recreated (SAFETY §4.15).
func (m *Machine) retire(luns ...*LUN) {
	if m.format() < FormatWithUses || len(luns) == 0 {
		return
	}
	iqn, numbers := luns[0].Target, map[int]string{}
	maps.Copy(numbers, m.s.RetiredLUNs[iqn])
	for _, l := range luns {
		if v := m.s.Volumes[l.Volume]; v == nil || v.State != Creating { // no host has used a volume that is being created
			numbers[l.Number] = l.Volume
		}
	}
	if len(numbers) == 0 {
		return
	}
	all := make(map[string]map[int]string, len(m.s.RetiredLUNs)+1)
	maps.Copy(all, m.s.RetiredLUNs)
	all[iqn] = numbers
	m.s.RetiredLUNs = all
}

const (
	// skippedLUNs is how many numbers of each target a rollback retires. Some hosts see only 256 LUNs.
	skippedLUNs = 64
	// unknownVolume stands for the volume of such a number in State.RetiredLUNs.
	unknownVolume = "?"
)

// retireNextLUNs retires the numbers that a discarded history has selected next, because their hosts may
// still be running (SAFETY §4.15).
func (m *Machine) retireNextLUNs() {
	if m.format() < FormatWithUses {
		return
	}
	all := map[string]map[int]string{}
	maps.Copy(all, m.s.RetiredLUNs)
	for iqn, t := range m.s.Targets {
		if t.Disk != "" {
			continue
		}
		numbers := map[int]string{}
		maps.Copy(numbers, all[iqn])
		for n, left := 1, skippedLUNs; n <= MaxLUN && left > 0; n++ {
			if t.LUNs[n] == nil && numbers[n] == "" {
				numbers[n] = unknownVolume
				left--
			}
		}
		all[iqn] = numbers
	}
	if len(all) > 0 {
		m.s.RetiredLUNs = all
	}
}

// RetiredFor reports whether a host may still address a volume other than the given one under a
// free LUN number of a target.
func (s *State) RetiredFor(iqn string, number int, volume string) bool {
	last, retired := s.RetiredLUNs[iqn][number]
	return retired && last != volume
}

// lunNumber checks that want is free. For NextFree, it returns the free number that the volume had
// in the target before, or else the lowest number that no volume has had.
func (m *Machine) lunNumber(op string, t *Target, want int, volume string) (int, error) {
	if want != NextFree {
		if t.LUNs[want] != nil {
			return 0, &fsm.Error{Kind: fsm.KindExists, Op: op, Object: t.IQN, Why: fmt.Sprintf("LUN %d already exists", want)}
		}
		return want, nil
	}
	retired, own := m.s.RetiredLUNs[t.IQN], MaxLUN+1
	for n, last := range retired {
		if last == volume && n > 0 && t.LUNs[n] == nil {
			own = min(own, n)
		}
	}
	if own <= MaxLUN {
		return own, nil
	}
	full := &fsm.Error{Kind: fsm.KindConflict, Op: op, Object: t.IQN, Why: "every LUN number is in use"}
	for n := 1; n <= MaxLUN; n++ {
		if t.LUNs[n] != nil {
			continue
		}
		if retired[n] == "" {
			return n, nil
		}
		full.Why = "every free LUN number has belonged to another volume"
		full.Next = "add --lun with a number that no host uses any longer"
	}
	return 0, full
}
