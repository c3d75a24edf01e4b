package maintenance

import (
	"slices"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// Each node serves one volume, and a host has a single session with n3, which holds the floating portal.
func TestHandoversLeaveAFloatingPortalWithItsHost(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		local    string
		replicas []string
		to       string
		want     []string
	}{
		"an old worker":            {"", []string{"n1", "n2", "n3"}, "n3", nil},
		"a new worker":             {"192.0.2.9:3260", []string{"n1", "n2", "n3"}, "n3", nil},
		"no replica on the holder": {"", []string{"n1", "n2"}, "", []string{"last_path"}},
		"the node's own portal":    {"192.0.2.3:3260", []string{"n1", "n2"}, "", nil},
	} {
		p := threeNodes()
		p.Storage.Volumes["u"].Config.ISR = c.replicas
		for _, n := range []string{"n2", "n3"} {
			p.Storage.Volumes[n] = &storage.Volume{Name: n, State: storage.Ready,
				Config: replica.Config{UUID: n, Primary: n, ISR: []string{n}}}
		}
		p.Members.Members["n3"].Takeover = map[string]string{"192.0.2.9": members.TakeoverServe}
		l := p.Leases["n3"]
		l.Sessions = append(l.Sessions, api.Session{Target: "other", Initiator: "single", Local: c.local})
		p.Leases["n3"] = l
		topology := withLUN(p)
		p.Storage.Targets["other"] = &storage.Target{LUNs: map[int]*storage.LUN{1: {Volume: "n2"}, 2: {Volume: "n3"}}}
		moves, found := planRestart(topology, "n1", []string{"storage"}, false)
		if to, _ := topology.keepPortals(moves); to["u"] != c.to || !slices.Equal(kinds(found), c.want) {
			t.Errorf("%s: got the destinations %v and %+v, want %q and %v", name, to, found, c.to, c.want)
		}
		to, _ := topology.keepPortalsInDrain(func(n string) bool { return n == "n1" })
		found = volumeObstacles(topology, "n1")
		if to["u"] != c.to || !slices.Equal(kinds(found), append(c.want, "primary?")) {
			t.Errorf("%s: a drain has the destinations %v and %+v, want %q and %v", name, to, found, c.to, c.want)
		}
	}
}

// n1 holds the floating portal, at which a host uses two volumes. Volume u has its other replica on n2.
func TestDrainMovesTheVolumesOfAFloatingPortalTogether(t *testing.T) {
	t.Parallel()
	for want, replicas := range map[string][]string{"n2": {"n1", "n3", "n2"}, "": {"n1", "n3"}} {
		p := threeNodes()
		p.Storage.Volumes["w"] = &storage.Volume{Name: "w", State: storage.Ready,
			Config: replica.Config{UUID: "w", Primary: "n1", ISR: replicas}}
		p.Storage.Targets = map[string]*storage.Target{"t": {IQN: "t",
			LUNs: map[int]*storage.LUN{0: {Target: "t", Volume: "u"}, 1: {Target: "t", Number: 1, Volume: "w"}}}}
		p.Members.Members["n1"].Takeover = map[string]string{"192.0.2.9": members.TakeoverServe}
		for n, l := range p.Leases {
			l.Volumes = append(l.Volumes, l.Volumes[0])
			l.Volumes[1].UUID, l.Sessions[0].Local = "w", "192.0.2.9:3260"
			if n != "n1" {
				l.Sessions = nil
			}
			p.Leases[n] = l
		}
		to, found := newTopology(p).keepPortalsInDrain(func(n string) bool { return n == "n1" })
		if to["u"] != want || to["w"] != want || (len(found) > 0) != (want == "") {
			t.Errorf("replicas on %v: got the destinations %v and %+v, want %q", replicas, to, found, want)
		}
	}
}
