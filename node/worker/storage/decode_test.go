package storage

import (
	"encoding/json"
	"reflect"
	"testing"

	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// A target that has not changed since the previous state is not decoded again.
func TestUnchangedTargetsAreReused(t *testing.T) {
	js := func(v any) json.RawMessage {
		b, err := json.Marshal(v)
		if err != nil {
			t.Fatal(err)
		}
		return b
	}
	a, b := &fsmstorage.Target{IQN: "a", TID: 1, LUNs: map[int]*fsmstorage.LUN{}},
		&fsmstorage.Target{IQN: "b", TID: 2, LUNs: map[int]*fsmstorage.LUN{}}
	now := func(ts ...*fsmstorage.Target) ipc.State {
		s := ipc.State{Members: js(struct{}{}), Storage: js(fsmstorage.State{Generation: 3}),
			Targets: map[string]json.RawMessage{}}
		for _, x := range ts {
			s.Targets[x.IQN] = js(x)
		}
		return s
	}

	var prev *desired
	for i, step := range []struct {
		s    ipc.State
		want []*fsmstorage.Target
		same bool // the previous record of a is reused
	}{
		{now(a, b), []*fsmstorage.Target{a, b}, false},
		{now(a), []*fsmstorage.Target{a}, true},
		{now(a, b), []*fsmstorage.Target{a, b}, true},
		{now(), nil, false},
	} {
		d, err := decode(&step.s, prev)
		if err != nil {
			t.Fatal(err)
		}
		want := map[string]*fsmstorage.Target{}
		for _, x := range step.want {
			want[x.IQN] = x
		}
		if !reflect.DeepEqual(d.storage.Targets, want) || d.storage.Generation != 3 {
			t.Errorf("state %d has %v, want %v", i, d.storage.Targets, want)
		}
		if step.same && d.storage.Targets["a"] != prev.storage.Targets["a"] {
			t.Errorf("state %d: what did not change was read again", i)
		}
		prev = d
	}
}
