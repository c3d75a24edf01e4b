package maintenance

import (
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
)

func TestAdviceForAManagedFilesystem(t *testing.T) {
	t.Parallel()
	view := machines.View{Settings: settings.New(nil)}
	view.Settings.Overwrite("filesystems", `{"shared":{"mount":"/srv/shared","format":{"table":"demo:shared"},"hosts":{"n1":1}}}`)
	found := []api.Obstacle{{Kind: api.ObstacleMount, Name: "demo:shared", Next: "unmount"},
		{Kind: api.ObstacleMount, Name: "demo:manual", Next: "unmount"}}
	adviseOnMounts(view, found, "n1")
	next := found[0].Next
	if !strings.HasPrefix(next, "reboot or shut down n1") || !strings.HasSuffix(next, "fs host add shared n1") {
		t.Errorf("the managed filesystem: %s", next)
	}
	if found[1].Next != "unmount" {
		t.Errorf("the other filesystem: %s", found[1].Next)
	}
}
