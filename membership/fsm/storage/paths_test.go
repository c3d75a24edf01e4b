package storage

import (
	"fmt"
	"reflect"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
)

func TestPathsOutliveSessionsButNotLUNs(t *testing.T) {
	t.Parallel()
	l := newLabWithTargets(t)
	check := func(want HostPaths) {
		t.Helper()
		got := *l.s.Paths[iqnA]["h"]
		want.Target, want.Initiator, want.Changed = iqnA, "h", got.Changed
		if !reflect.DeepEqual(got, want) || l.s.checkPaths() != nil {
			t.Fatalf("got %+v, want %+v", got, want)
		}
	}
	add := func(h HostPaths) {
		h.Target, h.Initiator = iqnA, "h"
		l.must(PathsAdd{Hosts: []HostPaths{h, {Target: "iqn.deleted", Initiator: "h"}}})
	}
	add(HostPaths{Nodes: []string{"n2"}, LUNs: []int{1, 7}})
	before := l.Shared()
	add(HostPaths{Nodes: []string{"n1"}, Stranded: []int{1}})
	check(HostPaths{Nodes: []string{"n1", "n2"}, LUNs: []int{1}, Stranded: []int{1}})
	add(HostPaths{LUNs: []int{1}})
	check(HostPaths{Nodes: []string{"n1", "n2"}, LUNs: []int{1}})
	l.must(LunDelete{Target: iqnA, Number: 1})
	check(HostPaths{Nodes: []string{"n1", "n2"}})
	if len(before.Paths[iqnA]["h"].Nodes) != 1 {
		t.Error("an earlier view has changed")
	}

	if l.do(PathsForget{Initiator: "h", Target: iqnB}) == nil {
		t.Error("a record that does not exist was forgotten")
	}
	l.must(PathsAdd{Hosts: []HostPaths{{Target: iqnB, Initiator: "other"}}})
	l.must(PathsForget{Initiator: "h"}, TargetDelete{IQN: iqnB})
	if l.s.Paths != nil {
		t.Errorf("records remain: %v", l.s.Paths)
	}
}

func TestFullTargetLosesItsOldestRecord(t *testing.T) {
	t.Parallel()
	l := newLabWithTargets(t)
	l.must(PathsAdd{Hosts: []HostPaths{{Target: iqnA, Initiator: "oldest"}}})
	var more PathsAdd
	for i := range MaxRecordedHosts {
		more.Hosts = append(more.Hosts, HostPaths{Target: iqnA, Initiator: fmt.Sprint(i)})
	}
	l.must(more)
	if hosts := l.s.Paths[iqnA]; len(hosts) != MaxRecordedHosts || hosts["oldest"] != nil {
		t.Errorf("%d records, and the oldest is %v", len(hosts), hosts["oldest"])
	}
}

// A withdrawal that was decided on an earlier state must leave a later request alone.
func TestWithdrawalClearsOnlyItsRequest(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		present VolumePrefer
		want    string
	}{
		"the same request": {VolumePrefer{UUID: volID, Node: "n1"}, ""},
		"a later request":  {VolumePrefer{UUID: volID, Node: "n2"}, "n2"},
		"a later pin":      {VolumePrefer{UUID: volID, Node: "n1", Stay: true}, "n1"},
	} {
		l := newLab(t)
		l.must(c.present, VolumePrefer{UUID: volID}.Withdrawing("n1", clusterformat.Withdrawals))
		if v := l.vol(); v.Config.Preferred != c.want || v.Stay != c.present.Stay {
			t.Errorf("after %s, the volume prefers %q (stay: %v), want %q", name, v.Config.Preferred, v.Stay, c.want)
		}
	}
	if _, _, version := (VolumePrefer{}).Withdrawing("n1", clusterformat.Withdrawals-1).FSMKind(); version != 1 {
		t.Errorf("an older cluster format gets version %d of the command", version)
	}
}

func TestPreferenceAppliesToTheGroup(t *testing.T) {
	t.Parallel()
	l := newLabWithTargets(t)
	for _, id := range []string{"free", "pinned", "behind"} {
		v := l.vol().Clone()
		v.Name, v.Config.UUID = id, id
		l.s.Volumes[id] = &v
		l.must(LunCreate{Request: id, Target: iqnA, Number: NextFree, Volume: id})
	}
	behind := &l.s.Volumes["behind"].Config
	behind.ISR[1], behind.Others[0].Node = "n3", "n2"
	l.must(VolumePrefer{UUID: "pinned", Node: "n1", Stay: true}, AddressBind{Target: iqnA, Address: "192.0.2.1"})
	l.must(VolumePrefer{UUID: volID, Node: "n2", Stay: true})
	for id, want := range map[string]string{volID: "n2", "free": "n2", "pinned": "n1", "behind": ""} {
		if v := l.s.Volumes[id]; v.Config.Preferred != want || v.Stay != (id == volID || id == "pinned") {
			t.Errorf("%s prefers %q (stay: %v), want %q", id, v.Config.Preferred, v.Stay, want)
		}
	}
	if !l.s.PinWaits(l.vol()) || l.s.PinWaits(l.s.Volumes["pinned"]) {
		t.Error("exactly the pin to the node on which a volume is catching up must wait")
	}
}
