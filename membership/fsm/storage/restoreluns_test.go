package storage

import (
	"slices"
	"testing"
)

func TestRollbackSkipsTheLUNsOfTheDiscardedHistory(t *testing.T) {
	t.Parallel()
	for name, rollBack := range map[string]func(*lab){
		"restore":       func(l *lab) { l.Resume() },
		"forced quorum": func(l *lab) { l.RollBack(l.index, addEpochs) },
	} {
		for format, next := range map[uint32]int{FormatWithUses - 1: 2, FormatWithUses: 2 + skippedLUNs} {
			l := newLabWithTargets(t)
			l.members = members{format: format}
			rollBack(l)
			l.must(LunCreate{Request: "free", Target: iqnA, Number: NextFree, Volume: volID},
				LunCreate{Request: "named", Target: iqnA, Number: 3, Volume: volID})
			if got := l.s.Targets[iqnA].Numbers(); !slices.Contains(got, next) {
				t.Errorf("after a %s in format %d, the LUNs are %v, want %d among them", name, format, got, next)
			}
		}
	}
}
