package services

import (
	"cmp"
	"slices"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/fence/drive"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/node/core/drain"
	"github.com/blockhouse-san/blockhouse/node/core/leader"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/core/stopping"
	"github.com/blockhouse-san/blockhouse/service/plan"
)

// cluster returns the input of the planner.
func (s *services) cluster() plan.Cluster {
	out := plan.Cluster{Now: s.Clock.Wall(), Locked: s.locked().Locked, Site: plan.Site{Up: map[string]bool{}}}
	out.Rechecking = s.rechecks.current(s.Clock.Now())
	_, leads := s.Leader()
	leases := s.Table.Leases()
	s.Cluster().Read(func(v machines.View) {
		out.Services = v.Services.State()
		for _, x := range out.Services.Services {
			maskFailures(x)
		}
		if len(out.Services.Services) == 0 {
			return
		}
		nodes := leader.NodeInputIn(v, leases)
		drained, dead := drain.In(v), status.DeadNetworks(nodes)
		stops := stopping.In(v)
		for _, r := range v.Members.State().List() {
			seen := leases[r.Name]
			expired := leads && seen.Left <= 0
			out.Site.Up[r.Name] = r.Active() && !expired
			if !r.Roles.Host {
				continue
			}
			n := plan.Node{Name: r.Name, Incarnation: r.Incarnation, Member: r.Active(), Up: r.Active(),
				Power: len(v.Fencing.PowerWays(r.Name).Ways) > 0, Drained: !drained[r.Name].IsZero(), DeadNetwork: dead[r.Name]}
			var w nodeReport
			if seen.Renewal.Incarnation == r.Incarnation {
				w, _ = lease.FeatureReport[nodeReport](seen, reportKey)
			}
			if out.Site.Up[r.Name] {
				addReport(&out, r.Name, &w)
			}
			if w.Leaves || r.Active() && stops.Has(r.Name) {
				n.Down, n.Leaving = r.Name+" is shutting down", true
			} else if expired {
				n.Down = r.Name + " has no valid lease"
			}
			out.Nodes = append(out.Nodes, n)
		}
		out.Suspended = suspensions(v, &out)
		out.Site.Volumes = volumesFor(&nodes.ReplicaInput, out.Services, out.VolumesBelow)
	})
	if len(out.Services.Services) > 0 {
		out.Site.Voters = s.Raft.Configuration().Voters()
		out.Site.Arbiter = s.Arbiter().IsReady()
	}
	return out
}

// addReport adds to c those parts of a node's report that still apply.
func addReport(c *plan.Cluster, node string, w *nodeReport) {
	for name, result := range w.Unready {
		if x := c.Services.Services[name]; x == nil || x.Version != result.Version || !isStandby(x, node) {
			continue
		}
		if c.Unready == nil {
			c.Unready = map[string]map[string]string{}
		}
		if c.Unready[name] == nil {
			c.Unready[name] = map[string]string{}
		}
		c.Unready[name][node] = result.Why
	}
	for name, volumes := range w.Volumes {
		if x := c.Services.Services[name]; x == nil || x.Owner == nil || x.Owner.Node != node {
			continue
		}
		if c.VolumesBelow == nil {
			c.VolumesBelow = map[string][]string{}
		}
		c.VolumesBelow[name] = volumes
	}
}

// excludeSuspects makes a prediction count on no node that has stopped renewing its lease, even if
// the lease has not expired yet.
func excludeSuspects(c *plan.Cluster, nodes []api.Node) {
	for _, n := range nodes {
		if n.State != api.NodeSuspect {
			continue
		}
		c.Site.Up[n.Name] = false
		if i := slices.IndexFunc(c.Nodes, func(x plan.Node) bool { return x.Name == n.Name }); i >= 0 {
			c.Nodes[i].Down = cmp.Or(c.Nodes[i].Down, n.Name+" is not renewing its lease")
		}
	}
}

// targetFencing reports whether the targets can fence a node. Only a prediction needs to know.
func (s *services) targetFencing() (possible bool) {
	s.Cluster().Read(func(v machines.View) { possible = drive.TargetsCanFence(v) })
	return possible
}

// volumesFor returns the volumes that a plan depends on: those of services, and all others if a
// service is stuck, because then the planner considers a fence.
func volumesFor(p *status.ReplicaInput, st *service.State, below map[string][]string) (out []plan.Volume) {
	used, stuck := map[string]bool{}, false
	for _, x := range st.Services {
		stuck = stuck || x.Owner != nil && x.Owner.Phase == service.Stuck
		for _, name := range append(x.Volumes(), below[x.Name]...) {
			used[name] = true
		}
	}
	if !stuck && len(used) == 0 {
		return nil
	}
	for id, x := range p.Storage.Volumes {
		if !x.Reaches() && (stuck || used[id] || used[x.Name]) {
			hung, full := status.DiskFaults(p, x)
			out = append(out, plan.Volume{Name: x.Name, UUID: id, InSync: x.Config.ISR, MinInSync: x.Config.MinInSync,
				Hung: hung, Full: full})
		}
	}
	slices.SortFunc(out, func(a, b plan.Volume) int { return cmp.Compare(a.Name, b.Name) })
	return out
}
