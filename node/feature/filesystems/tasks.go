package filesystems

import (
	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// summarize counts the filesystems.
func (f *filesystems) summarize(p status.View, s *api.Summary) {
	for _, x := range f.list(p) {
		s.Filesystems.Add(string(x.State))
	}
}

// tasks returns the unfinished steps of all filesystems.
func (f *filesystems) tasks(p status.View) (out []api.Task) {
	for _, x := range f.list(p) {
		out = append(out, tasksOf(&x, p.Stale)...)
	}
	return out
}

// stepVerbs names the step of each state in which a filesystem is changing.
var stepVerbs = map[api.FilesystemState]string{api.FilesystemCreating: "create", api.FilesystemFormatting: "format",
	api.FilesystemGrowing: "grow", api.FilesystemRemoving: "remove", api.FilesystemAdopting: "adopt"}

func tasksOf(x *api.ManagedFilesystem, stale bool) (out []api.Task) {
	step := func(verb string) api.Task {
		return api.Task{ID: "filesystem/" + x.Name + "/" + verb, Kind: api.TaskFilesystem, State: api.TaskRunning,
			Object: "filesystem", Name: x.Name, What: verb + " filesystem " + x.Name, Command: advice.Run("fs show %s", x.Name)}
	}
	if verb := stepVerbs[x.State]; verb != "" {
		t := step(verb)
		t.Why = x.Why
		out = append(out, t)
	}
	for _, h := range x.Hosts {
		var t api.Task
		switch {
		case h.State == api.MountUnmounting:
			t = step("unmount")
		case h.State == api.MountMounting && !stale: // without the reports of the hosts, all seem to be mounting
			t = step("mount")
		default:
			continue
		}
		t.ID, t.What, t.Node, t.Why = t.ID+"/"+h.Node, t.What+" on "+h.Node, h.Node, h.Why
		if h.Error != nil {
			t.Why = h.Error.Message
		}
		if t.Why != "" {
			t.State = api.TaskWaiting
		}
		out = append(out, t)
	}
	return out
}
