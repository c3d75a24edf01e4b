package storage

import (
	"encoding/json"
	"fmt"
	"reflect"
	"testing"

	"github.com/blockhouse-san/blockhouse/block/replica"
)

// TestEncoder checks that the output equals the state even if most records were encoded earlier,
// and that one change among a thousand records encodes only one record.
func TestEncoder(t *testing.T) {
	s := newState()
	for i := range 1000 {
		id := fmt.Sprint("u", i)
		s.Volumes[id] = &Volume{Name: fmt.Sprint("v", i), State: Ready, Config: replica.Config{UUID: id, Size: 4096}}
		s.Targets[id] = &Target{IQN: id, TID: i + 1, LUNs: map[int]*LUN{1: {Target: id, Number: 1, Volume: id}}}
	}
	s.Generation, s.Workers = 7, map[string]*Worker{"n1": {Incarnation: "w"}}

	var e Encoder
	same := func(what string) {
		t.Helper()
		x, err := e.Encode(s)
		if err != nil {
			t.Fatal(err)
		}
		got := newState()
		if err := json.Unmarshal(x.Rest, got); err != nil || got.Volumes != nil || got.Targets != nil {
			t.Fatalf("%s: %v, in the rest: %v, %v", what, err, got.Volumes, got.Targets)
		}
		got.Volumes, got.Targets = map[string]*Volume{}, map[string]*Target{}
		for iqn, raw := range x.Targets {
			a := new(Target)
			if err := json.Unmarshal(raw, a); err != nil {
				t.Fatal(err)
			}
			got.Targets[iqn] = a
		}
		for id, raw := range x.Volumes {
			v := new(Volume)
			if err := json.Unmarshal(raw, v); err != nil {
				t.Fatal(err)
			}
			got.Volumes[id] = v
		}
		if !reflect.DeepEqual(got, s) {
			t.Errorf("%s: another state is written", what)
		}
	}
	same("at first")
	s.renewVolume(s.Volumes["u3"]).State = Removing
	s.renewTarget(s.Targets["u4"]).Offline = true
	delete(s.Volumes, "u5")
	delete(s.Targets, "u6")
	same("after changes")

	first := testing.AllocsPerRun(3, func() { _, _ = new(Encoder).Encode(s) })
	again := testing.AllocsPerRun(3, func() {
		s.renewVolume(s.Volumes["u3"])
		_, _ = e.Encode(s)
	})
	if again > first/2 {
		t.Errorf("%v allocations for everything, %v for one change", first, again)
	}
}
