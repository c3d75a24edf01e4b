package filesystems

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

func TestVolumeOfAFilesystemKeepsItsName(t *testing.T) {
	t.Parallel()
	view := machines.View{Settings: settings.New(nil)}
	view.Settings.Overwrite(stored.Name, `{"shared":{"volume":"id-shared"},"incomplete":{}}`)
	for _, c := range []struct {
		from, to string
		want     api.Code
	}{{"shared", "x", api.CodeRefused}, {"incomplete", "x", api.CodeRefused}, {"x", "incomplete", api.CodeExists}, {"x", "y", ""}} {
		v := &storage.Volume{Name: c.from}
		v.Config.UUID = "id-" + c.from
		var got api.Code
		if err := RefuseRename(view, v, c.to); err != nil {
			got = api.AsError(err).Code
		}
		if got != c.want {
			t.Errorf("renaming %s to %s: got the code %q, want %q", c.from, c.to, got, c.want)
		}
	}
}

func TestVolumeThatWasUndeletedUnderAnotherName(t *testing.T) {
	t.Parallel()
	view := machines.View{Settings: settings.New(nil)}
	view.Settings.Overwrite(stored.Name, `{"shared":{"volume":"id-shared"}}`)
	v := &storage.Volume{Name: "restored"}
	v.Config.UUID = "id-shared"
	if err := RefuseRename(view, v, "x"); err == nil || api.AsError(err).Next != "clusteradm fs show shared" {
		t.Errorf("renaming the volume to a third name returned %v", err)
	}
	if err := RefuseRename(view, v, "shared"); err != nil {
		t.Errorf("renaming the volume back returned %v", err)
	}
}
