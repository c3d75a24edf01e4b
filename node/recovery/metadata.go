package recovery

import (
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// Only the replicas themselves can show which replica of a restored volume is authoritative. Each
// one stores the last configuration in which it was in sync, and the last primary had to make its
// configuration durable on every in-sync member before serving. So every in-sync member of the
// newest known configuration has all acknowledged writes, unless one of those members knows a newer
// configuration. All of those members must therefore be queried, and no others need to be.

// Metadata is what the files show about a node's replica of a volume.
type Metadata struct {
	Config core.Config       `json:"config"`
	Commit core.LSN          `json:"commit"`
	Age    uint64            `json:"age,omitempty"`
	Ages   map[string]uint64 `json:"ages,omitempty"` // data generations of the other replicas
	// Suspect is set if the replica may have lost unflushed writes in a power failure.
	Suspect bool `json:"suspect,omitempty"`
	// Error explains why the node has no usable replica.
	Error string `json:"error,omitempty"`
	// Written is when the replica's data or its snapshots last changed, by the node's clock. It is set since
	// clusterformat.Recovery.
	Written time.Time `json:"written,omitzero"`
	// LabelState is the state in the replica's label file, or nil.
	LabelState *storage.LabelState `json:"label_state,omitempty"`
}

// Facts returns what the replica states about its volume.
func (c Metadata) Facts() storage.ReplicaFacts {
	return storage.ReplicaFacts{Size: c.Config.Size, Label: c.LabelState}
}

// DiscardedError is the Error of a replica that belongs to a history that an earlier rollback
// discarded. The other fields stay valid. It is sent as an error so that a leader of any release
// skips the replica. Nodes compare the text, so it must not change.
const DiscardedError = "an earlier forced quorum or restore continued without its replica"

// Discarded reports whether the replica belongs to a history that an earlier rollback discarded.
func (c Metadata) Discarded() bool { return c.Error == DiscardedError }

// Readable reports whether the node has a replica, discarded or not.
func (c Metadata) Readable() bool { return c.Error == "" || c.Discarded() }

// Overruled reports whether the replica on node is complete although the record lists it as new. A forced promotion
// records all other replicas as new, but each keeps its data until its resync begins.
func (c Metadata) Overruled(node string, record *core.Config) bool {
	return record.IsNew(node) && c.Readable() && c.Config.InSync(node)
}

// Verdict names the authoritative replica of a restored volume, or states what the decision is
// waiting for.
type Verdict struct {
	Node string // node with the authoritative replica; "" if undecided
	Size int64  // size of the volume in the newest configuration
	// Waits lists the nodes whose replicas must be examined first, with the reason.
	Waits map[string]string
	Best  string // node with the best replica seen; "" if none is usable
	// Members and Epoch are those of the newest configuration that any replica has stored.
	Members []string
	Epoch   uint64
	// Unrecorded reports that the recorded replicas are missing, and that Best has one of a
	// discarded history.
	Unrecorded bool
	// Discarded reports that Best has a replica that an earlier rollback discarded.
	Discarded bool
	// Forked reports that only an operator can choose, because two replicas were served without each other, or
	// because nodes have exchanged their disks.
	Forked bool
}

// String returns Waits in human-readable form.
func (v Verdict) String() string {
	var s []string
	for n, why := range v.Waits {
		s = append(s, n+" ("+why+")")
	}
	slices.Sort(s)
	return strings.Join(s, ", ")
}

const nodeDown = "the node is down"

// Waiting returns the nodes in Waits that did not respond, and those that responded without a
// usable replica. Both are sorted.
func (v Verdict) Waiting() (away, unreadable []string) {
	for _, node := range slices.Sorted(maps.Keys(v.Waits)) {
		if v.Waits[node] == nodeDown {
			away = append(away, node)
		} else {
			unreadable = append(unreadable, node)
		}
	}
	return away, unreadable
}

// Unrecorded returns the verdict for a volume of which no recorded member has a replica. It names
// the newest replica that another node has, if there is one, and leaves the choice to an operator.
func Unrecorded(members []string, seen map[string]Metadata) (Verdict, bool) {
	best := chooseAny(members, seen)
	return Verdict{Best: best, Unrecorded: true}, best != "" && !slices.Contains(members, best)
}

// Recorded returns the members of c whose replicas are as c describes them. It omits a member that
// c has out of sync, and whose replica a discarded history has brought in sync since.
func Recorded(c *core.Config, seen map[string]Metadata) []string {
	return slices.DeleteFunc(c.Members(), func(node string) bool {
		known := seen[node].Config
		return c.CompletedIn(&known, node)
	})
}

// chooseAny returns the node with the newest replica, even if that replica is discarded.
func chooseAny(members []string, seen map[string]Metadata) string {
	all := maps.Clone(seen)
	for node, c := range all {
		if c.Discarded() {
			c.Error = ""
			all[node] = c
		}
	}
	return choose(members, all).Best
}

// Choose selects the authoritative replica among those in seen. The argument members lists the
// nodes in the volume's record, but a replica that the record does not list counts too. A replica
// of a discarded history is only ever offered to an operator, as Best. Choose is a pure function.
func Choose(members []string, seen map[string]Metadata) Verdict {
	v := choose(members, seen)
	if away, _ := v.Waiting(); len(v.Members) > 0 || len(away) > 0 {
		return v
	}
	other, unrecorded := Unrecorded(members, seen)
	v.Best, v.Unrecorded, v.Discarded = other.Best, unrecorded, other.Best != ""
	return v
}

// WaitFor makes v, a result of Choose, wait for nodes that did not respond. Any of them may have a
// newer replica.
func (v *Verdict) WaitFor(nodes []string) {
	if mutation.Off(mutation.RestoredHearsCopies) {
		return
	}
	for _, node := range nodes {
		v.Node, v.Waits[node] = "", nodeDown
	}
}

// needs reports whether the replica can acknowledge no write without the replica on node.
func (c Metadata) needs(node string) bool { return c.Config.InSync(node) }

// Rivals returns the nodes whose replicas belong to another branch of the cluster state than the replica on node.
// That happens if the system disks were restored from images (SAFETY §6.26).
func Rivals(node string, seen map[string]Metadata) []string {
	own := seen[node]
	return slices.DeleteFunc(slices.Sorted(maps.Keys(seen)), func(n string) bool {
		other := seen[n]
		return own.Error != "" || other.Error != "" || !storage.Forked(&own.Config, &other.Config)
	})
}

// newestConfig returns the newest configuration that a usable replica has stored, or nil.
//
// A data disk may have returned in a node with another name. If all replicas of that configuration were in sync,
// such a node has one of them, so it takes the place of a member whose replica was not found.
func newestConfig(seen map[string]Metadata) (newest *core.Config) {
	usable := slices.DeleteFunc(slices.Sorted(maps.Keys(seen)), func(n string) bool { return seen[n].Error != "" })
	nodes := slices.DeleteFunc(slices.Clone(usable), func(n string) bool {
		// A replica that still needed its rival has acknowledged no write since the fork, whatever its epoch.
		return slices.ContainsFunc(Rivals(n, seen), func(rival string) bool {
			return seen[n].needs(rival) && !seen[rival].needs(n)
		})
	})
	if len(nodes) == 0 { // the replicas of three or more branches can need each other in a circle
		nodes = usable
	}
	for _, n := range nodes {
		if c := seen[n].Config; newest == nil || c.Epoch > newest.Epoch {
			newest = new(c.Clone())
		}
	}
	if newest == nil || len(newest.Others) > 0 {
		return newest
	}
	renamed := slices.DeleteFunc(nodes, func(n string) bool { return newest.InSync(n) || seen[n].Config.Epoch != newest.Epoch })
	absent := slices.DeleteFunc(slices.Clone(newest.ISR), func(n string) bool {
		c, responded := seen[n]
		return responded && c.Readable()
	})
	if len(renamed) <= len(absent) { // otherwise a disk was cloned, and either copy may be the older one
		for i, n := range renamed {
			newest.ISR[slices.Index(newest.ISR, absent[i])] = n
		}
	}
	return newest
}

func choose(members []string, seen map[string]Metadata) Verdict {
	v := Verdict{Waits: map[string]string{}}
	newest, need := newestConfig(seen), members
	if newest != nil {
		need, v.Size, v.Members, v.Epoch = newest.ISR, newest.Size, newest.Members(), newest.Epoch
	}

	var good []string
	for _, n := range need {
		switch c, ok := seen[n]; {
		case !ok:
			v.Waits[n] = nodeDown
		case c.Error != "":
			v.Waits[n] = c.Error
		case reverted(n, c, seen):
			v.Waits[n] = "its disk was rolled back to an older state"
		default:
			good = append(good, n)
		}
	}
	if len(good) == 0 {
		return v
	}
	v.Best = slices.MinFunc(good, func(a, b string) int { return better(newest, a, b, seen) })
	if len(v.Waits) == 0 && !slices.ContainsFunc(good, func(n string) bool { return seen[n].Config.Epoch >= v.Epoch }) {
		for n, c := range seen { // the primary stores each configuration, so its disk is now in another node
			if c.Error == "" && c.Config.Epoch == v.Epoch {
				v.Forked, v.Waits[n] = true, "it seems to have the data disk of another node"
			}
		}
	}
	for _, rival := range Rivals(v.Best, seen) {
		if !seen[rival].needs(v.Best) {
			v.Forked, v.Waits[rival] = true, "it was served without the replica on "+v.Best
		}
	}
	if len(v.Waits) == 0 || mutation.Off(mutation.RestoredHearsCopies) {
		v.Node = v.Best
	}
	return v
}

// reverted reports whether another replica has recorded a newer data generation for node than its
// replica c has.
func reverted(node string, c Metadata, seen map[string]Metadata) bool {
	for _, o := range seen {
		if !o.Discarded() && o.Ages[node] > c.Age {
			return true
		}
	}
	return false
}

// better compares two in-sync replicas. It prefers the one that cannot have lost writes in a power
// failure, then the higher commit position (the writes known to be on all replicas), then the last
// primary.
func better(c *core.Config, a, b string, seen map[string]Metadata) int {
	x, y := seen[a], seen[b]
	switch {
	case x.Suspect != y.Suspect && y.Suspect:
		return -1
	case x.Suspect != y.Suspect:
		return 1
	case x.Commit != y.Commit:
		return y.Commit.Compare(x.Commit)
	case a == c.Primary:
		return -1
	case b == c.Primary:
		return 1
	}
	return strings.Compare(a, b)
}

// Returned returns the verdict for a volume whose in-sync replicas are all on dead nodes, and reports whether
// other nodes have returned with the data disks of those replicas (SAFETY §1.28). A disk that is older than the
// recorded epoch or a recorded data generation does not count.
func Returned(record *storage.Volume, seen map[string]Metadata) (Verdict, bool) {
	c := &record.Config
	v := Choose(c.Members(), seen)
	var recorded, found []uint64 // the nodes have other names, so the generations are compared in their order
	for _, n := range c.ISR {
		recorded = append(recorded, record.Ages[n])
	}
	for _, n := range v.Members {
		found = append(found, seen[n].Age)
	}
	slices.Sort(recorded)
	slices.Sort(found)
	if v.Epoch < c.Epoch || !slices.EqualFunc(recorded, found, func(want, age uint64) bool { return age >= want }) {
		return v, false
	}
	return v, v.Node != "" && !slices.Contains(c.Members(), v.Node) && seen[v.Node].Config.Lineage == c.Lineage &&
		len(v.Members) == len(c.Members()) && len(c.Others) == 0
}
