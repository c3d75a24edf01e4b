package status

import (
	"cmp"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
)

func roleNames(r members.Roles) []string {
	out := []string{}
	for _, e := range []struct {
		on   bool
		name string
	}{{r.Voter, "voter"}, {r.Storage, "storage"}, {r.Host, "host"}, {r.Witness, "witness"}} {
		if e.on {
			out = append(out, e.name)
		}
	}
	return out
}

// Nodes returns the members, sorted by name.
func Nodes(p View) []api.Node {
	out := []api.Node{}
	for _, r := range p.Members.List() {
		n := api.Node{Name: r.Name, Index: r.Index, Incarnation: r.Incarnation, BootID: r.BootID,
			Roles: roleNames(r.Roles), Raft: r.Addresses.Raft, API: r.Addresses.API, Gossip: r.Addresses.Gossip,
			Portals: r.LoginAddresses(), Initiator: r.InitiatorName, CHAP: r.Secret != nil, Control: "unknown",
			AltAddress: r.Addresses.Alt, Format: r.Format, QuorumDisk: p.Disks[r.Name]}
		n.Labels = p.NodeLabels[r.Name]
		switch {
		case p.Raft.Leader == r.Name:
			n.Vote = "leader"
		case slices.Contains(p.Raft.Voters, r.Name):
			n.Vote = "voter"
		case slices.Contains(p.Raft.NonVoters, r.Name):
			n.Vote = "nonvoter"
		default:
			n.Vote = "none"
		}
		switch r.Status {
		case members.Joining:
			n.State = api.NodeJoining
		case members.Left:
			n.State = api.NodeLeft
		case members.Evicted:
			n.State = api.NodeLost
		case members.Fenced:
			n.State = api.NodeFenced
		default: // member, leaving
			n.State = api.NodeUnknown
			if l, ok := p.Leases[r.Name]; ok && !p.Stale {
				n.State, n.Control = api.NodeOnline, "up"
				twin := len(p.Admission.Doubles[r.Name]) > 0 // gossip may be about the clone, not the node
				if !l.Renewed || l.Left <= 0 || l.Suspect && !twin {
					n.State, n.Control = api.NodeSuspect, "down"
				}
				n.LeaseLeft = l.Left
				n.Workers, n.Mounts, n.OldWorkers = l.Workers, l.Mounts, oldWorkersOf(l).OldWorkers
				n.Space, n.DataSpace = spaces(l.Room)
				if l.SelfFence.Watchdog != "" && l.SelfFence.Watchdog != api.WatchdogOff {
					n.SelfFence = &l.SelfFence
				}
			}
			if r.Status == members.Leaving {
				n.State = api.NodeLeaving
			}
		}
		for _, h := range p.History {
			if h.Node == r.Name {
				n.Since = h.At
				n.Reason = h.Text
				if h.Event == fencing.EventFenced && h.Evidence != nil {
					n.Reason = Evidence(*h.Evidence)
				}
			}
		}
		if r.Active() {
			n.Reason = ""
			if n.State == api.NodeSuspect {
				n.Reason = p.Leases[r.Name].Words
			}
		}
		_, held := p.Held[r.Name]
		n.Stopped = n.State == api.NodeFenced && fencing.StoppedInOrder(n.Reason) && !held
		if n.State == api.NodeFenced && p.Storage != nil {
			w := p.Storage.Workers[r.Name]
			n.Reset = w != nil && w.Node == r.Incarnation && w.Control == storage.ControlOfResetNode
		}
		n.DrainedSince, n.Drained = p.Drained[r.Name]
		n.Standby = p.Standby[r.Name]
		out = append(out, n)
	}
	return out
}

// StallTimeout is how long a member may apply no entry of the Raft log, although it is behind, before the leader
// evicts it. A disk that recovers after one SCSI timeout of 30 s causes no eviction.
const StallTimeout = time.Minute

// NodeHealth describes the problems of a node that still requests leases.
type NodeHealth struct {
	Behind  time.Duration // how long it has lagged behind the Raft log
	Workers []Failure     // workers that are not serving, with their states
	Stalled bool          // it was evicted after StallTimeout, and has applied nothing since
}

// effectiveVoters returns the voters that can contribute to the leader's majority, because they
// receive its heartbeats and can persist its entries. It returns nil if that is not known.
func (p *View) effectiveVoters() []string {
	if p.Hears == nil {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(p.Hears), func(v string) bool {
		disk := p.Leases[v].Room.Data
		return p.Ills[v].Behind > 0 || disk.Size > 0 && disk.Free < minRaftLogSpace
	})
}

// minRaftLogSpace is the free space below which the disk of the Raft log counts as full. Status
// warns long before that.
const minRaftLogSpace = 1 << 20

// nodeHealthProblems reports the problems of the nodes that are online.
func nodeHealthProblems(p View, nodes []api.Node) (out problems) {
	for _, n := range nodes {
		if n.State != api.NodeOnline {
			continue
		}
		x := p.Ills[n.Name]
		switch {
		case x.Behind > 0:
			out.add(api.ProblemNodeRaftLagging, n.Name, api.Problem{Severity: api.HealthDegraded,
				What: fmt.Sprintf("node %s has been lagging behind the Raft log for %v", n.Name, x.Behind.Round(time.Second)),
				Cause: "the node is not receiving the Raft log, or its disk is slow, full or failing; " +
					"until it catches up, its vote does not count, and it serves its volumes without the later changes, " +
					"such as access lists, snapshots and handovers",
				Action: "check the disk that holds data_dir and the clusterd log on " + n.Name + "; if that disk has failed and the " +
					"leader has not evicted the node after a minute, power " + n.Name + " off, so that its replicated volumes fail over"})
		case p.Hears != nil && slices.Contains(p.Raft.Voters, n.Name) && !slices.Contains(p.Hears, n.Name):
			out.add(api.ProblemNodeNoHeartbeats, n.Name, api.Problem{Severity: api.HealthDegraded,
				What: fmt.Sprintf("voter %s receives no heartbeats from leader %s", n.Name, p.Raft.Leader),
				Cause: fmt.Sprintf("%s sends its heartbeats to %s; the vote of %s does not count until they arrive",
					p.Raft.Leader, n.Raft, n.Name),
				Action: "open that port in the firewalls between the two nodes, or correct the address"})
		}
		for _, w := range x.Workers {
			if n.Workers[w.Name].Error != "" {
				continue // nodeProblems reports the worker's error instead
			}
			out.add(api.ProblemNodeWorkerNotServing, n.Name, api.Problem{Severity: api.HealthFaulted,
				What: fmt.Sprintf("the %s worker on %s has been out of service for %v (state %q)",
					w.Name, n.Name, w.For.Round(time.Second), w.Why),
				Cause:  "the worker has no lease yet, or its cluster state is older than the lease requires",
				Action: "check the clusterd log on " + n.Name})
		}
	}
	return out
}

// unfenceCause returns why a node has not unfenced itself yet.
func unfenceCause(u lease.Unfence) string {
	if u.Error != "" {
		return u.Error
	}
	return "the fence device or method was configured after the node had started"
}

// resetProblems reports that the watchdog is about to reset this node.
func resetProblems(p View) (out problems) {
	if p.Resets > 0 {
		out.add(api.ProblemNodeResetPending, p.Node, api.Problem{Severity: api.HealthFaulted,
			What:   fmt.Sprintf("the watchdog will reset node %s within %v", p.Node, p.Resets.Round(time.Second)),
			Cause:  "the node's lease has expired, so clusterd has stopped feeding the watchdog",
			Action: "no action is needed; the node rejoins the cluster automatically"})
	}
	return out
}

// newAddressAdvice returns the advice for a node that may be running at an address that the other
// nodes do not know, for example after all nodes have moved.
func newAddressAdvice(n *api.Node) string {
	host, _, err := net.SplitHostPort(n.Raft)
	if err != nil {
		return ""
	}
	return "; if its address is no longer " + host + ", run " + advice.Run("node address %s HOST", n.Name)
}

// nodeProblems reports the problems of each node.
func nodeProblems(p View, s *api.Status) (out problems) {
	for i := range s.Nodes {
		n := &s.Nodes[i]
		out = append(out, versionProblems(n, max(p.Format, p.RequiredFormat))...)
		out = append(out, oldWorkerProblems(n.Name, p.Leases[n.Name])...)
		if n.SelfFence != nil && n.SelfFence.Error != "" {
			out.add(api.ProblemNodeSelfFencingFailed, n.Name, api.Problem{Severity: api.HealthDegraded,
				What:   "self-fencing on node " + n.Name + " does not work as configured",
				Cause:  n.SelfFence.Error,
				Action: "fix the watchdog or SBD setup on " + n.Name})
		}
		switch n.State {
		case api.NodeLost:
			cause := n.Reason + p.exitedNote(n.Name, n.Reason)
			for _, f := range s.Fences {
				if f.Node == n.Name && f.Waiting != "" {
					cause += "; fencing is waiting for: " + f.Waiting
				}
			}
			out.add(api.ProblemNodeLost, n.Name, api.Problem{Severity: api.HealthDegraded,
				What:    "node " + n.Name + " is lost and has not been fenced yet",
				Cause:   cause,
				Action:  "power the node on, or reset it manually and then confirm the reset" + newAddressAdvice(n),
				Command: advice.Run("fence_manual %s", n.Name)})
		case api.NodeFenced:
			out = append(out, fencedNodeProblems(&p, n)...)
		case api.NodeSuspect:
			cause := cmp.Or(n.Reason, "clusterd or the network is down on that node")
			out.add(api.ProblemNodeSuspect, n.Name, api.Problem{Severity: api.HealthDegraded,
				What:   "node " + n.Name + " is not renewing its lease",
				Cause:  strings.TrimSuffix(cause+"; "+QuorumDiskText(n.QuorumDisk, 0), "; "),
				Action: "wait a few seconds; the node will either recover or be evicted"})
		case api.NodeOnline:
			out = append(out, onlineNodeProblems(&p, n)...)
		}
	}
	return out
}

// fencedNodeProblems reports why a fenced node has not rejoined.
func fencedNodeProblems(p *View, n *api.Node) (out problems) {
	if x, waits := p.Admission.HeldOut[n.Name]; waits {
		return problems{x}
	}
	if h, held := p.Held[n.Name]; held {
		out.add(api.ProblemNodeKeptOut, n.Name, api.Problem{Severity: api.HealthDegraded,
			What:    "node " + n.Name + " is fenced and may not rejoin",
			Cause:   h.By + " has kept the node out of the cluster since " + h.Since.UTC().Format(time.DateTime) + "Z",
			Action:  "unfence the node when it is safe for it to rejoin",
			Command: advice.Run("fence unfence %s", n.Name)})
		return out
	}
	code, x := api.ProblemNodeFenced, api.Problem{Severity: api.HealthDegraded, Cause: n.Reason,
		Action: "power the node on, or start clusterd if the node is running" + newAddressAdvice(n)}
	if h, _ := p.lastEvent(n.Name, fencing.EventEvicted); h.Text != "" && h.Text != n.Reason && !fencing.StoppedInOrder(n.Reason) {
		x.Cause = "the node was evicted (" + h.Text + "); " + n.Reason
	}
	if !fencing.StoppedInOrder(n.Reason) {
		x.Cause += p.exitedNote(n.Name, x.Cause)
		if names := p.revokedInitiators(n.Name); len(names) > 0 {
			x.Cause += "; an initiator, such as a guest, cannot log in as " + advice.Abridge(names, 3) + ", because " +
				n.Name + " has used that name and may still be running"
			x.Action += "; to use such a name elsewhere, make sure that " + n.Name + " is off, and run " + advice.Run("fence_manual %s", n.Name)
		}
	}
	switch {
	case fencing.StoppedInOrder(n.Reason):
		code, x.What = api.ProblemNodeStopped, "node "+n.Name+" was shut down cleanly and has not rejoined"
	case p.Ills[n.Name].Stalled:
		x.What = "node " + n.Name + " is fenced, and may not rejoin until it applies the Raft log again"
		x.Action = "check the disk that holds data_dir and the clusterd log on " + n.Name + ", and that the leader reaches " + n.Raft +
			"; if that disk has failed, reinstall the node and replace it"
	case n.Drained:
		x.What = "node " + n.Name + " went down while it was drained, and has not rejoined"
		x.Action += "; if the node will not return soon, rebuild its replicas with " + advice.Run("node evacuate %s", n.Name)
	default:
		x.What = "node " + n.Name + " is fenced and has not rejoined"
		x.Action += "; only if the node will never return or was reinstalled, replace it"
		x.Command = advice.Run("node replace %s", n.Name)
	}
	out.add(code, n.Name, x)
	return out
}

// revokedInitiators returns the additional initiator names of a node that the targets still refuse.
func (p *View) revokedInitiators(node string) []string {
	if p.Members == nil {
		return nil
	}
	if r := p.Members.Members[node]; r != nil && !r.InitiatorsReleased {
		return r.RevokedInitiators
	}
	return nil
}

// workerStartGrace is how long after its admission a node may take to start its workers.
const workerStartGrace = 30 * time.Second

// justJoined reports whether a node was admitted less than workerStartGrace ago.
func (p *View) justJoined(node string) bool {
	h, found := p.lastEvent(node, fencing.EventAdmit)
	return found && p.Now.Sub(h.At).Abs() < workerStartGrace
}

// lastEvent returns the newest record of an event of a node in the fence history.
func (p *View) lastEvent(node string, event fencing.Event) (fencing.Record, bool) {
	for _, h := range slices.Backward(p.History) {
		if h.Node == node && h.Event == event {
			return h, true
		}
	}
	return fencing.Record{}, false
}

// onlineNodeProblems reports the problems that a node lists in its own lease renewals.
func onlineNodeProblems(p *View, n *api.Node) problems {
	out := diskSpaceProblems(p.Leases[n.Name].Room, n.Name)
	if d := n.QuorumDisk; d != nil && d.State == api.QDiskAlive && d.Score < d.MinScore {
		out.add(api.ProblemNodeHeuristicsFailing, n.Name, api.Problem{Severity: api.HealthDegraded,
			What:  "node " + n.Name + " is failing its quorum disk heuristics",
			Cause: fmt.Sprintf("its score is %d, and the minimum is %d", d.Score, d.MinScore),
			Action: "find the failing heuristic in the clusterd log on " + n.Name +
				"; the node cannot be the leader until it passes"})
	}
	if u := p.Leases[n.Name].Unfence; len(u.Pending) > 0 {
		out.add(api.ProblemNodeUnfencePending, n.Name, api.Problem{Severity: api.HealthDegraded,
			What:    "node " + n.Name + " has not been unfenced on " + strings.Join(u.Pending, ", "),
			Cause:   unfenceCause(u),
			Action:  "unfence the node before it uses the storage",
			Command: advice.Run("fence unfence %s", n.Name)})
	}
	for _, k := range []string{"storage", "locks", "services"} {
		if w, ok := n.Workers[k]; ok && w.State == "down" && p.justJoined(n.Name) {
			out.add(api.ProblemNodeWorkerStarting, n.Name, api.Problem{Severity: api.HealthDegraded,
				What:   "the " + k + " worker on " + n.Name + " is not running yet",
				Cause:  "the node has just joined the cluster and is starting its workers",
				Action: "wait a few seconds"})
		} else if ok && w.State == "down" {
			out.add(api.ProblemNodeWorkerDown, n.Name, api.Problem{Severity: api.HealthFaulted,
				What:   "the " + k + " worker on " + n.Name + " is down",
				Cause:  "the worker process has exited or cannot start",
				Action: "check the clusterd log on " + n.Name + "; the worker is restarted automatically"})
		} else if ok && w.Error != "" {
			out.add(api.ProblemNodeWorkerError, n.Name, api.Problem{Severity: api.HealthFaulted,
				What:   "the " + k + " worker on " + n.Name + " cannot apply the cluster's configuration",
				Cause:  w.Error,
				Action: "fix this error on " + n.Name + "; the worker retries every second"})
		}
	}
	return out
}
