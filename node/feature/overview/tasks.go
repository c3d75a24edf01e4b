package overview

import (
	"cmp"
	"fmt"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/feature"
)

// tasksOf returns the tasks of the volumes and of all features. Running tasks come first, and
// finished tasks come last, the newest first.
func tasksOf(p status.View, volumes []api.Volume, features []feature.Feature) (out []api.Task) {
	for i := range volumes {
		out = append(out, volumeTasks(&p, &volumes[i])...)
	}
	for _, f := range features {
		if f.Tasks != nil {
			out = append(out, f.Tasks(p)...)
		}
	}
	for i := range out {
		if t := &out[i]; p.Stale && !t.State.Finished() {
			t.State, t.Why, t.Done, t.Size = api.TaskUnknown, "the progress is unknown because the cluster has no quorum", 0, 0
		}
	}
	for i := range out {
		out[i].CommandAction, out[i].StopAction = api.ActionOf(out[i].Command), api.ActionOf(out[i].Stop)
	}
	rank := func(s api.TaskState) int {
		switch {
		case s == api.TaskRunning:
			return 0
		case s.Finished():
			return 2
		}
		return 1
	}
	slices.SortFunc(out, func(a, b api.Task) int {
		return cmp.Or(rank(a.State)-rank(b.State), b.Ended.Compare(a.Ended), strings.Compare(a.ID, b.ID))
	})
	return out
}

// findTask returns a task that is listed or has recently ended.
func findTask(p status.View, features []feature.Feature, id string) (api.Task, error) {
	all := tasksOf(p, status.Volumes(p), features)
	for _, f := range features {
		if f.EndedTasks != nil {
			all = append(all, f.EndedTasks(p)...)
		}
	}
	if i := slices.IndexFunc(all, func(t api.Task) bool { return hasID(t, id) }); i >= 0 {
		all[i].CommandAction = api.ActionOf(all[i].Command) // is missing in an ended task
		return all[i], nil
	}
	if p.Stale {
		return api.Task{}, api.Errorf(api.CodeNoQuorum, "clusteradm status",
			"the state of task %.200q is unknown, because there is no quorum", id)
	}
	return api.Task{}, api.Errorf(api.CodeNotFound, "clusteradm task list", "task %.200q not found: it may have ended", id)
}

// hasID reports whether id names the task t. The last element identifies an export, so that its ID stays
// valid when its volume is renamed.
func hasID(t api.Task, id string) bool {
	return t.ID == id || t.Kind == api.TaskExport && strings.HasPrefix(id, "export/") && path.Base(t.ID) == path.Base(id)
}

func volumeTasks(p *status.View, v *api.Volume) (out []api.Task) {
	add := func(kind api.TaskKind, t api.Task) {
		t.ID, t.Kind, t.Object, t.Name = string(kind)+"/"+v.Name, kind, "volume", v.Name
		t.Command = cmp.Or(t.Command, advice.Run("volume status %s", v.Name))
		if kind == api.TaskResync {
			t.ID += "/" + t.Node
		}
		if t.State == "" {
			t.State = api.TaskRunning
			if v.Health == api.HealthFaulted {
				t.State, t.Why = api.TaskWaiting, v.Cause
			}
		}
		// The progress comes from the primary's last report, which stays until the primary is evicted.
		if t.State == api.TaskRunning && v.Health == api.HealthFaulted && p.Leases[v.Primary].Left <= 0 {
			t.State, t.Why, t.Rate, t.ETA = api.TaskWaiting, v.Cause, 0, 0
		}
		out = append(out, t)
	}
	for _, r := range v.Members {
		if !slices.Contains(v.ISR, r.Node) {
			add(api.TaskResync, resyncTask(p, v, r))
		}
	}
	if v.Checksums != nil && v.Checksums.Scrub != nil {
		t := passTask(p, v, v.Checksums.Scrub, "scrub")
		t.What, t.Command = "verify the checksums of volume "+v.Name, advice.Run("volume show %s", v.Name)
		if n := v.Checksums.Scrub.Damaged; n > 0 && t.Why == "" {
			t.Why = fmt.Sprintf("%d blocks of 4 KiB had a checksum mismatch", n)
		}
		add(api.TaskScrub, t)
	}
	if c := v.Compared; c != nil {
		t := passTask(p, v, c, "verify")
		t.What = "compare the replicas of volume " + v.Name
		if c.Damaged > 0 && t.Why == "" {
			t.Why = fmt.Sprintf("%s were damaged or differed, and %s still differ", status.Bytes(int64(c.Damaged)),
				status.Bytes(int64(c.Differ)))
		}
		add(api.TaskVerify, t)
	}
	if v.Want > v.Size {
		add(api.TaskResize, api.Task{
			What: "grow volume " + v.Name + " from " + status.Bytes(v.Size) + " to " + status.Bytes(v.Want)})
	}
	if v.Handover != "" {
		t := api.Task{Node: v.Handover, What: "move the primary of volume " + v.Name + " from " + v.Primary + " to " + v.Handover}
		if !slices.Contains(v.ISR, v.Handover) && v.LV == "" {
			t.State, t.Why = api.TaskWaiting, "the replica on "+v.Handover+" is not in sync"
		}
		add(api.TaskHandover, t)
	}
	return out
}

// resyncTask describes a replica that is not in sync.
func resyncTask(p *status.View, v *api.Volume, r api.Replica) api.Task {
	t := api.Task{Node: r.Node, State: api.TaskWaiting, What: "resync the replica of volume " + v.Name + " on " + r.Node}
	if r.Replaces != "" {
		t.What = "move the replica of volume " + v.Name + " from " + r.Replaces + " to " + r.Node
	}
	switch {
	case r.State == "resyncing":
		t.State, t.Done, t.Size, t.Rate, t.ETA = api.TaskRunning, r.Done, r.Done+r.Dirty, r.Rate, r.ETA
	case p.Leases[r.Node].Left <= 0:
		t.Why = "node " + r.Node + " is not online"
	case v.Health == api.HealthFaulted:
		t.Why = v.Cause
	default:
		t.Why = cmp.Or(r.Why, "the primary has not started the resync yet")
	}
	return t
}

// passTask describes a scrub or a verification. The argument verb is the command that starts it.
func passTask(p *status.View, v *api.Volume, s *api.Scrub, verb string) api.Task {
	t := api.Task{Node: v.Primary, State: api.TaskState(s.State), Why: s.Error, Done: s.Done, Size: s.Size, Began: s.Began,
		Ended: s.Ended}
	if t.State != api.TaskRunning {
		return t
	}
	t.Stop = advice.Run("volume %s %s --stop", verb, v.Name)
	if s.Error == status.PassInterrupted {
		t.State = api.TaskWaiting
		return t
	}
	// The start is a time on the primary's clock, so the estimate ignores the first seconds.
	if elapsed := time.Since(s.Began); elapsed > 5*time.Second && s.Done > 0 {
		t.Rate = int64(float64(s.Done) / elapsed.Seconds())
		// A pass skips holes, and it is unknown how many of them lie ahead.
		if r := p.Leases[v.Primary].Report(v.UUID); r != nil && r.Allocated < s.Size/10*9 {
			return t
		}
		left := min(float64(elapsed)*float64(s.Size-s.Done)/float64(s.Done), float64(365*24*time.Hour))
		t.ETA = time.Duration(left).Round(time.Second)
	}
	return t
}
