package storage

import (
	"slices"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

// outsiders is a Members that reports which nodes are fenced.
type outsiders struct {
	members
	fenced map[string]bool
}

func (o outsiders) IsOut(node string) bool { return o.fenced[node] }

func diskLab(t *testing.T) (*lab, map[string]bool) {
	l, fenced := newLab(t), map[string]bool{}
	l.members = outsiders{fenced: fenced}
	return l, fenced
}

const diskIQN = "iqn.2026-11.io.blockhouse:c.disk.v1"

func attachOf(host string) DiskAttach {
	return DiskAttach{Volume: volID, Target: diskIQN, Host: host, Member: true, Initiator: "iqn.2026-11.x:" + host,
		Account: "disk:v1@" + host, Sealed: make([]byte, 40), Key: "0011223344556677"}
}

// holders returns the initiators that may log in to the volume, according to the record that the
// targets enforce.
func (l *lab) holders() string {
	t := l.s.Targets[diskIQN]
	if t == nil {
		return ""
	}
	return strings.Join(t.ACL.Initiators, " ")
}

func (l *lab) refused(c fsm.Command, why string) {
	l.t.Helper()
	was := l.holders()
	if err := l.do(c); err == nil || !strings.Contains(err.Error(), why) {
		l.t.Errorf("%+v: %v; want %q", c, err, why)
	}
	if l.holders() != was {
		l.t.Errorf("a refusal lets %q in, not %q", l.holders(), was)
	}
}

// One host has a volume until it detaches the volume or can no longer write.
func TestOneHostHasADisk(t *testing.T) {
	t.Parallel()
	l, fenced := diskLab(t)
	l.must(attachOf("h1"))
	if got := l.holders(); got != "iqn.2026-11.x:h1" {
		t.Fatalf("%q may log in", got)
	}
	if lun := l.s.Targets[diskIQN].LUNs[DiskLUN]; lun == nil || lun.Volume != volID {
		t.Errorf("the LUN is %+v", lun)
	}
	was := l.vol().Changed
	l.must(attachOf("h1"))
	if l.vol().Changed != was {
		t.Error("attached again, it changed")
	}

	l.refused(attachOf("h2"), "h1 has attached the disk")
	shared := attachOf("h2")
	shared.Shared = true
	l.refused(shared, "h1 has attached the disk")
	outside := attachOf("h1")
	outside.Member = false
	l.refused(outside, "a different host")
	l.refused(LunCreate{Request: "r", Target: diskIQN, Number: 2, Volume: volID}, "disk v1, which is attached to h1")
	l.refused(ACLAdd{Target: diskIQN, ACL: ACL{Open: true}}, "disk v1, which is attached to h1")
	l.refused(TargetDelete{IQN: diskIQN, Force: true}, "disk v1, which is attached to h1")
	l.refused(VolumeRemove{UUID: volID}, "attached as a disk to h1")
	l.refused(DiskDetach{Volume: volID, Host: "h2"}, "has not attached the disk")
	l.must(TargetCreate{Request: "t", IQN: "iqn.2026-11.x:open", ACL: ACL{Open: true}})
	l.refused(LunCreate{Request: "r", Target: "iqn.2026-11.x:open", Number: 1, Volume: volID}, "attached as a disk to h1")
	if why, _ := l.NodeUse("h1", fsm.NodeLeaves); !strings.Contains(why, "v1") {
		t.Errorf("h1 may leave: %q", why)
	}

	fenced["h1"] = true
	l.must(attachOf("h2"))
	if got := l.holders(); got != "iqn.2026-11.x:h2" {
		t.Errorf("after the fence %q may log in", got)
	}
	fenced["h1"] = false
	l.refused(attachOf("h1"), "h2 has attached the disk")

	l.must(DiskDetach{Volume: volID, Host: "h2"})
	if l.s.Targets[diskIQN] != nil || len(l.s.Accounts) != 0 || len(l.s.LUNsOf(volID)) != 0 {
		t.Errorf("left behind: %+v, %+v", l.s.Targets, l.s.Accounts)
	}
}

// A new node that reuses a removed node's name does not inherit its disks and secrets.
func TestRemovedNodesHaveNoDisks(t *testing.T) {
	t.Parallel()
	l, _ := diskLab(t)
	l.must(attachOf("h1"))
	l.NodeChanged(l.index, fsm.NodeEvent{What: fsm.NodeRemoved, Node: "h1"})
	if l.holders() != "" || len(l.s.Accounts) != 0 {
		t.Errorf("%q may log in, with %v", l.holders(), l.s.Accounts)
	}
	l.must(attachOf("h2"))
}

// A host's stale cached data must not overwrite what other hosts have written since.
func TestAStaleHostGetsNoDisk(t *testing.T) {
	t.Parallel()
	l, fenced := diskLab(t)
	l.must(attachOf("h1"))
	mounted := attachOf("h1")
	mounted.InUse, mounted.Grant = true, l.vol().Disk.Grant

	l.must(DiskDetach{Volume: volID, Host: "h1"})
	l.must(mounted) // no other host had the disk in the meantime
	fenced["h1"] = true
	l.must(attachOf("h2"))
	l.must(DiskDetach{Volume: volID, Host: "h2"})
	fenced["h1"] = false
	l.refused(mounted, "lost access while it was using the disk")
	l.must(attachOf("h1"))
	l.refused(mounted, "lost access while it was using the disk")
}

// Several hosts can attach a disk that is meant for a cluster filesystem.
func TestSharedDisks(t *testing.T) {
	t.Parallel()
	l, _ := diskLab(t)
	of := func(host string, shared, gfs2 bool) DiskAttach {
		c := attachOf(host)
		c.Shared, c.GFS2 = shared, gfs2
		return c
	}
	l.must(of("h1", true, false))
	l.refused(of("h2", false, false), "as a shared disk")
	l.must(of("h2", true, false))
	if got := l.holders(); got != "iqn.2026-11.x:h1 iqn.2026-11.x:h2" {
		t.Errorf("%q may log in", got)
	}
	l.refused(VolumeRemove{UUID: volID}, "attached as a disk to h1")
	l.must(DiskDetach{Volume: volID, Host: "h1"})
	if got := l.holders(); got != "iqn.2026-11.x:h2" {
		t.Errorf("%q may log in", got)
	}
	l.must(DiskDetach{Volume: volID, Host: "h2"})

	l.must(of("h1", false, false))
	l.must(of("h1", false, true)) // h1 has detected GFS2 on the disk
	l.must(of("h2", false, false))
	if names := l.s.Targets[diskIQN].Auth.Incoming; !slices.Equal(names, []string{"disk:v1@h1", "disk:v1@h2"}) {
		t.Errorf("accounts %v", names)
	}
}

// A volume that another target exports cannot be attached exclusively.
func TestExportedVolumeCannotBeAttached(t *testing.T) {
	t.Parallel()
	l, _ := diskLab(t)
	l.must(TargetCreate{Request: "t", IQN: "iqn.2026-11.x:open", ACL: ACL{Open: true}})
	l.must(LunCreate{Request: "r", Target: "iqn.2026-11.x:open", Number: 7, Volume: volID})
	l.refused(attachOf("h1"), "LUN 7 of iqn.2026-11.x:open")
	shared := attachOf("h1")
	shared.Shared = true
	l.must(shared)
}

// A process attaches a disk as a kernel does, but under its own target. After the process has lost
// the disk, its pending writes cannot reach the volume, even if its successor logs in with the same
// initiator name.
func TestServedDisks(t *testing.T) {
	t.Parallel()
	l, fenced := diskLab(t)
	of := func(host, process, after string) DiskAttach {
		c := attachOf(host)
		c.Process, c.After, c.Target = process, after, diskIQN+"."+process
		return c
	}
	targets := func(want ...string) {
		t.Helper()
		var got []string
		for _, x := range l.s.ListTargets() {
			got = append(got, strings.TrimPrefix(x.IQN, diskIQN+"."))
		}
		if !slices.Equal(got, want) {
			t.Errorf("targets %v, want %v", got, want)
		}
	}
	l.must(of("h1", "a", ""))
	l.must(of("h1", "a", ""))
	targets("a")
	l.refused(of("h2", "b", ""), "h1 has attached the disk")
	l.refused(attachOf("h2"), "h1 has attached the disk")
	l.refused(attachOf("h1"), "a process on h1 is using the disk")
	l.refused(of("h1", "b", ""), "a process on h1 is using the disk")
	l.refused(of("h1", "b", "c"), "a process on h1 is using the disk")
	l.must(of("h1", "b", "a"))
	targets("b")
	l.refused(DiskDetach{Volume: volID, Host: "h1", Process: "a"}, "has not attached the disk")
	l.must(DiskDetach{Volume: volID, Host: "h1", Process: "b"})
	targets()

	l.must(attachOf("h1"))
	l.refused(of("h1", "c", ""), "a kernel block device")
	l.refused(of("h1", "c", "c"), "a kernel block device")
	l.must(DiskDetach{Volume: volID, Host: "h1"})

	// A fence detaches a shared disk, because other hosts recover the state that the fenced host
	// left. An exclusive disk stays attached, because no other host has recovered it.
	shared := of("h1", "d", "")
	shared.Shared = true
	l.must(shared)
	l.NodeChanged(l.index, fsm.NodeEvent{What: fsm.NodeFenced, Node: "h1"})
	targets()
	l.must(of("h1", "e", ""))
	l.NodeChanged(l.index, fsm.NodeEvent{What: fsm.NodeFenced, Node: "h1"})
	targets("e")
	fenced["h1"] = true
	l.must(of("h2", "f", ""))
	targets("f")
}
