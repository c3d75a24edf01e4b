package backup

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/block/replica/meta"
	"github.com/blockhouse-san/blockhouse/internal/mutation"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// Only the replicas themselves can show which replica of a restored volume is authoritative. Each
// one stores the last configuration in which it was in sync, and the last primary had to make its
// configuration durable on every in-sync member before serving. So every in-sync member of the
// newest known configuration has all acknowledged writes, unless one of those members knows a newer
// configuration. All of those members must therefore be queried, and no others need to be.

// Replica is the metadata of a node's replica of a volume.
type Replica struct {
	Config core.Config       `json:"config"`
	Commit core.LSN          `json:"commit"`
	Age    uint64            `json:"age,omitempty"`
	Ages   map[string]uint64 `json:"ages,omitempty"` // data generations of the other replicas
	// Suspect is set if the replica may have lost unflushed writes in a power failure.
	Suspect bool `json:"suspect,omitempty"`
	// Error explains why the node has no usable replica.
	Error string `json:"error,omitempty"`
	// LabelState is the state in the replica's label file, or nil.
	LabelState *storage.LabelState `json:"label_state,omitempty"`
}

// Facts returns what the replica states about its volume.
func (c Replica) Facts() storage.ReplicaFacts {
	return storage.ReplicaFacts{Size: c.Config.Size, Label: c.LabelState}
}

// errDiscarded is the Error of a replica that belongs to a history that an earlier rollback
// discarded. The other fields stay valid. It is sent as an error so that a leader of any release
// skips the replica. Nodes compare the text, so it must not change.
const errDiscarded = "an earlier forced quorum or restore continued without its replica"

// Discarded reports whether the replica belongs to a history that an earlier rollback discarded.
func (c Replica) Discarded() bool { return c.Error == errDiscarded }

// Readable reports whether the node has a replica, discarded or not.
func (c Replica) Readable() bool { return c.Error == "" || c.Discarded() }

// ReadReplicas reads the metadata of the replicas in dir, the volume directory of a node. The map volumes
// has the UUIDs of the expected volumes, and whether the data of each is stored in dir too. The
// argument boot is the kernel's boot ID.
func ReadReplicas(dir, boot string, volumes map[string]bool) map[string]Replica {
	out := map[string]Replica{}
	for id, own := range volumes {
		c, err := readReplica(dir, boot, id, own)
		if err != nil {
			c = Replica{Error: err.Error()}
		}
		c.LabelState = readLabel(dir, id).State
		out[id] = c
	}
	return out
}

func readReplica(dir, boot, id string, own bool) (Replica, error) {
	img := filepath.Join(dir, id+".img")
	if own {
		if _, err := os.Stat(img); err != nil {
			return Replica{}, missing(img, err)
		}
	}
	rep := filepath.Join(dir, id+".rep")
	d, err := meta.Look(rep, id)
	if err != nil {
		return Replica{}, missing(rep, err)
	}
	if d.Config.UUID == "" || d.Boot == "" {
		return Replica{}, errors.New("its replica was never in sync")
	}
	c := Replica{Config: d.Config, Commit: d.Commit, Age: d.Age, Ages: d.Ages,
		Suspect: d.MayHaveLostWrites(boot) && len(d.Active) > 0}
	if mark, err := os.Stat(filepath.Join(dir, id+ipc.DiscardedSuffix)); err == nil && mark.Size() > 0 {
		c.Error = errDiscarded
	}
	return c, nil
}

func missing(path string, err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("%s is missing", path)
	}
	return err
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
func Unrecorded(members []string, seen map[string]Replica) (Verdict, bool) {
	best := chooseAny(members, seen)
	return Verdict{Best: best, Unrecorded: true}, best != "" && !slices.Contains(members, best)
}

// Recorded returns the members of c whose replicas are as c describes them. It omits a member that
// c has out of sync, and whose replica a discarded history has brought in sync since.
func Recorded(c *core.Config, seen map[string]Replica) []string {
	return slices.DeleteFunc(c.Members(), func(node string) bool {
		known := seen[node].Config
		return c.CompletedIn(&known, node)
	})
}

// chooseAny returns the node with the newest replica, even if that replica is discarded.
func chooseAny(members []string, seen map[string]Replica) string {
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
func Choose(members []string, seen map[string]Replica) Verdict {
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

func choose(members []string, seen map[string]Replica) Verdict {
	v := Verdict{Waits: map[string]string{}}
	var newest *core.Config
	for _, c := range seen {
		if c.Error == "" && (newest == nil || c.Config.Epoch > newest.Epoch) {
			x := c.Config
			newest = &x
		}
	}
	need := members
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
	if len(v.Waits) == 0 || mutation.Off(mutation.RestoredHearsCopies) {
		v.Node = v.Best
	}
	return v
}

// reverted reports whether another replica has recorded a newer data generation for node than its
// replica c has.
func reverted(node string, c Replica, seen map[string]Replica) bool {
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
func better(c *core.Config, a, b string, seen map[string]Replica) int {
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
