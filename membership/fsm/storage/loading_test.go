package storage

import (
	"errors"
	"testing"

	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

func loadingLab(t *testing.T, state LoadState) *lab {
	l, _ := diskLab(t)
	if state != "" {
		l.vol().Loading = &Loading{Kind: LoadImport, State: state}
	}
	return l
}

func loadStateOf(v *Volume) LoadState {
	if v.Loading == nil {
		return ""
	}
	return v.Loading.State
}

func TestLoadSteps(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		from LoadState
		step LoadStep
		node string
		to   LoadState
		want error
	}{
		{LoadFilling, LoadSeal, "", LoadSealed, nil},
		{LoadFilling, LoadEnd, "n1", LoadFilling, fsm.ErrConflict},
		{LoadFilling, LoadAbort, "", LoadFilling, nil},
		{LoadSealed, LoadProgress, "", LoadSealed, nil},
		{LoadSealed, LoadSeal, "", LoadSealed, nil},
		{LoadSealed, LoadEnd, "n2", LoadSealed, fsm.ErrConflict},
		{LoadSealed, LoadEnd, "n1", "", nil},
		{LoadSealed, LoadAbort, "", LoadSealed, fsm.ErrRefused},
		{LoadInterrupted, LoadSeal, "", LoadInterrupted, fsm.ErrRefused},
		{LoadInterrupted, LoadEnd, "n1", LoadInterrupted, fsm.ErrConflict},
		{LoadInterrupted, LoadAbort, "", LoadInterrupted, fsm.ErrRefused},
		{LoadInterrupted, LoadAccept, "", LoadSealed, nil},
		{"", LoadProgress, "", "", nil},
		{"", LoadSeal, "", "", nil},
		{"", LoadAbort, "", "", fsm.ErrRefused},
	} {
		l := loadingLab(t, c.from)
		before := l.vol()
		_, err := l.Apply(100, &LoadChange{UUID: volID, Step: c.step, Node: c.node})
		v := l.vol()
		if !errors.Is(err, c.want) || loadStateOf(v) != c.to || (v.State == Removing) != (c.step == LoadAbort && c.want == nil) {
			t.Errorf("%+v: error %v, load %q, volume %s", c, err, loadStateOf(v), v.State)
		}
		if loadStateOf(before) != c.from {
			t.Errorf("%+v: the step modified a record that a reader shares", c)
		}
	}
}

func TestLoadingVolumeCannotBeAttached(t *testing.T) {
	t.Parallel()
	loadingLab(t, LoadSealed).refused(attachOf("h1"), "has not finished")
}

func TestNewHistoryInterruptsALoad(t *testing.T) {
	t.Parallel()
	for name, event := range map[string]func(*Volume){
		"restore":       func(v *Volume) { v.resume(addEpochs) },
		"forced quorum": func(v *Volume) { v.rollBack(100, addEpochs) },
		"forced promotion": func(v *Volume) {
			c := v.Config.Clone()
			c.Lineage = "other"
			v.changeTo(100, "force", c)
		},
	} {
		for _, state := range []LoadState{LoadFilling, LoadSealed} {
			v := loadingLab(t, state).vol()
			if event(v); loadStateOf(v) != LoadInterrupted || v.CheckFilling() == nil {
				t.Errorf("after a %s, a load that was %s is %q", name, state, loadStateOf(v))
			}
		}
	}
}
