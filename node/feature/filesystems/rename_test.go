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
