package ipc

import (
	"encoding/json"
	"reflect"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/blockhouse-san/blockhouse/api"
)

// TestListsTravelAsChanges checks that the receiver always has the full list, that unchanged
// elements are not sent, and that an unchanged list is the same slice.
func TestListsTravelAsChanges(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		state := rapid.SampledFrom([]string{"serving", "standby", "error"})
		told, heard := ListVolumes(), ListVolumes()
		var before, got []VolumeReport
		for range rapid.IntRange(1, 8).Draw(rt, "lists") {
			now := []VolumeReport{}
			for _, id := range []string{"a", "b", "c", "d"} {
				if rapid.Bool().Draw(rt, "there") {
					now = append(now, VolumeReport{UUID: id, State: state.Draw(rt, "state")})
				}
			}
			b, err := json.Marshal(told.Encode(now))
			if err != nil {
				rt.Fatal(err)
			}
			c := &VolumeChanges{}
			if err := json.Unmarshal(b, c); err != nil {
				rt.Fatal(err)
			}
			for _, r := range c.Other {
				for _, o := range before {
					if r == o {
						rt.Fatalf("%s is sent again: %s", r.UUID, b)
					}
				}
			}
			last := got
			if got, err = heard.Decode(c); err != nil {
				rt.Fatal(err)
			}
			if len(got) != len(now) || len(now) > 0 && !reflect.DeepEqual(got, now) {
				rt.Fatalf("arrived as %+v\nwas %+v", got, now)
			}
			if reflect.DeepEqual(now, before) && !Same(got, last) {
				rt.Fatal("nothing changed, and it is another list")
			}
			before = now
		}
	})
}

// TestMissingChangesAreNoticed checks that a receiver that has missed a delta rejects later ones,
// even if they are empty.
func TestMissingChangesAreNoticed(t *testing.T) {
	list := func(states ...string) (out []VolumeReport) {
		for i, s := range states {
			out = append(out, VolumeReport{UUID: string(rune('a' + i)), State: s})
		}
		return out
	}
	told := ListVolumes()
	var sent []*VolumeChanges
	for _, l := range [][]VolumeReport{list("serving"), list("serving", "error"), list("serving"), list("serving")} {
		sent = append(sent, told.Encode(l))
	}
	for name, c := range map[string]struct {
		order []int
		ok    bool
	}{
		"in order":         {[]int{0, 1, 2, 3}, true},
		"one is lost":      {[]int{0, 2}, false},
		"the last is lost": {[]int{0, 1, 3}, false},
		"the first":        {[]int{1}, false},
		"two change place": {[]int{0, 2, 1}, false},
		"one comes twice":  {[]int{0, 1, 1}, false},
		"the same twice":   {[]int{0, 1, 2, 3, 3}, false},
	} {
		heard := ListVolumes()
		var err error
		for _, i := range c.order {
			if _, err = heard.Decode(sent[i]); err != nil {
				break
			}
		}
		if (err == nil) != c.ok {
			t.Errorf("%s: %v", name, err)
		}
	}
}

type reporter struct {
	recorder
	vols []VolumeReport
}

func (r *reporter) Report(rep *Report) {
	r.mu.Lock()
	defer r.mu.Unlock()
	rep.Detail, _ = json.Marshal(StorageDetail{Applied: 7})
	rep.Volumes, rep.Sessions = r.vols, []api.Session{{TSIH: 3, Target: "t"}}
}

// TestReportsTravelAsDeltas checks that the control process receives the volumes and sessions.
func TestReportsTravelAsDeltas(t *testing.T) {
	r := &reporter{vols: []VolumeReport{{UUID: "a", State: "serving"}}}
	s, path := startWith(t, r)
	detail := func(raw json.RawMessage) (d StorageDetail) {
		if err := json.Unmarshal(raw, &d); err != nil {
			t.Error(err)
		}
		return d
	}
	now, err := Connect(t.Context(), path, ControlHello{Incarnation: 1})
	if err != nil {
		t.Fatal(err)
	}
	reports := make(chan Report, 16)
	go func() { _ = now.Run(func(r Report) { reports <- r }, func(Request) {}) }()
	t.Cleanup(func() { _ = now.Close() })
	s.Changed()
	if got := <-reports; len(got.Volumes) != 1 || got.Sessions[0].TSIH != 3 || detail(got.Detail).Volumes != nil ||
		detail(got.Detail).Applied != 7 {
		t.Errorf("%+v", got)
	}
	r.mu.Lock()
	r.vols = []VolumeReport{{UUID: "a", State: "serving"}, {UUID: "b", State: "error"}}
	r.mu.Unlock()
	s.Changed()
	got := <-reports
	// The worker also reports every second, so reports from before the change may come first.
	for end := time.Now().Add(time.Minute); len(got.Volumes) == 1 && time.Now().Before(end); {
		got = <-reports
	}
	if len(got.Volumes) != 2 || len(got.VolumeChanges.Other) != 1 || len(got.SessionChanges.Other) != 0 ||
		len(got.Sessions) != 1 {
		t.Errorf("%+v", got)
	}
}
