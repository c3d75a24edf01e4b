package status

import (
	"cmp"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

// Lockspaces returns the status of the cluster's lockspaces, sorted by name.
func Lockspaces(p View) []api.Lockspace {
	s, out := p.Locks, []api.Lockspace{}
	for _, name := range s.Names() {
		sp := s.Spaces[name]
		x := api.Lockspace{Name: name, ID: sp.ID, Change: sp.Seq, Why: sp.Why, Index: sp.Index, Started: sp.Started,
			State: api.LockspaceRunning, Members: []api.LockspaceMember{}}
		for _, n := range sp.Members() {
			m := sp.Nodes[n]
			st := api.LockspaceRunning
			switch {
			case sp.Started == 0 && m.Stopped < sp.Seq:
				st = api.LockspaceStopping
			case sp.Started == 0:
				st = api.LockspaceStopped
			case m.Running < sp.Seq:
				st = api.LockspaceStarting
			}
			x.Members = append(x.Members, api.LockspaceMember{Node: n, ID: m.ID, State: st})
			switch {
			case st == api.LockspaceStopping:
				x.State, x.Waits = api.LockspaceStopping, append(x.Waits, n+" to stop")
			case st == api.LockspaceStarting && x.State == api.LockspaceRunning:
				x.State = api.LockspaceStarting
			}
		}
		if sp.Started == 0 {
			x.State = api.LockspaceStopping
			for _, f := range p.Fences {
				x.Waits = append(x.Waits, "fencing of "+f.Node)
				// A fence that needs manual confirmation names this command, whatever its wording.
				confirm := advice.Run("fence_manual %s", f.Node)
				if strings.Contains(fenceOf(f, p.FenceWhy[f.Node]).Waiting, confirm) {
					x.Next = confirm
				}
			}
		}
		out = append(out, x)
	}
	return out
}

// Filesystems returns the shared filesystems, sorted by lock table. They correspond to the
// lockspaces for which some host's kernel has a gfs2 filesystem.
func Filesystems(p View) []api.Filesystem {
	mounted := map[string]bool{}
	for _, l := range p.Leases {
		for _, t := range l.Mounts {
			mounted[t] = true
		}
	}
	out := []api.Filesystem{}
	for _, l := range Lockspaces(p) {
		table := p.Members.Name + ":" + l.Name
		if !mounted[table] && !p.Stale {
			continue
		}
		f := api.Filesystem{Table: table, State: l.State, Hosts: []string{}, Waits: l.Waits}
		for _, m := range l.Members {
			f.Hosts = append(f.Hosts, m.Node)
		}
		for j, r := range p.Locks.Spaces[l.Name].Replays {
			f.Replays = append(f.Replays, api.JournalReplay{Journal: j, Node: r.Node, At: r.At, Done: r.Done})
		}
		slices.SortFunc(f.Replays, func(a, b api.JournalReplay) int { return cmp.Or(b.At.Compare(a.At), a.Journal-b.Journal) })
		out = append(out, f)
	}
	return out
}
