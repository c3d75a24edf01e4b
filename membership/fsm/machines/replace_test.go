package machines_test

import (
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// nextOfRestore returns the next command of a restore in place of the volume old, which fills the volume
// with the given seed. It returns nil once the restore is complete.
func nextOfRestore(t interface{ Fatal(...any) }, c *machines.Cluster, old *storage.Volume, seed byte, req string) (next fsm.Command) {
	fresh, spare := newVolume(t, "restored", seed, "n1"), newVolume(t, "kept", seed+1, "n1")
	fresh.Loading = &storage.Loading{Kind: storage.LoadRestore, State: storage.LoadFilling}
	fresh.Config.Size, spare.Identity.UUID = max(old.Config.Size, old.Config.Want), spare.Config.UUID
	id := fresh.Config.UUID
	c.Read(func(view machines.View) {
		switch v := view.Storage.Shared().Volumes[id]; {
		case v == nil:
			next = storage.VolumeCreate{Request: req, Volume: fresh}
		case v.State == storage.Creating:
			next = storage.VolumeReady{UUID: id, Epoch: v.Config.Epoch}
		case v.CheckFilling() == nil:
			next = storage.LoadChange{UUID: id, Step: storage.LoadFill}
		case v.AwaitsIdentity():
			next = storage.VolumeReplace{Request: req, Old: old.Config.UUID, Identity: old.PortableIdentity(), Name: old.Name,
				Kept: storage.Replacement{By: id, Name: "kept", Identity: spare.Identity}}
		}
	})
	return next
}

// genRestore advances a restore in place of a volume that need not exist. Afterward, it changes a volume.
func genRestore(t interface{ Fatal(...any) }, c *machines.Cluster, r *rand.Rand, vol *storage.NewVolume, req string,
	now time.Time) fsm.Command {
	old := &storage.Volume{Name: vol.Name, Identity: vol.Identity, Config: vol.Config}
	if next := nextOfRestore(t, c, old, 200, req); next != nil {
		return next
	}
	return genVolumeChange(c, r, vol, req, now)
}

// Services and managed filesystems are in other state machines, and may refer to a volume by its UUID.
func TestUsersFollowARestoreInPlace(t *testing.T) {
	t.Parallel()
	l := &log{t: t, c: empty(t)}
	l.apply(members.Bootstrap{Cluster: "c1", UUID: clusterUUID, Node: newNode("n1", machines.Format)})
	l.apply(settings.Activate{Format: machines.Format})
	vol := newVolume(t, "db", 1, "n1")
	id := vol.Config.UUID
	must[storage.Volume](l, storage.VolumeCreate{Request: "c", Volume: vol})
	old := must[storage.Volume](l, storage.VolumeReady{UUID: id, Epoch: 1})
	spec := service.Spec{Name: "app", Resources: []service.Resource{{Type: "fs", Name: "data",
		Params: map[string]string{"volume": id, "directory": "/srv/app"}}}}
	must[service.Service](l, service.Define{Request: "d", Spec: spec})
	before := l.service("app")
	must[settings.Value](l, settings.Set{Key: "filesystems", Value: `{"db":{"volume":"` + id + `","size":9007199254740993}}`})

	for range 3 {
		must[storage.Volume](l, nextOfRestore(t, l.c, &old, 200, "r"))
	}
	replace, _ := nextOfRestore(t, l.c, &old, 200, "r").(storage.VolumeReplace)
	if !l.service("app").Disabled {
		l.refused(replace, fsm.ErrRefused, 9)
	}
	replace.Force = true
	now := must[storage.Volume](l, replace).Config.UUID

	for _, machine := range []fsm.ID{fsm.PR, fsm.Service, fsm.Config} {
		if l.c.Modified(machine) != l.c.Index() {
			t.Errorf("the workers do not receive the new state of machine %v", machine)
		}
	}
	if !slices.Equal(l.service("app").Volumes(), []string{now}) || !slices.Equal(before.Volumes(), []string{id}) {
		t.Errorf("the service uses %v, and a reader's copy uses %v", l.service("app").Volumes(), before.Volumes())
	}
	l.c.Read(func(v machines.View) {
		stored, _ := v.Settings.Get("filesystems")
		for _, want := range []string{`"volume":"` + now, `"existing":true`, `"rollback":`, `"size":9007199254740993`} {
			if !strings.Contains(stored.Value, want) {
				t.Errorf("the filesystem has no %s: %s", want, stored.Value)
			}
		}
		if uses := v.Storage.Uses(id); len(uses) > 0 || len(v.Storage.Uses(now)) != 2 {
			t.Errorf("the old volume has the users %v, and the new one %v", uses, v.Storage.Uses(now))
		}
	})
}
