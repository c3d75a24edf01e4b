package storage

import (
	"reflect"
	"testing"

	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

// replaceLab has the tenant's volume t.db, which fills its quota, and a volume that is ready to replace it.
type replaceLab struct {
	*lab
	old     string
	replace VolumeReplace
}

func newReplaceLab(t *testing.T) *replaceLab {
	l := &replaceLab{lab: newLab(t)}
	l.members = members{format: FormatWithReplace}
	l.BindTenants(fixedQuotas{"t": 1 << 20})
	original, fresh, spare := l.creation("t.db", "t", 1<<20), l.creation("restore", "", 1<<20), l.creation("", "", 0).Volume
	original.Volume.Labels, original.Volume.Reserved = map[string]string{"app": "shop"}, true
	fresh.Volume.Loading, spare.Identity.UUID = &Loading{Kind: LoadRestore, State: LoadFilling}, spare.Config.UUID
	l.old = original.Volume.Config.UUID
	by := fresh.Volume.Config.UUID
	l.must(original, fresh, VolumeReady{UUID: l.old, Epoch: 1}, VolumeReady{UUID: by, Epoch: 1}, LoadChange{UUID: by, Step: LoadFill})
	l.replace = VolumeReplace{Request: "r", Old: l.old, Identity: l.s.Volumes[l.old].PortableIdentity(), Name: "t.db", Owner: "t",
		Kept: Replacement{By: by, Name: "kept", Identity: spare.Identity}}
	return l
}

func (l *replaceLab) restored() *Volume { return l.s.Volumes[l.replace.Kept.By] }

// export gives the original a LUN, a retired LUN number and a host token.
func (l *replaceLab) export() {
	l.must(TargetCreate{Request: "t", IQN: otherIQN}, LunCreate{Request: "a", Target: otherIQN, Number: 2, Volume: l.old},
		LunDelete{Target: otherIQN, Number: 2}, LunCreate{Request: "b", Target: otherIQN, Number: 1, Volume: l.old, ReadOnly: true})
	l.s.Hosts = map[string]*Host{"web": {Name: "web", Volumes: l.old}}
}

func TestReplacePassesEverythingOn(t *testing.T) {
	t.Parallel()
	l := newReplaceLab(t)
	l.export()
	before := l.Shared()
	was, lun := before.Volumes[l.old], before.Targets[otherIQN].LUNs[1]
	l.must(l.replace)
	once := l.State()
	if l.must(l.replace); !reflect.DeepEqual(once, l.State()) {
		t.Error("a repetition has changed the state")
	}

	v, kept := l.restored(), l.s.Volumes[l.old]
	id := v.Config.UUID
	if v.PortableIdentity() != was.PortableIdentity() || v.Name != was.Name || v.ProductID() != was.ProductID() ||
		!v.Settings().Equal(was.Settings()) || !v.Withheld() {
		t.Errorf("the restored volume is %+v", v)
	}
	if kept.Identity.NAA == was.Identity.NAA || !kept.IsReplaced() || !kept.Settings().Equal(Settings{}) ||
		!l.inheritsProtection(kept, "web") || kept.Label().State.Revision <= was.Revision {
		t.Errorf("the replaced volume is %+v", kept)
	}
	if now := l.s.Targets[otherIQN].LUNs[1]; now.Volume != id || !now.ReadOnly || now.Generation == lun.Generation {
		t.Errorf("the LUN is %+v", now)
	}
	if l.s.RetiredLUNs[otherIQN][2] != id || l.s.Hosts["web"].Volumes != id || l.UsageOf("t").Bytes != 1<<20 {
		t.Errorf("retired numbers %v, host %+v, usage %+v", l.s.RetiredLUNs, l.s.Hosts["web"], l.UsageOf("t"))
	}
	if l.s.FindVolumeFor("t", l.old) != v || l.s.FindVolumeFor("", l.old) != kept || l.s.FindVolumeFor("u", l.old) != kept {
		t.Error("only its tenant may find the restored volume by the old UUID")
	}
	if before.Hosts["web"].Volumes != l.old || before.RetiredLUNs[otherIQN][2] != l.old || lun.Volume != l.old || was.Name != "t.db" {
		t.Error("a record that a reader shares was modified")
	}
	l.s.Hosts["t.node"] = &Host{Name: "t.node", Tenant: "t", Key: "k"}
	if found, err := l.FindVolume(DiskCaller{Kind: ByHost, Name: "t.node", Key: "k"}, "t.node", l.old); found != v {
		t.Errorf("a host of the tenant finds %+v: %v", found, err)
	}
	l.failsWith(fsm.ErrRefused, LoadChange{UUID: id, Step: LoadAbort})
}

func TestReplaceRefuses(t *testing.T) {
	t.Parallel()
	for why, prepare := range map[string]func(l *replaceLab){
		"must not shrink":      func(l *replaceLab) { l.s.Volumes[l.old].Config.Want = 2 << 20 },
		"its block size":       func(l *replaceLab) { l.restored().Config.BlockSize = 4096 },
		"quota is left":        func(l *replaceLab) { l.restored().Config.Size = 2 << 20 },
		"contents are in":      func(l *replaceLab) { l.restored().interruptLoad() },
		"already has the WWID": func(l *replaceLab) { l.replace.Old = "" },
		"in the meantime":      func(l *replaceLab) { l.replace.Old = volID; delete(l.s.Volumes, l.old) },
		"has this name":        func(l *replaceLab) { l.replace.Kept.Name = "v1" },
		"remains only for":     func(l *replaceLab) { l.s.Volumes[l.old].DeletedName = "t.db" },
	} {
		l := newReplaceLab(t)
		prepare(l)
		l.replace.Force = true
		l.refused(l.replace, why)
	}
}

func TestForcedReplaceTakesTheDiskFromItsHost(t *testing.T) {
	t.Parallel()
	l := newReplaceLab(t)
	attach := attachOf("h1")
	attach.Volume = l.old
	l.must(attach)
	l.refused(l.replace, "attached as a disk to h1")
	l.replace.Force = true
	l.must(l.replace)
	if d := l.s.Volumes[l.old].Disk; l.holders() != "" || d.Last != "" || l.restored().Disk != nil {
		t.Errorf("%q may log in, and the old disk is %+v", l.holders(), d)
	}
	if (Uses{{Kind: UsedByService, Running: true}}).PermitReplace("db", true) == nil {
		t.Error("a service that has attached the volume by its UUID could not release it")
	}
}

func TestReplaceAVolumeThatIsGone(t *testing.T) {
	t.Parallel()
	for _, undeletable := range []bool{false, true} {
		l := newReplaceLab(t)
		was := l.s.Volumes[l.old]
		if delete(l.s.Volumes, l.old); undeletable {
			l.s.Deleted = map[string]*Volume{l.old: was}
		}
		l.BindTenants(fixedQuotas{"t": 1 << 19})
		l.refused(l.replace, "quota is left")
		l.BindTenants(fixedQuotas{"t": 1 << 20})
		l.must(l.replace)
		if v := l.restored(); v.PortableIdentity() != was.PortableIdentity() || v.Owner != "t" || v.Name != "t.db" {
			t.Errorf("the restored volume is %+v", v)
		}
		if err := l.s.checkUniqueVolumes(); err != nil || undeletable && l.s.Deleted[l.old] == nil {
			t.Errorf("the deleted volume must remain with another identity: %v", err)
		}
	}
}

// The cluster state is restored from a save that is older than the replacement.
func TestLabelRepeatsAReplacement(t *testing.T) {
	t.Parallel()
	for _, savedDuringRestore := range []bool{false, true} {
		l := newReplaceLab(t)
		l.export()
		saved, by := l.State(), l.replace.Kept.By
		l.must(l.replace)
		facts := ReplicaFacts{Label: l.s.Volumes[l.old].Label().State}
		l.s = saved
		if !savedDuringRestore {
			delete(l.s.Volumes, by)
		}
		l.Resume()
		l.must(VolumeRebuild{UUID: l.old, Facts: facts})

		old, holder := l.s.Volumes[l.old], l.s.VolumeByIdentity(l.old)
		if !old.IsReplaced() || old.OlderThan(facts) || len(l.s.LUNsOf(l.old)) > 0 || holder != l.restored() {
			t.Errorf("the old data is still available under its identity: %+v", old)
		}
		if savedDuringRestore != (len(l.s.LUNsOf(by)) == 1) || !savedDuringRestore && l.s.RetiredLUNs[otherIQN][1] != by {
			t.Errorf("the LUNs are %v, and the retired numbers are %v", l.s.LUNsOf(by), l.s.RetiredLUNs)
		}
	}
}
