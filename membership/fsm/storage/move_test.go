package storage

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

// A volume on shared disks moves to another node only when the previous primary can no longer write
// (SAFETY §1.3). Either its storage worker is dead, or it has handed the volume over itself.
func TestSharedVolumeMoveRules(t *testing.T) {
	t.Parallel()
	lost := WorkerSet{Node: "n1", Incarnation: 1, Control: 1, Seq: 2}
	silent := WorkerSet{Node: "n1", Incarnation: 1, Control: 1, Seq: 2, Worker: "w1b"}
	give := VolumePrefer{UUID: volID, Node: "n2"}
	for _, tc := range []struct {
		name   string
		before []fsm.Command
		move   VolumeMove
		why    string // expected reason for the refusal
	}{
		{"the worker lives", nil, VolumeMove{Node: "n2"}, "may still write"},
		{"another one of the node lives", []fsm.Command{silent}, VolumeMove{Node: "n2"}, "may still write"},
		{"it is dead", []fsm.Command{lost}, VolumeMove{Node: "n2"}, ""},
		{"for no member", []fsm.Command{lost}, VolumeMove{Node: "n9"}, "not an active member"},
		{"for itself", []fsm.Command{lost}, VolumeMove{Node: "n1"}, "already"},
		{"it was given away", []fsm.Command{give}, VolumeMove{Node: "n2", By: "n1", Epoch: 6}, ""},
		{"that was before", []fsm.Command{give}, VolumeMove{Node: "n2", By: "n1", Epoch: 5}, "epoch is 6"},
		{"to somebody else", []fsm.Command{give}, VolumeMove{Node: "n3", By: "n1", Epoch: 6}, "requested a handover to n3"},
		{"by somebody else", []fsm.Command{give}, VolumeMove{Node: "n2", By: "n3", Epoch: 6}, "requested a handover to n2"},
		{"unasked", nil, VolumeMove{Node: "n2", By: "n1"}, "requested a handover to n2"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			l := newLab(t)
			v := l.vol()
			v.Store, v.LV, v.Copies = "lvm:vg0/data", "lv-1", []string{"n1"}
			v.Config.ISR, v.Config.Others = []string{"n1"}, nil
			for _, c := range tc.before {
				if err := l.do(c); err != nil {
					t.Fatal(err)
				}
			}
			tc.move.Request, tc.move.UUID = "r", volID
			if tc.move.Epoch == 0 {
				tc.move.Epoch = l.vol().Config.Epoch
			}
			err := l.do(tc.move)
			if tc.why != "" {
				if err == nil || !strings.Contains(err.Error(), tc.why) {
					t.Errorf("%v; want %q", err, tc.why)
				}
				return
			}
			c := &l.vol().Config
			if err != nil || c.Primary != "n2" || !slices.Equal(c.ISR, []string{"n2"}) || !l.vol().Made("n2") ||
				c.Preferred != "" {
				t.Errorf("%v: %+v", err, l.vol())
			}
			if err := l.do(tc.move); err != nil || l.vol().Config.Epoch != tc.move.Epoch+1 {
				t.Errorf("repeated: %v, epoch %d", err, l.vol().Config.Epoch)
			}
		})
	}

	l := newLab(t)
	if err := l.do(lost); err != nil {
		t.Fatal(err)
	}
	err := l.do(VolumeMove{Request: "r", UUID: volID, Epoch: 5, Node: "n3"})
	if err == nil || !strings.Contains(err.Error(), "its data is on n1") {
		t.Errorf("a volume with copies: %v", err)
	}
}

// A shared logical volume backs only one volume, whichever node the request names.
func TestSharedVolumeIsUnique(t *testing.T) {
	t.Parallel()
	s := &State{Volumes: map[string]*Volume{"a": {Name: "a"}, "b": {Name: "b", LV: "lv-1"}}}
	if v := s.VolumeOfLV("lv-1"); v == nil || v.Name != "b" || s.VolumeOfLV("") != nil || s.VolumeOfLV("lv-2") != nil {
		t.Errorf("%+v", v)
	}
}

// The primary of a deleted volume on shared disks has closed it and may have left the cluster
// since. Another node then serves the volume when it is undeleted.
func TestSharedVolumeIsUndeletedOnAnotherNode(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	v := l.vol()
	v.Store, v.LV, v.Copies = "lvm:vg0/data", "lv-1", []string{"n1"}
	v.Config.ISR, v.Config.Others = []string{"n1"}, nil
	l.must(VolumeRemove{UUID: volID, Keep: &Keep{At: deletedAt, Until: deletedAt.Add(time.Hour)}})
	l.must(VolumeRemoved{UUID: volID, Epoch: l.vol().Config.Epoch})
	l.NodeChanged(l.index, fsm.NodeEvent{What: fsm.NodeRemoved, Node: "n1"})
	l.must(VolumeUndelete{Request: "u", UUID: volID, Name: "v1", Node: "n2"})
	c := &l.vol().Config
	if c.Primary != "n2" || !slices.Equal(c.ISR, []string{"n2"}) || !l.vol().Made("n2") || l.vol().State != Ready {
		t.Errorf("%+v", l.vol())
	}
}
