package lockspaces

import (
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/lockspace"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// mountedView returns three voters with a volume on n1 and n2, whose primary is n1.
func mountedView(mounted, loggedIn string) *strandedInput {
	view := viewOf("n1", "n2", "n3", "n4")
	p := newStrandedInput(&view.NodeInput, view.Locks, nil, nil, nil)
	v := &storage.Volume{Name: "fs", Disk: &storage.Disk{Target: "disk", Shared: true}}
	v.Identity.NAA, v.Config.Primary, v.Config.ISR = "60", "n1", []string{"n1", "n2"}
	p.Storage, p.Voters = &storage.State{Volumes: map[string]*storage.Volume{"v": v}}, []string{"n1", "n2", "n3"}
	for n := range strings.FieldsSeq(mounted) {
		l := p.Leases[n]
		l.Mounts = []string{"demo:fs"}
		p.Leases[n] = l
		v.Disk.Hosts = append(v.Disk.Hosts, storage.DiskHost{Name: n, Member: true, Initiator: n})
		p.Locks.Claims = append(p.Locks.Claims, lockspace.Claim{Node: n, Kind: lockspace.SharedMount, Table: "demo:fs",
			Disk: lockspace.Disk{WWIDs: []string{"naa.60"}}})
	}
	l := p.Leases["n1"]
	l.Volumes = []ipc.VolumeReport{{State: "serving"}}
	for n := range strings.FieldsSeq(loggedIn) {
		l.Sessions = append(l.Sessions, api.Session{Target: "disk", Initiator: n})
	}
	p.Leases["n1"] = l
	return p
}

func TestAHostIsStrandedOnlyByItsOwnFault(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ mounted, loggedIn, want string }{
		"no fault":               {"n1 n2 n3", "n1 n2 n3", ""},
		"the link of one host":   {"n1 n2 n3", "n1 n3", "n2"},
		"the link of either end": {"n1 n2", "n1", ""},
		"a switch":               {"n2 n3 n4", "n4", ""},
		"the target":             {"n2 n3", "", ""},
		"the only host":          {"n2", "n3", ""},
	} {
		got := slices.Sorted(maps.Keys(strandedHosts(mountedView(c.mounted, c.loggedIn))))
		if strings.Join(got, " ") != c.want {
			t.Errorf("%s: the stranded hosts are %v, want %q", name, got, c.want)
		}
	}
}

func TestAClaimWithoutAMountStrandsNoHost(t *testing.T) {
	t.Parallel()
	p := mountedView("n1 n2 n3", "n1 n3")
	l := p.Leases["n2"]
	l.Mounts = nil
	p.Leases["n2"] = l
	if got := strandedHosts(p); len(got) > 0 {
		t.Errorf("the stranded hosts are %v", got)
	}
}

func TestAnEvictionCostsNoQuorumAndNoVolume(t *testing.T) {
	t.Parallel()
	for name, change := range map[string]func(*strandedInput){
		"a voter is down":       func(p *strandedInput) { delete(p.Leases, "n3") },
		"a voter is stopping":   func(p *strandedInput) { p.Stopping = map[string]bool{"n3": true} },
		"a voter is leaving":    func(p *strandedInput) { p.Members.Members["n3"].Status = members.Leaving },
		"the last replica":      func(p *strandedInput) { p.Storage.Volumes["v"].Config.ISR = []string{"n2"} },
		"a replica is required": func(p *strandedInput) { p.Storage.Volumes["v"].Config.MinInSync = 2 },
		"an exclusive disk": func(p *strandedInput) {
			p.Storage.Volumes["v"].Disk = &storage.Disk{Hosts: []storage.DiskHost{{Name: "n2", Member: true}}}
		},
	} {
		p := mountedView("", "")
		if !dispensable(p, "n2") {
			t.Fatal("a healthy cluster needs n2")
		}
		if change(p); dispensable(p, "n2") || !dispensable(p, "n4") {
			t.Errorf("%s: the cluster needs n2, and does not need n4", name)
		}
	}
}

func TestIncompleteEvidenceStrandsNoHost(t *testing.T) {
	t.Parallel()
	for name, change := range map[string]func(*strandedInput){
		"the primary is evicted":      func(p *strandedInput) { p.Members.Members["n1"].Status = members.Evicted },
		"the primary does not serve":  func(p *strandedInput) { p.Leases["n1"].Volumes[0].State = "opening" },
		"the other host has no lease": func(p *strandedInput) { delete(p.Leases, "n3") },
		"a process has the disk":      func(p *strandedInput) { p.Storage.Volumes["v"].Disk.Hosts[0].Process = "p" },
		"the volume is a plain LUN":   func(p *strandedInput) { p.Storage.Volumes["v"].Disk = nil },
		"two filesystems":             func(p *strandedInput) { p.Locks.Claims[1].Table, p.Leases["n3"].Mounts[0] = "demo:b", "demo:b" },
	} {
		p := mountedView("n2 n3", "n3")
		if strandedHosts(p)["n2"] == nil {
			t.Fatal("n2 is not stranded")
		}
		change(p)
		if got := strandedHosts(p); len(got) > 0 {
			t.Errorf("%s: the stranded hosts are %v", name, got)
		}
	}
}

func TestAStrandedLeaderChoosesALastingSuccessor(t *testing.T) {
	t.Parallel()
	drained := map[string]time.Time{"n3": time.Unix(1, 0)}
	if got := successor(&viewOf("n3", "n4", "n5").NodeInput, []string{"n2", "n3", "n4", "n5"}, drained); got != "n4" {
		t.Errorf("the successor is %q, want n4", got)
	}
}
