package status

import (
	"cmp"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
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
			Portals: r.LoginAddresses(), Initiator: r.InitiatorName, CHAP: r.Secret != nil, Control: "unknown", Format: r.Format, QuorumDisk: p.Disks[r.Name]}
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
				n.Workers, n.Mounts, n.OldWorkers = l.Workers, l.Mounts, programsOf(l).OldWorkers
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
		out = append(out, n)
	}
	return out
}

// Ill describes the problems of a node that still renews its lease.
type Ill struct {
	Behind  time.Duration // how long it has lagged behind the Raft log
	Workers []Lasting     // workers that are not serving, with their states
}

// votes returns the voters that can contribute to the leader's majority, because they receive its
// heartbeats and can persist its entries. It returns nil if that is not known.
func (p *View) votes() []string {
	if p.Hears == nil {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(p.Hears), func(v string) bool {
		disk := p.Leases[v].Room.Data
		return p.Ills[v].Behind > 0 || disk.Size > 0 && disk.Free < noRoom
	})
}

// noRoom is the free space below which the disk of the Raft log counts as full. Status warns long
// before that.
const noRoom = 1 << 20

// illProblems reports the problems of the nodes that are online.
func illProblems(p View, nodes []api.Node) (out []api.Problem) {
	add := func(sev api.Health, what, cause, action string) {
		out = append(out, api.Problem{Severity: sev, What: what, Cause: cause, Action: action})
	}
	for _, n := range nodes {
		if n.State != api.NodeOnline {
			continue
		}
		x := p.Ills[n.Name]
		switch {
		case x.Behind > 0:
			add(api.HealthDegraded,
				fmt.Sprintf("node %s has been behind the cluster's log for %v", n.Name, x.Behind.Round(time.Second)),
				"it does not receive the log, or its disk is slow, full or broken; until it catches up its vote does not count",
				"check the disk of data_dir on "+n.Name+", and the log of clusterd there")
		case p.Hears != nil && slices.Contains(p.Raft.Voters, n.Name) && !slices.Contains(p.Hears, n.Name):
			add(api.HealthDegraded, fmt.Sprintf("voter %s receives no heartbeats from leader %s", n.Name, p.Raft.Leader),
				fmt.Sprintf("%s sends them to %s; until they arrive the vote of %s does not count", p.Raft.Leader, n.Raft, n.Name),
				"open that port in the firewalls between them, or correct the address")
		}
		for _, w := range x.Workers {
			if n.Workers[w.Name].Error != "" {
				continue // nodeProblems reports the worker's error instead
			}
			add(api.HealthFaulted,
				fmt.Sprintf("the %s worker of %s has been %s for %v", w.Name, n.Name, w.Why, w.For.Round(time.Second)),
				"it has no lease yet, or its state is older than the lease asks for", "read the log of clusterd on "+n.Name)
		}
	}
	return out
}

// unfenceCause returns why a node has not unfenced itself yet.
func unfenceCause(u lease.Unfence) string {
	if u.Error != "" {
		return u.Error
	}
	return "the device was set up after the node had started"
}

// resetProblems reports that the watchdog is about to reset this node.
func resetProblems(p View) (out problems) {
	if p.Resets > 0 {
		out.add(api.HealthFaulted, fmt.Sprintf("%s resets itself within %v", p.Node, p.Resets.Round(time.Second)), "its node lease is over and the watchdog is not petted any more",
			"nothing: it comes back by itself", "")
	}
	return out
}

// moved returns the advice for a node that may be running at an address that the other nodes do not
// know, for example after all nodes have moved.
func moved(n api.Node) string {
	host, _, err := net.SplitHostPort(n.Raft)
	if err != nil {
		return ""
	}
	return "; if it has moved from " + host + ": clusteradm node address " + n.Name + " HOST"
}

// nodeProblems reports the problems of each node.
func nodeProblems(p View, s *api.Status) (out problems) {
	for _, n := range s.Nodes {
		if n.Format < p.Format {
			out.add(tooOldFor(n, p.Format))
		}
		if n.SelfFence != nil && n.SelfFence.Error != "" {
			out.add(api.HealthDegraded, "node "+n.Name+" cannot end itself as configured", n.SelfFence.Error, "mend that on "+n.Name, "")
		}
		switch n.State {
		case api.NodeLost:
			cause := n.Reason
			for _, f := range s.Fences {
				if f.Node == n.Name && f.Waiting != "" {
					cause += "; the fence waits for: " + f.Waiting
				}
			}
			out.add(api.HealthDegraded, "node "+n.Name+" is lost; its fence is pending", cause,
				"start it again, or reset it by hand and then say so"+moved(n), "clusteradm fence_manual "+n.Name)
		case api.NodeFenced:
			if pr, waits := p.Admission.HeldOut[n.Name]; waits {
				out = append(out, pr)
				continue
			}
			if h, held := p.Held[n.Name]; held {
				out.add(api.HealthDegraded, "node "+n.Name+" is fenced and kept out", "by "+h.By+" since "+h.Since.UTC().Format(time.DateTime)+"Z",
					"let it in again when that is over", "clusteradm fence unfence "+n.Name)
				continue
			}
			what := " is fenced and not back"
			if fencing.StoppedInOrder(n.Reason) {
				what = " was stopped in order and is not back"
			}
			out.add(api.HealthDegraded, "node "+n.Name+what, n.Reason,
				"start clusterd on it, or remove it from the cluster"+moved(n), "clusteradm node remove "+n.Name)
		case api.NodeSuspect:
			out.add(api.HealthDegraded, "node "+n.Name+" does not renew its lease", strings.TrimSuffix(cmp.Or(n.Reason, "its control process or its network is down")+"; "+DiskText(n.QuorumDisk, 0), "; "),
				"nothing yet: it comes back or is evicted within seconds", "")
		case api.NodeOnline:
			out = append(out, roomProblems(p.Leases[n.Name].Room, n.Name)...)
			if d := n.QuorumDisk; d != nil && d.State == api.QDiskAlive && d.Score < d.MinScore {
				out.add(api.HealthDegraded, "node "+n.Name+" says that it is not fit", fmt.Sprintf("its heuristics score %d, %d are needed", d.Score, d.MinScore),
					"read the log of clusterd on "+n.Name+" for the one that fails; it does not lead meanwhile", "")
			}
			if u := p.Leases[n.Name].Unfence; len(u.Pending) > 0 {
				out.add(api.HealthDegraded, "node "+n.Name+" has not unfenced itself on "+strings.Join(u.Pending, ", "), unfenceCause(u),
					"have it done before the node uses the storage", "clusteradm fence unfence "+n.Name)
			}
			for _, k := range []string{"storage", "locks", "services"} {
				if w, ok := n.Workers[k]; ok && w.State == "down" {
					out.add(api.HealthFaulted, "the "+k+" worker of "+n.Name+" is down", "it ended or cannot start",
						"read the log of clusterd on "+n.Name+"; it is started again by itself", "")
				} else if ok && w.Error != "" {
					out.add(api.HealthFaulted, "the "+k+" worker of "+n.Name+" cannot do what the cluster wants", w.Error,
						"mend that on "+n.Name+"; it is tried again every second", "")
				}
			}
		}
	}
	return out
}
