package clusterconf

import (
	"fmt"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

// Weight classifies how an option is treated on import.
type Weight string

// The weights.
const (
	Kept    Weight = "kept"    // the option has the same effect
	Changed Weight = "changed" // the option has a different effect, which the note describes
	Ignored Weight = "ignored" // the option has no effect
	Refused Weight = "refused" // the option prevents the import
)

// Note explains how an option is treated on import.
type Note struct {
	Line   int
	Weight Weight
	What   string // the option, such as "two_node=1"
	Text   string
}

// String returns the note as one human-readable line.
func (n Note) String() string {
	return fmt.Sprintf("line %d: %s: %s: %s", n.Line, n.Weight, n.What, n.Text)
}

// DefaultLease is the node lease duration of the normal profile.
const DefaultLease = 2 * time.Second

// cmanToken is cman's default token timeout, which applies without <totem token=…>.
const cmanToken = 10 * time.Second

// MinLease and MaxLease bound a node lease.
const (
	MinLease = time.Second
	MaxLease = time.Minute
)

// Lease returns the node lease duration of an imported cluster. It is the token timeout, clamped to
// the allowed range, because the old cluster's other timeouts were chosen to match it.
func (c *Config) Lease() time.Duration {
	if c.Totem.Token > 0 {
		return min(max(c.Totem.Token, MinLease), MaxLease)
	}
	return cmanToken
}

// arbiters lists the fence agents that can break a tie between two nodes atomically, on a single
// device. Power switches cannot, because both nodes may be switched off.
var arbiters = []string{"fence_scsi", "fence_mpath", "fence_sbd"}

// Arbiter returns the first fence device that both nodes of a two-node cluster use and that can
// arbitrate.
func (c *Config) Arbiter() (FenceDevice, bool) {
	for _, d := range c.Devices {
		if !slices.Contains(arbiters, path.Base(d.Agent)) {
			continue
		}
		users := 0
		for _, n := range c.Nodes {
			if slices.ContainsFunc(n.Methods, func(m Method) bool {
				return slices.ContainsFunc(m.Uses, func(u Use) bool { return u.Device == d.Name })
			}) {
				users++
			}
		}
		if users == len(c.Nodes) {
			return d, true
		}
	}
	return FenceDevice{}, false
}

// Manual reports whether the device uses fence_manual, that is, manual confirmation by an operator.
func (d FenceDevice) Manual() bool { return path.Base(d.Agent) == "fence_manual" }

// Cluster describes the cluster into which a file is imported.
type Cluster struct {
	// Initiators records which nodes have an iSCSI initiator name, which target-level fencing
	// requires. It is nil if that is unknown.
	Initiators map[string]bool
	Voters     int // current number of voters; 0 if unknown
}

// Notes returns a note for each setting in the file that works differently in Blockhouse, sorted by
// line. Package service/rgmanager covers the <rm> element.
func (c *Config) Notes(in Cluster) []Note {
	var out []Note
	add := func(line int, w Weight, what, text string, v ...any) {
		out = append(out, Note{line, w, what, fmt.Sprintf(text, v...)})
	}
	c.quorumNotes(add, in.Voters)
	c.totemNotes(add)
	c.fenceNotes(add, in.Initiators)
	for _, e := range c.Others {
		text := map[string]string{
			"dlm":          "clusterd has its own lock manager",
			"gfs_controld": "clusterd manages GFS2 mounts itself and treats a withdraw as a node failure",
			"group":        "groupd is not used", "logging": "logging is set in clusterd's configuration file",
			"fence_xvmd": "fence_xvmd is not provided: run it separately, or use a fence agent for the hypervisor",
			"clvmd":      "clustered LVM uses the lock manager of clusterd",
			"aisexec":    "corosync is not used, and clusterd runs as root", "event": "corosync is not used",
			"uidgid": "corosync is not used",
		}[e.Name]
		add(e.Line, Ignored, "<"+e.Name+">", "%s", text)
	}
	slices.SortStableFunc(out, func(a, b Note) int { return a.Line - b.Line })
	return out
}

type adder func(line int, w Weight, what, text string, v ...any)

func (c *Config) quorumNotes(add adder, voters int) {
	if c.Cman.TwoNode {
		if voters > 2 {
			add(c.Cman.Line, Changed, "two_node=1",
				"not needed, because the cluster has %d voters and keeps quorum if one of them fails", voters)
		} else if d, ok := c.Arbiter(); ok {
			add(c.Cman.Line, Changed, "two_node=1",
				"becomes a tiebreak between the two nodes with device %s as the arbiter, "+
					"and the winner continues alone. A third vote (clusterd --witness) is recommended instead", d.Name)
		} else {
			add(c.Cman.Line, Refused, "two_node=1",
				"requires an arbiter that picks one node atomically: a device of %s that both nodes use, clusterd "+
					"--arbiter, or a third vote (clusterd --witness). With power switches alone, "+
					"both nodes can be powered off", strings.Join(arbiters, ", "))
		}
	} else if c.Cman.ExpectedVotes > 0 {
		add(c.Cman.Line, Ignored, fmt.Sprintf("expected_votes=%d", c.Cman.ExpectedVotes),
			"quorum is always a majority of the voters, which are 3 or 5 of the nodes")
	}
	for _, a := range c.Cman.Attrs {
		switch a.Name {
		case "two_node", "expected_votes":
		case "keyfile":
			add(c.Cman.Line, Changed, a.Name+"="+a.Value,
				"all connections are secured with certificates from the cluster's own CA")
		case "broadcast", "transport":
			add(c.Cman.Line, Ignored, a.Name+"="+a.Value, "only TCP and unicast UDP are used")
		case "port":
			add(c.Cman.Line, Ignored, a.Name+"="+a.Value, "ports are set in clusterd's configuration file (listen)")
		case "quorum_dev_poll":
			add(c.Cman.Line, Ignored, a.Name+"="+a.Value, "the quorum disk only helps to diagnose failures and has no vote")
		default:
			add(c.Cman.Line, Ignored, a.Name+"="+a.Value, "clusterd has no equivalent option")
		}
	}
	if c.Cman.Multicast != "" {
		add(c.Cman.Line, Ignored, "multicast "+c.Cman.Multicast, "multicast is not used")
	}
	for _, m := range c.root.all("cman") {
		for _, a := range m.all("altmulticast") {
			add(a.Line, Ignored, "altmulticast "+a.attr("addr"),
				"multicast is not used")
		}
	}
	for _, n := range c.Nodes {
		if n.Votes != 1 {
			add(n.Line, Changed, fmt.Sprintf("votes=%d of %s", n.Votes, n.Name), "a node has at most one vote")
		}
		if n.Weight != "" {
			add(n.Line, Ignored, fmt.Sprintf("weight=%s of %s", n.Weight, n.Name),
				"each lock is mastered on a node that uses it")
		}
		for i, a := range n.AltNames {
			what := fmt.Sprintf("altname %s of %s", a, n.Name)
			if i == 0 {
				add(n.Line, Changed, what, "becomes the node's second address. The kernel's DLM uses only the first address")
			} else {
				add(n.Line, Ignored, what, "a node has at most two addresses")
			}
		}
	}
	if len(c.Nodes)%2 == 0 && !c.Cman.TwoNode {
		add(c.root.Line, Changed, fmt.Sprintf("%d nodes", len(c.Nodes)),
			"an even number of voters tolerates no more failures than one voter fewer: add a witness")
	}
	if q := c.Quorumd; q != nil {
		add(q.Line, Changed, "quorumd",
			"the quorum disk has no vote. Each node writes a heartbeat to it, "+
				"which distinguishes a network failure from a node failure")
		if q.Votes > 0 || q.MasterWins {
			add(q.Line, Changed, fmt.Sprintf("quorumd votes=%d", q.Votes),
				"replace the vote of the disk with a witness (clusterd --witness), "+
					"which provides a third vote without a disk")
		}
		for _, h := range q.Heuristics {
			add(h.Line, Kept, "heuristic "+h.Program, "score %d, interval %v, tko %d", h.Score, h.Interval, h.TKO)
		}
		if need := q.Interval * time.Duration(q.TKO+1); c.Lease() < need {
			add(q.Line, Changed, "quorumd interval and tko",
				"the quorum disk needs %v to detect a failure that the lease of %v detects earlier, "+
					"so the disk adds little information", need, c.Lease())
		}
	}
}

// leaseText is the note about the token timeout. The lease is set in each node's own configuration,
// because a node needs it before it can contact the cluster.
const leaseText = "becomes a node lease of %v%s. clusterd --config reads the value from this file; " +
	"in clusterd.toml, set lease.ttl"

func (c *Config) totemNotes(add adder) {
	if c.Totem.Token > 0 {
		w, more := Kept, ""
		if c.Totem.Token > DefaultLease {
			more = fmt.Sprintf("; the default of %v would detect a failure %v earlier", DefaultLease, c.Lease()-DefaultLease)
		}
		if c.Lease() != c.Totem.Token {
			w, more = Changed, fmt.Sprintf(", because a lease must be between %v and %v%s", MinLease, MaxLease, more)
		}
		add(c.Totem.Line, w, fmt.Sprintf("token=%d", c.Totem.Token.Milliseconds()), leaseText, c.Lease(), more)
	} else {
		add(c.root.Line, Kept, "no totem token",
			leaseText, cmanToken, fmt.Sprintf(", which is cman's default; clusterd's default is %v", DefaultLease))
	}
	for _, a := range c.Totem.Attrs {
		switch a.Name {
		case "token":
		case "rrp_mode":
			add(c.Totem.Line, Ignored, a.Name+"="+a.Value,
				"a node with an <altname> uses its second network while the first one fails, whatever the mode")
		case "secauth", "keyfile":
			add(c.Totem.Line, Changed, a.Name+"="+a.Value,
				"all connections are secured with certificates from the cluster's own CA")
		default:
			add(c.Totem.Line, Ignored, a.Name+"="+a.Value, "the totem protocol is not used")
		}
	}
}

func (c *Config) fenceNotes(add adder, initiators map[string]bool) {
	f := c.Fence
	if f.postJoinSet {
		add(f.Line, Ignored, "post_join_delay",
			"after a cold start, fence devices wait 10 leases for the nodes that are still booting")
	}
	if f.postFailSet && f.PostFailDelay > 0 {
		add(f.Line, Ignored, "post_fail_delay", "a node is evicted when its lease expires: increase the lease instead")
	}
	if f.CleanStart {
		add(f.Line, Ignored, "clean_start=1", "a node that has not been seen is never assumed to be down")
	}
	if f.SkipUndefined {
		add(f.Line, Ignored, "skip_undefined=1", "a node without a fence method requires manual confirmation")
	}
	if f.OverridePath != "" || f.overrideT {
		add(f.Line, Ignored, "override_path, override_time",
			"manual confirmation (clusteradm fence_manual) is accepted at any time")
	}
	for _, d := range c.Devices {
		if d.Manual() {
			add(d.Line, Changed, "device "+d.Name+" (fence_manual)",
				"no method is needed. Manual confirmation (clusteradm fence_manual) is always accepted, "+
					"and the cluster waits for it if nothing else can fence the node")
		}
	}
	for _, n := range c.Nodes {
		for _, u := range n.Unfence {
			add(u.Line, Changed, "unfence of "+n.Name,
				"the metadata of the agent of device %s determines whether a node must be unfenced before it "+
					"uses storage", u.Device)
		}
		if len(n.Methods) > 0 {
			continue
		}
		switch has, known := initiators[n.Name], initiators != nil; {
		case !known:
			add(n.Line, Changed, "no fence method for "+n.Name,
				"target-level fencing is used if the node has an initiator name; "+
					"otherwise manual confirmation is required")
		case has:
			add(n.Line, Changed, "no fence method for "+n.Name, "target-level fencing is used")
		default:
			add(n.Line, Changed, "no fence method for "+n.Name,
				"if the node fails, manual confirmation is required (%s)", advice.Run("fence_manual %s", n.Name))
		}
	}
}
