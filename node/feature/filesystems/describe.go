package filesystems

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/hostdisk"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// describe returns the API document of a filesystem.
func (r *record) describe(name string, c *cluster) api.ManagedFilesystem {
	out := api.ManagedFilesystem{Name: name, State: api.FilesystemReady, Table: r.Format.Table, Mount: r.Mount,
		Options: r.Options, Size: r.Size, Journals: r.Journals, Hosts: []api.FilesystemHost{}}
	b, v := c.backing(r), c.volume(r)
	if r.Logical != nil {
		out.LogicalVolume, out.VolumeSize, out.Device = b.name, cmp.Or(b.size, r.Format.Size), "/dev/"+b.name
	} else if v != nil {
		out.Volume, out.VolumeSize, out.Device = v.Name, v.Config.Size, hostdisk.DevicePath(wwidOf(v))
		out.Replicas = len(v.Config.Members()) - len(v.Replacing)
	}
	switch {
	case r.Removing:
		out.State = api.FilesystemRemoving
	case r.Volume == "" && r.Logical == nil:
		out.State = api.FilesystemCreating
	case b == nil:
		out.State = api.FilesystemNoVolume
	case v != nil && r.rollingBack(v):
		out.State, out.Why = api.FilesystemRollingBack, "the volume is being rolled back"
	case r.Size == 0 && r.firstAdoption():
		out.State, out.Why = api.FilesystemAdopting, r.formatProgress(c)
	case r.Size == 0 && r.Existing:
		out.State, out.Why = api.FilesystemRollingBack, r.formatProgress(c)
	case r.Size == 0:
		out.State = api.FilesystemFormatting
	case r.Size < b.size || r.Journals < r.journalsNeeded():
		out.State, out.Why = api.FilesystemGrowing, "no host has the filesystem mounted"
		if small := r.smallDevices(c, b); r.Extender != "" {
			out.Why = r.Extender + " is extending the filesystem"
		} else if len(small) > 0 {
			out.Why = "the disk does not have its new size on " + strings.Join(small, ", ")
		}
	case v != nil && c.lacksReplicas(v):
		out.Why = blockedBy + "an in-sync replica of volume " + v.Name
	}
	for _, node := range slices.Sorted(slices.Values(append(r.hostNames(), r.Leaving...))) {
		out.Hosts = append(out.Hosts, r.describeHost(node, c))
	}
	return out
}

// blockedBy begins the Why of a filesystem that is ready but blocked. The state stays ready, because
// clients wait for that state as the end of a change.
const blockedBy = "I/O is waiting for "

// lacksReplicas reports whether too few in-sync replicas of a volume are on active members to accept a write.
func (c *cluster) lacksReplicas(v *storage.Volume) bool {
	return len(slices.DeleteFunc(slices.Clone(v.Config.ISR), func(n string) bool { return !c.active(n) })) < max(1, v.Config.MinInSync)
}

// withBlockage adds to a ready filesystem what its lockspace or its hosts are waiting for.
func withBlockage(x api.ManagedFilesystem, mounted []api.Filesystem) api.ManagedFilesystem {
	for _, m := range mounted {
		if m.Table == x.Table && len(m.Waits) > 0 && x.State == api.FilesystemReady {
			x.Why = cmp.Or(x.Why, blockedBy+strings.Join(m.Waits, "; "))
		}
	}
	return x
}

func (r *record) describeHost(node string, c *cluster) api.FilesystemHost {
	h := api.FilesystemHost{Node: node, State: api.MountMounting}
	report, reported := c.reports[node][r.ID]
	if report.Request == r.Request {
		h.Error = report.Error
	}
	switch request, isHost := r.Hosts[node]; {
	case !isHost && !c.active(node):
		h.State, h.Why = api.MountUnmounting, "the node is down, and its access is revoked once it is fenced"
	case !isHost:
		h.State = api.MountUnmounting
	case !c.active(node):
		h.State = api.MountHostDown
	case !reported:
		h.Why = "the node has not reported the filesystem yet"
	case r.Suspended && report.Mounted:
		h.State, h.Why = api.MountUnmounting, "the volume is about to be rolled back"
	case c.volume(r) != nil && r.rollingBack(c.volume(r)):
		h.Why = "the volume is being rolled back"
	case !report.Mounted && c.loss(r).Why != "":
		h.Why = c.loss(r).Why
	case report.Mounted && c.detachedByPromotion(r, node):
		h.State, h.Why = api.MountUnmounted, whyDetached
	case report.Mounted && (r.Size > 0 || !r.Existing):
		h.State = api.MountMounted
	case c.outOfService(r):
		h.State, h.Why = api.MountUnmounted, "the filesystem is out of service after an error; see clusteradm status"
	case report.Unmounted && report.Request >= request && report.Generation == r.Generation:
		h.State, h.Why = api.MountUnmounted, "the filesystem was unmounted on the node"
	case r.Size == 0:
		h.Why = r.formatProgress(c)
	case r.waitsForJournal(c, node) && r.journalsNeeded() > r.Journals && r.Extender != "":
		h.Why = r.Extender + " is adding a journal for the node"
	case r.waitsForJournal(c, node):
		h.Why = r.remountFirst()
	}
	return h
}

const whyDetached = "the node has lost the disk after a forced promotion, so its mount is unusable"

// detachedByPromotion reports whether a node lacks the disk of a volume that a forced promotion has taken back in time.
func (c *cluster) detachedByPromotion(r *record, node string) bool {
	v := c.volume(r)
	return v != nil && v.Forced.LastLoss() != 0 && !c.attached(r, node)
}

// formatProgress returns why the hosts wait for a volume that is not formatted or adopted yet.
func (r *record) formatProgress(c *cluster) string {
	switch node := r.formatter(c); {
	case node == "":
		return "the filesystem has no host that is online"
	case !c.active(node):
		return node + " was lost while it prepared the volume, and another host continues once " + node + " is fenced"
	case r.isLeaving(node):
		return "another host prepares the volume once " + node + " has detached the disk"
	case r.Existing:
		return "the filesystem is being read and prepared on " + node
	default:
		return "the volume is being formatted on " + node
	}
}

// remountFirst returns why a new host waits for the hosts in r.Outdated.
func (r *record) remountFirst() string {
	if len(r.Outdated) > 0 && r.isLeaving(r.Outdated[0]) {
		return "the former host " + r.Outdated[0] + " must first unmount the filesystem, which frees its journal"
	}
	return "the filesystem must first be unmounted and mounted again on " + strings.Join(r.Outdated, ", ") +
		", because a host cannot replay a journal that was added after its mount"
}

// problemsOf returns the problems of all filesystems. It omits hosts that are down, because status
// already reports those nodes.
func problemsOf(all records, c *cluster) (out []api.Problem) {
	for _, name := range slices.Sorted(maps.Keys(all)) {
		for _, p := range all[name].problems(all[name].describe(name, c), c) {
			p.Severity, p.Kind, p.Name = api.HealthDegraded, "filesystem", name
			out = append(out, p)
		}
	}
	return out
}

func (r *record) problems(x api.ManagedFilesystem, c *cluster) (out []api.Problem) {
	remove := advice.Run("fs remove %s --yes", x.Name)
	if r.KeepVolume || r.firstAdoption() && !r.Removing {
		remove += " --keep-volume"
	}
	if v := c.volume(r); v != nil && r.rollingBack(v) && !r.Removing {
		return nil // status reports a rollback that is stuck
	}
	switch x.State {
	case api.FilesystemCreating:
		if c.recent(x.Name, "") {
			return nil
		}
		return []api.Problem{{Code: api.ProblemFilesystemIncomplete, What: "filesystem " + x.Name + " has no volume yet",
			Cause:  "fs create is still running, or was interrupted",
			Action: "repeat the fs create command, or remove the empty filesystem", Command: remove}}
	case api.FilesystemNoVolume:
		return []api.Problem{{Code: api.ProblemFilesystemIncomplete, What: "filesystem " + x.Name + " has no volume",
			Cause:  "its volume was deleted",
			Action: "restore the volume with clusteradm volume recover, or remove the filesystem", Command: remove}}
	case api.FilesystemRemoving:
		out = append(out, api.Problem{Code: api.ProblemFilesystemIncomplete,
			What: "filesystem " + x.Name + " is being removed", Cause: "fs remove is still running, or was interrupted",
			Action: "finish the removal, or cancel it with clusteradm fs host add", Command: remove})
	case api.FilesystemGrowing:
		p := api.Problem{Code: api.ProblemFilesystemNotGrown, Cause: x.Why,
			What:    "filesystem " + x.Name + " has not grown to fit its volume and its hosts",
			Action:  "wait for the filesystem to grow",
			Command: advice.Run("fs grow %s --size %d", x.Name, x.VolumeSize)}
		for _, h := range x.Hosts {
			if h.State == api.MountMounted {
				p = withFailure(p, h)
			}
		}
		out = append(out, p)
	}
	for _, h := range x.Hosts {
		switch h.State {
		case api.MountMounting, api.MountUnmounted:
			if c.outOfService(r) { // that has its own problem
				continue
			}
			needsRemount := len(r.Outdated) > 0 && h.Why == r.remountFirst()
			automatic := h.State == api.MountMounting && !needsRemount
			if automatic && h.Error == nil && c.recent(x.Name, h.Node) {
				continue
			}
			p := api.Problem{Code: api.ProblemFilesystemNotMounted,
				What:  fmt.Sprintf("filesystem %s is not mounted on %s", x.Name, h.Node),
				Cause: cmp.Or(h.Why, "the node is mounting the filesystem"), Action: "mount the filesystem",
				Command: advice.Run("fs host add %s %s", x.Name, h.Node)}
			switch {
			case r.firstAdoption() && h.Error != nil && h.Error.Reason == api.ReasonMismatch:
				p.Cause, p.Action, p.Command, h.Error = h.Error.Message, "cancel the adoption, which keeps the volume", remove, nil
			case r.Size == 0:
				p.Action = "wait until the volume is prepared; the node then mounts the filesystem automatically"
			case h.Why == whyDetached:
				p.Action, p.Command = "reset "+h.Node+" to discard its cached data; it then mounts the filesystem automatically",
					advice.Run("fs show %s", x.Name)
			case automatic:
				p.Action = "wait for the mount; if it does not finish, check the clusterd log on " + h.Node +
					" and retry with this command"
			case !needsRemount:
			case r.isLeaving(r.Outdated[0]):
				p.Action = "on " + r.Outdated[0] + ", stop the processes that use " + r.Mount + "; then finish the removal"
				p.Command = advice.Run("fs host remove %s %s", x.Name, r.Outdated[0])
			default:
				p.Action = "on " + r.Outdated[0] + ", stop the processes that use " + r.Mount + " and unmount it; then mount it again"
				p.Command = advice.Run("fs host add %s %s", x.Name, r.Outdated[0])
			}
			out = append(out, withFailure(p, h))
		case api.MountUnmounting:
			out = append(out, withFailure(api.Problem{Code: api.ProblemFilesystemStillMounted,
				What:  fmt.Sprintf("%s still has the disk of filesystem %s", h.Node, x.Name),
				Cause: cmp.Or(h.Why, "the node is unmounting the filesystem"), Action: "wait for the unmount",
				Command: advice.Run("fs host remove %s %s", x.Name, h.Node)}, h))
		}
	}
	return out
}

// withFailure makes the failure of a host's last step, if there is one, the cause of a problem.
func withFailure(p api.Problem, h api.FilesystemHost) api.Problem {
	if h.Error == nil {
		return p
	}
	p.Cause, p.Action = h.Node+": "+h.Error.Message, "fix the cause on "+h.Node
	if h.Error.Next != "" {
		p.Action += " (" + h.Error.Next + ")"
	}
	p.Action += "; the node retries automatically, and this command retries immediately"
	return p
}
