package storage

import (
	"fmt"
	"net/netip"
	"testing"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// Discovery at n1 lists the portals of the nodes that have a replica, including a node that is
// temporarily down.
func TestDiscoveryNamesOtherNodes(t *testing.T) {
	t.Parallel()
	node := func(i int, status members.Status, more ...string) *members.Record {
		return &members.Record{Name: fmt.Sprint("n", i), Index: i, Status: status, Roles: members.Roles{Storage: true},
			Addresses: members.Addresses{ISCSI: []string{fmt.Sprintf("10.0.0.%d:3260", i)}}, Portals: more}
	}
	two := node(2, members.Member, "[fd00::2]:3260", "10.0.0.99:3260")
	two.Takeover = map[string]string{"10.0.0.99": members.TakeoverServe, "10.0.0.2": members.TakeoverReset}
	want := &desired{node: "n1",
		members: members.State{Members: map[string]*members.Record{"n1": node(1, members.Member), "n2": two,
			"n3": node(3, members.Fenced), "n4": node(4, members.Member), "n5": node(5, members.Left)}}}
	v := &fsmstorage.Volume{}
	v.Config.Primary, v.Config.ISR, v.Config.Others = "n2", []string{"n2", "n1"}, []core.Other{{Node: "n3"}}
	want.storage = fsmstorage.State{Volumes: map[string]*fsmstorage.Volume{"v": v}, Targets: map[string]*fsmstorage.Target{
		"eui.02004567a425678d": {LUNs: map[int]*fsmstorage.LUN{1: {Volume: "v"}}}, "iqn.empty": {}}}
	w := &worker{}
	ask := func(at string) string {
		return fmt.Sprint(w.otherPortals(netip.MustParseAddr(at), []string{"eui.02004567A425678D", "iqn.empty", "iqn.gone"}))
	}
	if got := ask("10.0.0.1"); got != "[]" {
		t.Errorf("before it knows the cluster: %s", got)
	}
	w.mu.want = want
	const all = "[[10.0.0.2:3260,2 [fd00::2]:3260,2 10.0.0.3:3260,3]" +
		" [10.0.0.2:3260,2 [fd00::2]:3260,2 10.0.0.3:3260,3 10.0.0.4:3260,4] []]"
	if got := ask("10.0.0.1"); got != all {
		t.Errorf("%s\nwant %s", got, all)
	}
	if got := ask("::ffff:10.0.0.99"); got != "[]" {
		t.Errorf("to a host with one path: %s", got)
	}
}

// Discovery adds each node's address in the subnet of the request, unless that address is ambiguous or floats.
func TestDiscoveryAddsTheNetworkOfTheRequest(t *testing.T) {
	t.Parallel()
	all, nodes := map[string][]ipc.NetworkPortal{}, map[string]*members.Record{}
	for i := 1; i <= 3; i++ {
		name := fmt.Sprint("n", i)
		nodes[name] = &members.Record{Name: name, Index: i, Status: members.Member, Roles: members.Roles{Storage: true},
			Addresses: members.Addresses{ISCSI: []string{fmt.Sprintf("10.0.0.%d:3260", i)}}}
		for _, prefix := range []string{fmt.Sprintf("10.0.0.%d/24", i), fmt.Sprintf("10.0.1.%d/24", i),
			fmt.Sprintf("fd00::%d/64", i), "10.0.2.15/24"} {
			all[name] = append(all[name], ipc.NetworkPortal{Prefix: prefix, Port: 3260})
		}
	}
	nodes["n3"].Takeover = map[string]string{"10.0.1.99": members.TakeoverServe}
	all["n3"] = append(all["n3"], ipc.NetworkPortal{Prefix: "10.0.1.99/24", Port: 3260})
	var features ipc.FeatureReports
	features.Add(ipc.ListenFeature, all)
	w := &worker{}
	w.mu.want = &desired{node: "n1", members: members.State{Members: nodes}, features: features,
		storage: fsmstorage.State{Targets: map[string]*fsmstorage.Target{"iqn.empty": {}}}}
	const recorded = "[[10.0.0.2:3260,2 10.0.0.3:3260,3]]"
	for at, want := range map[string]string{"10.0.0.1": recorded, "10.0.2.15": recorded, "10.0.2.16": recorded,
		"10.0.1.1": "[[10.0.1.2:3260,2 10.0.0.2:3260,2 10.0.1.3:3260,3 10.0.0.3:3260,3]]",
		"fd00::1":  "[[[fd00::2]:3260,2 10.0.0.2:3260,2 [fd00::3]:3260,3 10.0.0.3:3260,3]]",
	} {
		if got := fmt.Sprint(w.otherPortals(netip.MustParseAddr(at), []string{"iqn.empty"})); got != want {
			t.Errorf("at %s: %s\nwant %s", at, got, want)
		}
	}
}
