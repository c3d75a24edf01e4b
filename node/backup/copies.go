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
	"github.com/blockhouse-san/blockhouse/internal/fault"
	"github.com/blockhouse-san/blockhouse/node/link"
)

// Which copy of a restored volume is the truth stands in the copies alone: each remembers the
// last configuration in which it was in sync. Whoever served last had to make its own durable
// at every in-sync member first. So of the newest one that anybody remembers every in-sync
// member has all that was acknowledged, unless one of them knows a newer one: all of them
// have to be heard, and nobody else.

// Copy is what a node's copy of a volume remembers.
type Copy struct {
	Config core.Config       `json:"config"`
	Commit core.LSN          `json:"commit"`
	Age    uint64            `json:"age,omitempty"`
	Ages   map[string]uint64 `json:"ages,omitempty"` // of the others
	// Suspect: it may have lost writes with the power that were not flushed.
	Suspect bool `json:"suspect,omitempty"`
	// Error says why there is no copy that counts.
	Error string `json:"error,omitempty"`
}

// errDiscarded is the Error of a replica that belongs to a history that an earlier rollback discarded.
// The other fields stay valid. It travels as an error so that a leader of any release passes it over.
const errDiscarded = "an earlier forced quorum or restore continued without its replica"

// Discarded reports whether the replica belongs to a history that an earlier rollback discarded.
func (c Copy) Discarded() bool { return c.Error == errDiscarded }

// Readable reports whether the node has a replica, discarded or not.
func (c Copy) Readable() bool { return c.Error == "" || c.Discarded() }

// Look reads what the copies in dir, the folder of a node's volumes, remember. Given are the
// volumes that should be there, and whether their bytes lie there, too. Boot is the kernel's.
func Look(dir, boot string, volumes map[string]bool) map[string]Copy {
	out := map[string]Copy{}
	for id, own := range volumes {
		c, err := look(dir, boot, id, own)
		if err != nil {
			c = Copy{Error: err.Error()}
		}
		out[id] = c
	}
	return out
}

func look(dir, boot, id string, own bool) (Copy, error) {
	if img := filepath.Join(dir, id+".img"); own {
		if _, err := os.Stat(img); err != nil {
			return Copy{}, missing(img, err)
		}
	}
	rep := filepath.Join(dir, id+".rep")
	d, err := meta.Look(rep, id)
	if err != nil {
		return Copy{}, missing(rep, err)
	}
	if d.Config.UUID == "" || d.Boot == "" {
		return Copy{}, errors.New("its copy was never in sync")
	}
	c := Copy{Config: d.Config, Commit: d.Commit, Age: d.Age, Ages: d.Ages, Suspect: d.Boot != boot && !d.Clean && len(d.Active) > 0}
	if mark, err := os.Stat(filepath.Join(dir, id+link.DiscardedSuffix)); err == nil && mark.Size() > 0 {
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

// Verdict says which copy of a restored volume is the truth, or what that depends on.
type Verdict struct {
	Node string // "": nobody can tell yet
	Size int64  // that the volume had there
	// Waits are the nodes whose copies have to be seen first, with the reason.
	Waits map[string]string
	Best  string // of those that were seen; "": none counts
	// Members and Epoch are those of the newest configuration that a replica remembers.
	Members []string
	Epoch   uint64
	// NeedsUpgrade reports that the record lacks Best, and cannot get it in the present cluster format.
	NeedsUpgrade bool
	// Unrecorded reports that the recorded replicas are missing, and that Best has one of a discarded
	// history.
	Unrecorded bool
	// Discarded reports that Best has a replica that an earlier rollback discarded.
	Discarded bool
}

// String is what Waits says, for people.
func (v Verdict) String() string {
	var s []string
	for n, why := range v.Waits {
		s = append(s, n+" ("+why+")")
	}
	slices.Sort(s)
	return strings.Join(s, ", ")
}

const notHeard = "it is away"

// Waiting returns the nodes in Waits that did not answer, and those that answered without a usable
// replica. Both are sorted.
func (v Verdict) Waiting() (away, unreadable []string) {
	for _, node := range slices.Sorted(maps.Keys(v.Waits)) {
		if v.Waits[node] == notHeard {
			away = append(away, node)
		} else {
			unreadable = append(unreadable, node)
		}
	}
	return away, unreadable
}

// Unrecorded returns the verdict for a volume of which no recorded member has a replica. It names
// the newest replica that another node has, if there is one, and leaves the choice to an operator.
func Unrecorded(members []string, seen map[string]Copy) (Verdict, bool) {
	best := chooseAny(members, seen)
	return Verdict{Best: best, Unrecorded: true}, best != "" && !slices.Contains(members, best)
}

// Recorded returns the members of c whose replicas are as c describes them. It omits a member that c
// has out of sync, and whose replica a discarded history has brought in sync since.
func Recorded(c *core.Config, seen map[string]Copy) []string {
	return slices.DeleteFunc(c.Members(), func(node string) bool {
		known := seen[node].Config
		return c.CompletedIn(&known, node)
	})
}

// chooseAny returns the node with the newest replica, even if that replica is discarded.
func chooseAny(members []string, seen map[string]Copy) string {
	all := maps.Clone(seen)
	for node, c := range all {
		if c.Discarded() {
			c.Error = ""
			all[node] = c
		}
	}
	return choose(members, all).Best
}

// Choose finds the truth among the copies that were seen. Members are the nodes that the
// volume's record names. A replica that the record does not know counts too. A replica of a discarded
// history is only ever offered to an operator, as Best. Pure.
func Choose(members []string, seen map[string]Copy) Verdict {
	v := choose(members, seen)
	if away, _ := v.Waiting(); len(v.Members) > 0 || len(away) > 0 {
		return v
	}
	other, unrecorded := Unrecorded(members, seen)
	v.Best, v.Unrecorded, v.Discarded = other.Best, unrecorded, other.Best != ""
	return v
}

// WaitFor makes v, a result of Choose, wait for nodes that did not answer. Any of them may have a newer replica.
func (v *Verdict) WaitFor(nodes []string) {
	if fault.Off(fault.RestoredHearsCopies) {
		return
	}
	for _, node := range nodes {
		v.Node, v.Waits[node] = "", notHeard
	}
}

func choose(members []string, seen map[string]Copy) Verdict {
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
			v.Waits[n] = notHeard
		case c.Error != "":
			v.Waits[n] = c.Error
		case reverted(n, c, seen):
			v.Waits[n] = "its disk was put back to an older state"
		default:
			good = append(good, n)
		}
	}
	if len(good) == 0 {
		return v
	}
	v.Best = slices.MinFunc(good, func(a, b string) int { return better(newest, a, b, seen) })
	if len(v.Waits) == 0 || fault.Off(fault.RestoredHearsCopies) {
		v.Node = v.Best
	}
	return v
}

// reverted tells whether the others remember a copy to have been newer than it is.
func reverted(node string, c Copy, seen map[string]Copy) bool {
	for _, o := range seen {
		if !o.Discarded() && o.Ages[node] > c.Age {
			return true
		}
	}
	return false
}

// better orders in-sync copies: first those that lost nothing with the power, then by how much
// they know to be everywhere, then the last primary.
func better(c *core.Config, a, b string, seen map[string]Copy) int {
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
