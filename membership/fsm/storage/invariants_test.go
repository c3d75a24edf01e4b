package storage

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/assert/invariants"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testinvariants"
)

// noTenants is a cluster without tenants.
type noTenants struct{}

func (noTenants) Quota(string) (int64, bool) { return 0, false }

// validState returns the volume of newLab, with two snapshots and attached as a disk.
func validState(t *testing.T) (*lab, invariants.Checker) {
	l, _ := diskLab(t)
	l.BindTenants(noTenants{})
	l.must(attachOf("h1"))
	v := l.vol()
	v.Identity, v.LV, v.LastSnapshot = Identity{Product: "p", NAA: "n", Serial: "s"}, "lv", 9
	v.Snapshots = []Snapshot{{ID: 1, Name: "a", State: SnapshotReady, Nodes: []string{"n1"}},
		{ID: 2, Name: "b", State: SnapshotCreating}}
	return l, newChecker(l.Machine)
}

func TestInvariantsOfAVolume(t *testing.T) {
	valid := func(t *testing.T) (*Volume, invariants.Checker) {
		l, checker := validState(t)
		return l.vol(), checker
	}
	testinvariants.Detects(t, valid, map[string]func(*Volume){
		"record is stored under":      func(v *Volume) { v.Config.UUID = "other" },
		"list of deleted volumes":     func(v *Volume) { v.State = Deleted },
		"not in the in-sync set":      func(v *Volume) { v.Config.Primary = "n3" },
		"must be distinct":            func(v *Volume) { v.Config.Others[0].Node = "n2" },
		"since epoch 6":               func(v *Volume) { v.Config.Others[0].Since = 6 },
		"has not created its replica": func(v *Volume) { v.Copies = []string{"n1"} },
		"n4 is recorded":              func(v *Volume) { v.Copies = append(v.Copies, "n4") },
		"n5 is recorded":              func(v *Volume) { v.Filling = []string{"n5"} },
		"must erase its replica":      func(v *Volume) { v.Dropped = map[string]uint64{"n2": 3} },
		"has a data generation":       func(v *Volume) { v.Ages = map[string]uint64{"n3": 1} },
		"n4 replaces n1":              func(v *Volume) { v.Replacing = map[string]string{"n1": "n4"} },
		"snapshot 1 is out of order":  func(v *Volume) { v.Snapshots[1].ID = 1 },
		"snapshot 10 is out of order": func(v *Volume) { v.Snapshots[1].ID = 10 },
		"two snapshots":               func(v *Volume) { v.Snapshots[0].State = SnapshotCreating },
		"no replica has it":           func(v *Volume) { v.Snapshots[0].Nodes = nil },
		"but the members are":         func(v *Volume) { v.Snapshots[0].Nodes = []string{"n4"} },
		"same name a":                 func(v *Volume) { v.Snapshots[1].Name = "a" },
		"is not its target":           func(v *Volume) { v.Disk.Target = "" },
		"has the access list":         func(v *Volume) { v.Disk.Hosts[0].Initiator = "iqn.other" },
		"is not a tenant":             func(v *Volume) { v.Owner = "shop" },
		"epoch decreased":             func(v *Volume) { v.Config.Epoch-- },
		"without a new epoch":         func(v *Volume) { v.Config.Primary = "n2" },
		"size decreased":              func(v *Volume) { v.Config.Epoch, v.Config.Size = 6, 512 },
		"SCSI identity":               func(v *Volume) { v.Identity.Serial = "other" },
		"snapshot ID decreased":       func(v *Volume) { v.LastSnapshot-- },
		"maps the removed volume":     func(v *Volume) { v.State = Removing },
	})
}

func TestInvariantsOfTheState(t *testing.T) {
	const otherID = "00000000-0000-4000-8000-000000000000"
	secondVolume := func(change func(*Volume)) func(*lab) {
		return func(l *lab) {
			v := &Volume{Name: "v2", State: Creating, Config: l.vol().Config.Clone()}
			v.Config.UUID = otherID
			change(v)
			l.s.Volumes[otherID] = v
		}
	}
	testinvariants.Detects(t, validState, map[string]func(*lab){
		"a record and a tombstone": func(l *lab) { l.s.Gone[volID] = &Gone{} },
		"without a tombstone":      func(l *lab) { clear(l.s.Volumes); clear(l.s.Targets) },
		"[name v1]":                secondVolume(func(v *Volume) { v.Name = "v1" }),
		"[LV lv]":                  secondVolume(func(v *Volume) { v.LV = "lv" }),
		"[product p]":              secondVolume(func(v *Volume) { v.Identity.Product = "p" }),
		"[NAA n]":                  secondVolume(func(v *Volume) { v.Identity.NAA = "n" }),
		"[serial s]":               secondVolume(func(v *Volume) { v.Identity.Serial = "s" }),
		"Open:true":                func(l *lab) { l.s.Targets[diskIQN].ACL.Open = true },
		"attached to 3 hosts": func(l *lab) {
			d := l.vol().Disk
			d.Hosts = append(d.Hosts, d.Hosts[0], d.Hosts[0])
			l.admitOnlyDiskHosts(l.s.Targets[diskIQN], d)
		},
		"with generation 99":   func(l *lab) { l.s.Targets[diskIQN].Generation = 99 },
		"same TID":             func(l *lab) { l.s.Targets["x"] = &Target{IQN: "x", TID: 1} },
		"is stored as LUN 1":   func(l *lab) { l.s.Targets[diskIQN].LUNs[DiskLUN].Number = 2 },
		"removed volume other": func(l *lab) { l.s.Targets[diskIQN].LUNs[DiskLUN].Volume = "other" },
		"has generation 99":    func(l *lab) { l.s.Targets[diskIQN].LUNs[DiskLUN].Generation = 99 },
		"same LUN generation": func(l *lab) {
			luns := l.s.Targets[diskIQN].LUNs
			luns[2] = &LUN{Target: diskIQN, Number: 2, Volume: volID, Generation: luns[DiskLUN].Generation}
		},
		"bound account": func(l *lab) { l.s.Accounts = nil },
		"went back":     func(l *lab) { l.s.Workers["n1"].Seq = 0 },
		"generation decreased": func(l *lab) {
			l.vol().Disk, l.s.Targets = nil, nil
			l.s.Generation--
		},
	})
}
