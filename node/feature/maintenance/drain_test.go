package maintenance

import (
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

func TestManagedFilesystemIsNoObstacle(t *testing.T) {
	t.Parallel()
	view := machines.View{Settings: settings.New(nil)}
	view.Settings.Overwrite("filesystems", `{"shared":{"mount":"/srv/shared","format":{"table":"demo:shared"},"hosts":{"n1":1}}}`)
	found := []api.Obstacle{{Kind: api.ObstacleMount, Name: "demo:shared", Next: "unmount"},
		{Kind: api.ObstacleMount, Name: "demo:manual", Next: "unmount"}}
	left, notes := exceptManagedMounts(view, found, "n1")
	if len(notes) != 1 || !strings.Contains(notes[0], "reboot or shut down n1") || !strings.HasSuffix(notes[0], "fs host add shared n1") {
		t.Errorf("the notes are %q", notes)
	}
	if len(left) != 1 || left[0] != found[1] {
		t.Errorf("the obstacles are %+v", left)
	}
}

func TestDrainNamesTheAttachedDisks(t *testing.T) {
	t.Parallel()
	attached := func(name string, h storage.DiskHost) *storage.Volume {
		return &storage.Volume{Name: name, Disk: &storage.Disk{Hosts: []storage.DiskHost{h}}}
	}
	st := &storage.State{Volumes: map[string]*storage.Volume{"1": attached("guest", storage.DiskHost{Name: "n1", Member: true}),
		"2": attached("served", storage.DiskHost{Name: "n2", Member: true, Process: "p"}), "3": {Name: "free"}}}
	if notes := attachedDisksNote(st, "n1"); len(notes) != 1 || !strings.HasPrefix(notes[0], "n1 has attached guest,") {
		t.Errorf("the notes for n1 are %q", notes)
	}
	if notes := attachedDisksNote(st, "n2"); len(notes) > 0 {
		t.Errorf("the notes for n2 are %q", notes)
	}
}
