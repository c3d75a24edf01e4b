package status

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// TestVolumeStatus checks the status of a volume on n1 (primary), n2 and n3 as nodes and replicas
// fail and return.
func TestVolumeStatus(t *testing.T) {
	t.Parallel()
	const show, replace = "clusteradm volume status v1", "clusteradm volume replica replace v1 n2"
	for _, tc := range []struct {
		name    string
		change  func(p *View, v *storage.Volume)
		health  api.Health
		code    api.ProblemCode // "" if there is no problem
		command string
		next    string
		copies  string
	}{
		{"all is well", func(*View, *storage.Volume) {}, api.HealthOK, "", "",
			"n2", "n1 primary, n2 in-sync, n3 in-sync"},
		{"a replica is resyncing", func(p *View, v *storage.Volume) {
			v.Config.ISR, v.Config.Others = []string{"n1", "n3"}, []replica.Other{{Node: "n2", State: "stale"}}
			p.Leases["n1"].Volumes[0].Replica.Peers = []replica.Peer{{Node: "n2", Syncing: true, Dirty: 5, ETA: time.Minute}}
		}, api.HealthDegraded, api.ProblemVolumeDegraded, show, "n3", "n1 primary, n3 in-sync, n2 resyncing"},
		{"one replica is left", func(p *View, v *storage.Volume) {
			v.Config.ISR, v.Config.Others = []string{"n1"}, []replica.Other{{Node: "n2", State: "stale"},
				{Node: "n3", State: core.NewCopy}}
		}, api.HealthDegraded, api.ProblemVolumeDegraded, show, "", "n1 primary, n2 stale, n3 new"},
		{"a disk is broken", func(p *View, v *storage.Volume) {
			v.Config.ISR, v.Config.Others = []string{"n1", "n3"}, []replica.Other{{Node: "n2", State: "stale"}}
			p.Leases["n2"].Volumes[0] = ipc.VolumeReport{UUID: "u", State: "error", Error: "the backing store x is missing"}
		}, api.HealthDegraded, api.ProblemVolumeReplicaFailed, replace, "n3", "n1 primary, n3 in-sync, n2 stale"},
		{"a disk is full", func(p *View, v *storage.Volume) {
			v.Config.ISR, v.Config.Others = []string{"n1", "n3"}, []replica.Other{{Node: "n2", State: "stale"}}
			p.Leases["n1"].Volumes[0].Replica.Why = "n2 is not in sync: no space left on device"
		}, api.HealthDegraded, api.ProblemVolumeDegraded, show, "n3", "n1 primary, n3 in-sync, n2 stale"},
		{"a disk hangs", func(p *View, v *storage.Volume) {
			v.Config.ISR, v.Config.Others = []string{"n1", "n3"}, []replica.Other{{Node: "n2", State: "stale"}}
			p.Leases["n2"].Volumes[0].Replica.Why = core.Stalled + " for 5s"
		}, api.HealthDegraded, api.ProblemVolumeReplicaFailed, show, "n3", "n1 primary, n3 in-sync, n2 stale"},
		{"a replica cannot be created", func(p *View, v *storage.Volume) {
			v.State = storage.Creating
			p.Leases["n3"].Volumes[0] = ipc.VolumeReport{UUID: "u", State: "error", Error: "read-only file system"}
		}, api.HealthDegraded, api.ProblemVolumeCreating, show, "n2", "n1 primary, n2 in-sync, n3 in-sync"},
		{"a secondary is silent", func(p *View, _ *storage.Volume) { delete(p.Leases, "n2") },
			api.HealthDegraded, api.ProblemVolumeDegraded, "", "n3", "n1 primary, n2 in-sync, n3 in-sync"},
		{"the primary is silent", func(p *View, _ *storage.Volume) { delete(p.Leases, "n1") },
			api.HealthFaulted, api.ProblemVolumeFailingOver, show, "n2", "n1 primary, n2 in-sync, n3 in-sync"},
		{"the primary is evicted", func(p *View, _ *storage.Volume) {
			delete(p.Leases, "n1")
			p.Members.Members["n1"].Status = members.Evicted
		}, api.HealthFaulted, api.ProblemVolumeFailingOver, show, "n2", "n1 primary, n2 in-sync, n3 in-sync"},
		{"the only in-sync replica is lost", func(p *View, v *storage.Volume) {
			v.Config.ISR, v.Config.Others = []string{"n1"}, []replica.Other{{Node: "n2", State: "stale"},
				{Node: "n3", State: "stale"}}
			delete(p.Leases, "n1")
			p.Members.Members["n1"].Status = members.Fenced
		}, api.HealthFaulted, api.ProblemVolumeDown, show, "", "n1 primary, n2 stale, n3 stale"},
		{"it is being handed over", func(_ *View, v *storage.Volume) { v.Config.Preferred = "n3" }, api.HealthOK, "", "",
			"n3", "n1 primary, n2 in-sync, n3 in-sync"},
	} {
		v := &storage.Volume{Name: "v1", State: storage.Ready,
			Config: replica.Config{UUID: "u", Size: 1, Epoch: 3, Primary: "n1", ISR: []string{"n1", "n2", "n3"}}}
		p := View{Members: &members.State{Members: map[string]*members.Record{}}, Leases: map[string]lease.Seen{},
			Storage: &storage.State{Volumes: map[string]*storage.Volume{"u": v}}}
		for _, n := range []string{"n1", "n2", "n3"} {
			p.Members.Members[n] = &members.Record{Name: n, Status: members.Member}
			state, role := "standby", core.Standby
			if n == "n1" {
				state, role = "serving", core.Serving
			}
			p.Leases[n] = lease.Seen{Left: time.Second, Renewed: true, Renewal: lease.Renewal{
				Volumes: []ipc.VolumeReport{{UUID: "u", State: state, Replica: &replica.State{Role: role}}}}}
		}
		tc.change(&p, v)
		a := Volumes(p)[0]
		var copies []string
		for _, r := range a.Members {
			copies = append(copies, r.Node+" "+r.State)
		}
		if a.Health != tc.health || (a.Cause == "") != (tc.code == "") || a.Next != tc.next ||
			strings.Join(copies, ", ") != tc.copies {
			t.Errorf("%s: %s (%s), next %q, copies %v", tc.name, a.Health, a.Cause, a.Next, copies)
		}
		if tc.code != "" {
			checkVolumeProblem(t, tc.name, p, wantProblem{tc.code, "v1", tc.health, tc.command})
		}
		if i := slices.IndexFunc(a.Members, func(r api.Replica) bool {
			return r.Node == "n2"
		}); tc.name == "a replica is resyncing" &&
			(a.Members[i].Dirty != 5 || a.Members[i].ETA != time.Minute) {
			t.Errorf("%+v", a.Members[i])
		}
	}
}

// Repaired blocks are counted on the damaged replica, regardless of which node found them.
func TestRepairedBlocks(t *testing.T) {
	t.Parallel()
	v := &storage.Volume{Name: "v1", State: storage.Ready,
		Config: replica.Config{UUID: "u", Size: 1, Epoch: 3, Primary: "n1", ISR: []string{"n1", "n2"}}}
	p := View{Members: &members.State{}, Leases: map[string]lease.Seen{},
		Storage: &storage.State{Volumes: map[string]*storage.Volume{"u": v}}}
	for n, st := range map[string]replica.State{
		"n1": {Role: core.Serving, Repaired: 9, Mended: 2, Peers: []replica.Peer{{Node: "n2", Mended: 7}}},
		// from its time as the primary
		"n2": {Role: core.Standby, Repaired: 5, Mended: 1, Peers: []replica.Peer{{Node: "n1", Mended: 4}}},
	} {
		p.Leases[n] = lease.Seen{Left: time.Second,
			Renewal: lease.Renewal{Volumes: []ipc.VolumeReport{{UUID: "u", Replica: &st}}}}
	}
	for _, r := range Volumes(p)[0].Members {
		if want := map[string]int64{"n1": 6, "n2": 8}[r.Node]; r.Repaired != want {
			t.Errorf("%s: %d blocks were repaired, want %d", r.Node, r.Repaired, want)
		}
	}
}

// After a power cut, the returning replicas may wait for one that never returns. An operator who
// follows the advice in status gets the volume back.
func TestAdviceAfterAPowerCut(t *testing.T) {
	t.Parallel()
	p := viewWithReplicas(replica.Config{Epoch: 3, Primary: "n1", ISR: []string{"n1", "n2"}},
		map[string]replica.State{"n2": {Role: core.Standby}})
	p.Storage.Workers["n1"] = &storage.Worker{Incarnation: "w"}
	const force = "clusteradm volume recover v1 --from n2"
	checkVolumeProblem(t, "n2 takes over", p, faulted(api.ProblemVolumeFailingOver, "v1", "clusteradm volume status v1"))
	p.Leases["n2"].Volumes[0].Replica.Role, p.Leases["n2"].Volumes[0].Replica.Why = core.Suspended, "power was lost"
	x := checkVolumeProblem(t, "n1 may be alive", p, faulted(api.ProblemVolumeSuspended, "v1", "clusteradm fence_manual n1"))
	if !strings.Contains(x.Action, force) {
		t.Errorf("the action does not name the second command: %+v", x)
	}
	p.Storage.Workers["n1"].Incarnation = ""
	checkVolumeProblem(t, "n1 is known to be dead", p, faulted(api.ProblemVolumeSuspended, "v1", force))
}

// A replica that has only lost its power needs no promotion, but a revocation of the other node is not enough.
func TestAPowerCutNeedsOnlyAConfirmedReset(t *testing.T) {
	t.Parallel()
	p := viewWithReplicas(replica.Config{Epoch: 3, Primary: "n1", ISR: []string{"n1", "n2"}},
		map[string]replica.State{"n2": {Role: core.Suspended, Suspect: true, Why: "power was lost"}})
	for _, c := range []struct {
		name   string
		worker storage.Worker
		want   string
	}{
		{"n1 may be alive", storage.Worker{Incarnation: "w"}, "clusteradm fence_manual n1"},
		{"n1 is revoked", storage.Worker{}, "clusteradm fence_manual n1"},
		{"n1 is off", storage.Worker{Control: storage.ControlOfResetNode}, "clusteradm volume status v1"},
	} {
		p.Storage.Workers["n1"] = &c.worker
		checkVolumeProblem(t, c.name, p, faulted(api.ProblemVolumeSuspended, "v1", c.want))
	}
}

// A replica that was rolled back has started alone. Status names the replica that it waits for, and
// what to do if that replica never returns.
func TestStatusOfARolledBackReplica(t *testing.T) {
	t.Parallel()
	v := &storage.Volume{Name: "v1", State: storage.Ready,
		Config: replica.Config{UUID: "u", Size: 1, Epoch: 3, Primary: "n1", ISR: []string{"n1", "n2"}}}
	p := View{Members: &members.State{Members: map[string]*members.Record{"n1": {Name: "n1", Status: members.Member},
		"n2": {Name: "n2", Status: members.Evicted}}},
		Storage: &storage.State{Volumes: map[string]*storage.Volume{"u": v},
			Workers: map[string]*storage.Worker{"n2": {Incarnation: "w"}}},
		Leases: map[string]lease.Seen{"n1": {Left: time.Second, Renewed: true, Renewal: lease.Renewal{Volumes: []ipc.VolumeReport{
			{UUID: "u", State: "opening", Replica: &replica.State{Role: core.Suspended, Why: "its disk was rolled back"}}}}}}}
	const force = "clusteradm volume recover v1 --from n1"
	x := checkVolumeProblem(t, "n2 may be alive", p, faulted(api.ProblemVolumeSuspended, "v1", "clusteradm fence_manual n2"))
	if !strings.Contains(x.Action, force) {
		t.Errorf("the action does not name the second command: %+v", x)
	}
	p.Storage.Workers["n2"].Incarnation = ""
	checkVolumeProblem(t, "n2 is known to be dead", p, faulted(api.ProblemVolumeSuspended, "v1", force))
}

// After a power cut, the primary and another replica are back and wait for a third that never
// returns. The operator must not be asked to confirm that the primary is off.
func TestStatusOfAPrimaryThatWaits(t *testing.T) {
	t.Parallel()
	v := &storage.Volume{Name: "v1", State: storage.Ready,
		Config: replica.Config{UUID: "u", Size: 1, Epoch: 3, Primary: "n1", ISR: []string{"n1", "n2", "n3"}}}
	p := View{Members: &members.State{Members: map[string]*members.Record{}}, Leases: map[string]lease.Seen{},
		Storage: &storage.State{Volumes: map[string]*storage.Volume{"u": v},
			Workers: map[string]*storage.Worker{"n3": {Incarnation: "w"}}}}
	for _, n := range []string{"n1", "n2"} {
		p.Members.Members[n] = &members.Record{Name: n, Status: members.Member}
		p.Leases[n] = lease.Seen{Left: time.Second, Renewed: true, Renewal: lease.Renewal{Volumes: []ipc.VolumeReport{
			{UUID: "u", State: "opening", Replica: &replica.State{Role: core.Suspended, Why: "power was lost"}}}}}
	}
	for _, want := range []string{"clusteradm fence_manual n3", "clusteradm volume recover v1 --from n1"} {
		checkVolumeProblem(t, want, p, faulted(api.ProblemVolumeSuspended, "v1", want))
		p.Storage.Workers["n3"].Incarnation = "" // the operator has confirmed that n3 is off
	}
}

// Replicas may wait for each other even if all are present. After a power loss that resolves
// automatically. If all disks were rolled back, an operator must choose the right replica.
func TestStatusOfSuspendedReplicas(t *testing.T) {
	t.Parallel()
	v := &storage.Volume{Name: "v1", State: storage.Ready,
		Config: replica.Config{UUID: "u", Size: 1, Epoch: 3, Primary: "n1", ISR: []string{"n1", "n2"}}}
	for suspect, want := range map[bool]string{true: "clusteradm volume status v1",
		false: "clusteradm volume recover v1 --from n1"} {
		p := View{Members: &members.State{Members: map[string]*members.Record{}}, Leases: map[string]lease.Seen{},
			Storage: &storage.State{Volumes: map[string]*storage.Volume{"u": v}}}
		for _, n := range v.Config.ISR {
			p.Members.Members[n] = &members.Record{Name: n, Status: members.Member}
			p.Leases[n] = lease.Seen{Left: time.Second, Renewed: true, Renewal: lease.Renewal{Volumes: []ipc.VolumeReport{
				{UUID: "u", State: "opening", Replica: &replica.State{Role: core.Suspended, Suspect: suspect,
					Blank: !suspect, Why: "waiting for the other replica"}}}}}
		}
		checkVolumeProblem(t, fmt.Sprint("power loss ", suspect), p, faulted(api.ProblemVolumeSuspended, "v1", want))
	}
}
