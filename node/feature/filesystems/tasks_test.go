package filesystems

import (
	"slices"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
)

func TestTasks(t *testing.T) {
	x := api.ManagedFilesystem{Name: "fs", State: api.FilesystemGrowing, Hosts: []api.FilesystemHost{
		{Node: "n1", State: api.MountMounted}, {Node: "n2", State: api.MountUnmounting}, {Node: "n3", State: api.MountHostDown},
		{Node: "n4", State: api.MountMounting, Error: &api.Error{Message: "no gfs2 module"}}}}
	all := []string{"filesystem/fs/grow running", "filesystem/fs/unmount/n2 running", "filesystem/fs/mount/n4 waiting"}
	for stale, want := range map[bool][]string{false: all, true: all[:2]} {
		var got []string
		for _, task := range tasksOf(&x, stale) {
			got = append(got, task.ID+" "+string(task.State))
		}
		if !slices.Equal(got, want) {
			t.Errorf("stale %v: got %q, want %q", stale, got, want)
		}
	}
}
