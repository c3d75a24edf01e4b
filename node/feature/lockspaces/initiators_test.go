package lockspaces

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/fence/drive"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/detect"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/localnode/localnodetest"
	"github.com/blockhouse-san/blockhouse/node/feature"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// The acknowledgments of the targets complete a fence only if they cover every name of the node.
func TestTargetFenceCoversEveryInitiator(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		what       string
		ofN1       string // the initiator name that n1 uses
		otherSAN   bool   // n2 is logged in to the target of another cluster only
		wantClosed bool
	}{
		{"a unique name", "iqn.n1", false, true},
		{"a clone", "iqn.n2", false, false},
		{"a clone that uses another cluster", "iqn.n2", true, true},
	} {
		t.Run(c.what, func(t *testing.T) {
			t.Parallel()
			h := localnodetest.Lead(t, t.TempDir(), env.Real{})
			localnodetest.Populate(t, h.Raft, "n2")
			volume := localnodetest.Volume(t, h.Raft, "n1")
			activateFormat(t, h)
			lo := &lockspaces{Deps: feature.Deps{Base: h.Base(), Raft: h.Raft, Table: lease.NewTable(detect.Config{}, env.Real{})}}
			var target string
			h.Cluster().Read(func(v machines.View) { target = v.Storage.Shared().AllLUNs()[volume][0].Target })
			report := func(node, target, name string) {
				body, err := json.Marshal(ipc.LockspaceRequest{Incarnation: 1,
					Initiators: &ipc.Initiators{Logins: []ipc.Login{{Target: target, Initiator: name}}}})
				if err == nil {
					_, err = lo.handleRequest(t.Context(), node, ipc.Request{Kind: ipc.LocksBeyond, Body: body})
				}
				if err != nil {
					t.Fatal(err)
				}
			}
			report("n1", target, c.ofN1)
			if c.otherSAN {
				target = "iqn.2026-01.test:elsewhere"
			}
			report("n2", target, "iqn.n2")
			before := h.Cluster().Index()
			if report("n2", target, "iqn.n2"); h.Cluster().Index() != before {
				t.Error("a repeated report costs an entry in the Raft log")
			}

			now := time.Unix(1e9, 0)
			localnodetest.Must(t, h.Raft, members.Evict{Now: now, Node: "n2", Incarnation: 1, BootID: "b", Reason: "silent"})
			localnodetest.Must(t, h.Raft,
				fencing.CutAck{Victim: "n2", Epoch: fence(h), By: "n1", Incarnation: 1, Volumes: []string{volume}})
			var act drive.Act
			h.Cluster().Read(func(v machines.View) {
				act = new(drive.Leader).Step(v, drive.Seen{Leader: "n1", Wall: now})[0].Act
			})
			if (act.Close != nil) != c.wantClosed || !c.wantClosed && !strings.Contains(act.Why, "LUNs as iqn.n2, which") {
				t.Errorf("closed: %v, waiting for %s", act.Close != nil, act.Why)
			}
		})
	}
}

// The configured names count only if a target could admit them.
func TestConfiguredInitiatorsCountForPlainTargets(t *testing.T) {
	t.Parallel()
	st := &storage.State{Targets: map[string]*storage.Target{"iqn.disk": {}, "iqn.plain": {}},
		Volumes: map[string]*storage.Volume{"u": {Disk: &storage.Disk{Target: "iqn.disk"}}}}
	all := &members.State{Removed: map[string]*members.Tombstone{"n2#2": {RevokedInitiators: "iqn.file"}}}
	for _, c := range []struct {
		node, target string
		want         []string
	}{
		{"n1", "iqn.disk", nil}, {"n1", "iqn.plain", []string{"iqn.file"}}, {"n1", "iqn.foreign", nil},
		{"n2", "iqn.foreign", []string{"iqn.file"}}, // the name is still revoked for the earlier n2
	} {
		got := namesInUse(all, st, &members.Record{Name: c.node, InitiatorName: "iqn.Own"},
			&ipc.Initiators{Logins: []ipc.Login{{Target: c.target, Initiator: "iqn.own"}}, Configured: []string{"iqn.file"}})
		if !slices.Equal(got, c.want) {
			t.Errorf("%s at %s: got %q, want %q", c.node, c.target, got, c.want)
		}
	}
}

func TestCompareWithTargets(t *testing.T) {
	t.Parallel()
	var sessions []api.Session
	for _, x := range [][3]string{
		{"n1", "192.0.2.2:1", "iqn.kernel"}, {"n1", "[::ffff:192.0.2.2]:2", "iqn.Tool"}, {"n2", "127.0.0.1:3", "iqn.local"},
		{"n1", "192.0.2.9:4", "iqn.cloned"}, {"n1", "127.0.0.1:5", "iqn.retired"}, {"n1", "192.0.2.9:6", "iqn.unrelated"},
		{"n1", "192.0.2.2:7", "iqn.own"},
	} {
		sessions = append(sessions, api.Session{Node: x[0], Address: x[1], Initiator: x[2], Target: "iqn.t"})
	}
	rec := &members.Record{Name: "n2", InitiatorName: "iqn.own", OtherInitiators: []string{"iqn.retired"}}
	names, elsewhere := compareWithTargets(rec, []string{"iqn.cloned", "iqn.kernel"}, []string{"192.0.2.2"}, sessions, true)
	if !slices.Equal(names, []string{"iqn.cloned", "iqn.kernel", "iqn.local", "iqn.tool"}) ||
		!slices.Equal(elsewhere, []string{"iqn.cloned", "iqn.retired"}) {
		t.Errorf("names %q, used elsewhere %q", names, elsewhere)
	}
	names, _ = compareWithTargets(rec, []string{"iqn.kernel"}, []string{"192.0.2.2"}, sessions, false)
	if !slices.Equal(names, []string{"iqn.kernel"}) {
		t.Errorf("the fence of a node with guests would revoke %q", names)
	}
}
