package storage

import (
	"crypto/rand"
	"errors"
	"fmt"
	"maps"
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

type fixedQuotas map[string]int64

func (q fixedQuotas) Quota(tenant string) (int64, bool) {
	bytes, exists := q[tenant]
	return bytes, exists
}

// creation returns the command that creates a volume on n1.
func (l *lab) creation(name, owner string, size int64) VolumeCreate {
	id := uuid.New()
	identity, err := NewIdentity(id, rand.Reader)
	if err != nil {
		l.t.Fatal(err)
	}
	return VolumeCreate{Request: id.String(), Volume: NewVolume{Name: name, Owner: owner, Identity: identity,
		Config: replica.Config{UUID: id.String(), Size: size, BlockSize: 512, Epoch: 1, Primary: "n1",
			ISR: []string{"n1"}, Lineage: "l"}}}
}

func TestQuotaLimitsCreateResizeAndUndelete(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	l.members = members{format: FormatWithTenants}
	l.BindTenants(fixedQuotas{"t": 4096})
	create := func(name string, size int64) string {
		c := l.creation(name, "t", size)
		l.must(c, c, VolumeReady{UUID: c.Request, Epoch: 1})
		return c.Request
	}
	remove := func(id string) {
		l.must(VolumeRemove{UUID: id, Keep: &Keep{At: deletedAt, Until: deletedAt.Add(time.Hour)}},
			VolumeRemoved{UUID: id, Epoch: l.s.Volumes[id].Config.Epoch})
	}
	overQuota := func(c fsm.Command) {
		t.Helper()
		before := l.UsageOf("t")
		var refusal *fsm.Error
		if err := l.do(c); !errors.As(err, &refusal) || refusal.Reason != fsm.ReasonQuota || l.UsageOf("t") != before {
			t.Fatalf("%T: %v; usage %+v, was %+v", c, err, l.UsageOf("t"), before)
		}
	}
	a := create("t.a", 3072)
	overQuota(l.creation("t.b", "t", 1536))
	overQuota(VolumeResize{UUID: a, Size: 4608})
	l.must(VolumeResize{UUID: a, Size: 4096}, VolumeResize{UUID: a, Size: 4096})
	overQuota(l.creation("t.b", "t", 512))
	l.must(VolumeResize{UUID: a, Size: 3072})

	remove(a)
	b := create("t.b", 4096)
	undelete := VolumeUndelete{Request: "u", UUID: a, Name: "t.a"}
	overQuota(undelete)
	remove(b)
	l.must(undelete)
	if owner := l.s.Volumes[a].Owner; owner != "t" {
		t.Errorf("the undeleted volume belongs to %q", owner)
	}

	if err := l.do(l.creation("x.a", "x", 512)); !errors.Is(err, fsm.ErrNotFound) {
		t.Errorf("a volume of an unknown tenant: %v", err)
	}
	for _, name := range []string{"a", "t", "t.", "T.a", "tt.a"} {
		if l.do(l.creation(name, "t", 512)) == nil {
			t.Errorf("tenant t created %q", name)
		}
	}
}

func TestAdoptKeepsTheOwnerBeyondItsQuota(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	c := l.creation("t.a", "t", 8192)
	adopt := VolumeAdopt{Request: "a", Epoch: 7, Volume: c.Volume}
	if err := l.do(adopt); !errors.Is(err, fsm.ErrNotFound) {
		t.Fatalf("adopted for an unknown tenant: %v", err)
	}
	l.BindTenants(fixedQuotas{"t": 4096})
	if l.must(adopt); l.s.Volumes[c.Request].Label().Owner != "t" {
		t.Error("the file next to each replica does not name the tenant")
	}
}

func TestAbsentReplicaIsNeitherAwaitedNorTrusted(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	c := l.creation("v2", "", 512)
	c.Volume.Absent = []string{"n1"}
	if l.do(c) == nil {
		t.Fatal("n1 is both in sync and absent")
	}
	c.Volume.Absent = []string{"n9"}
	l.must(c, VolumeReady{UUID: c.Request, Epoch: 2})
	v := l.s.Volumes[c.Request]
	if got := fmt.Sprint(v.State, v.Config.ISR, v.Config.Others); got != "ready[n1] [{n9 new 2}]" {
		t.Fatal(got)
	}
	next := v.Config.Clone()
	next.Epoch, next.ISR, next.Others = 3, []string{"n1", "n9"}, nil
	if err := l.do(VolumeCAS{Request: "c", Epoch: 2, Config: next}); !errors.Is(err, fsm.ErrRefused) {
		t.Errorf("a replica that does not exist joins the in-sync set: %v", err)
	}
}

func TestReadyWithoutAFailedMember(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	c := l.creation("v2", "", 512)
	id := c.Request
	c.Volume.Config.ISR = []string{"n1", "n2", "n3"}
	dropped := c.Volume.Config.Clone()
	dropped.Epoch, dropped.ISR, dropped.Others = 2, []string{"n1", "n2"}, []replica.Other{stale("n3", 2)}
	l.must(c, VolumeReady{UUID: id, Epoch: 1}, VolumeReady{UUID: id, Epoch: 1, Node: "n2"},
		VolumeReady{UUID: id, Epoch: 1, AtLeast: 2}, // n3 is still in the in-sync set
		VolumeCAS{Request: "c", Epoch: 1, Config: dropped}, VolumeReady{UUID: id, Epoch: 2, AtLeast: 3})
	if state := l.s.Volumes[id].State; state != Creating {
		t.Fatalf("the volume is %s too early", state)
	}
	if l.must(VolumeReady{UUID: id, Epoch: 2, AtLeast: 2}); l.s.Volumes[id].State != Ready {
		t.Error("two replicas are not enough")
	}
}

// A node of an earlier release stops at a field that it does not know, so each new field must
// raise the version of the command.
func TestNewFieldsRaiseTheVersion(t *testing.T) {
	t.Parallel()
	for _, nv := range []NewVolume{{Owner: "t"}, {Labels: map[string]string{"a": ""}}, {Absent: []string{"n1"}}} {
		_, _, create := VolumeCreate{Volume: nv}.FSMKind()
		_, _, lun := LunCreateVolume{Volume: nv}.FSMKind()
		_, _, adopt := VolumeAdopt{Volume: nv}.FSMKind()
		if create != 3 || lun != 3 || adopt != 2 {
			t.Errorf("%+v: versions %d, %d and %d", nv, create, lun, adopt)
		}
	}
}

func TestUUIDWinsOverName(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	old := l.creation(volID, "", 512) // as an earlier release allowed
	l.must(old)
	if v := l.s.FindVolume(volID); v.Name != "v1" {
		t.Errorf("the UUID of v1 resolves to %s", v.Config.UUID)
	}
	l.deleted()
	if v := l.s.FindVolume(volID); v != nil {
		t.Errorf("the UUID of the deleted v1 resolves to %s", v.Config.UUID)
	}
	unused := uuid.NewString()
	l.must(l.creation(unused, "", 512))
	if l.s.FindVolume(unused) == nil || l.s.FindVolume(old.Request) == nil {
		t.Error("a volume that is named like a UUID cannot be found")
	}
}

func TestLabelLimits(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	full := map[string]string{}
	for i := range MaxLabels {
		full[fmt.Sprint("k", i)] = "v"
	}
	l.must(VolumeLabels{UUID: volID, Set: full})
	long := map[string]string{}
	for i := range 9 {
		long[fmt.Sprint("k", i)] = strings.Repeat("v", MaxLabelValue)
	}
	for name, c := range map[string]VolumeLabels{
		"nothing":         {},
		"one too many":    {Set: map[string]string{"more": "v"}},
		"too many bytes":  {Set: long},
		"long value":      {Set: map[string]string{"k0": strings.Repeat("v", MaxLabelValue+1)}},
		"long key":        {Set: map[string]string{strings.Repeat("k", MaxLabelKey+1): ""}, Remove: []string{"k0"}},
		"comma":           {Set: map[string]string{"k0": "a,b"}},
		"newline":         {Set: map[string]string{"k0": "a\n"}},
		"set and removed": {Set: map[string]string{"k0": ""}, Remove: []string{"k0"}},
	} {
		c.UUID = volID
		if l.do(c) == nil || !maps.Equal(l.vol().Labels, full) {
			t.Fatalf("%s: accepted, or the labels changed", name)
		}
	}
	reader := l.Shared().Volumes[volID]
	l.must(VolumeLabels{UUID: volID, Set: map[string]string{"more": "v"}, Remove: []string{"k0", "unset"}})
	if got := l.vol().Labels; len(got) != MaxLabels || got["more"] != "v" || !maps.Equal(reader.Labels, full) {
		t.Errorf("the labels are %v, and an earlier reader sees %v", got, reader.Labels)
	}
}
