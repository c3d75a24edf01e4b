package maintenance

import (
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/clvm/lockd"
	"github.com/blockhouse-san/blockhouse/dlm"
	"github.com/blockhouse-san/blockhouse/node/sharedlv"
)

func TestLocksThatAShutdownReleasesAreNoObstacles(t *testing.T) {
	t.Parallel()
	held := func(mode dlm.Mode, note string) dlm.Holder {
		return dlm.Holder{Node: "n1", Resource: "r", Held: mode, Wants: dlm.None, Note: note}
	}
	managed := []sharedlv.Name{{Group: "vg0", Volume: "data"}}
	for name, c := range map[string]struct {
		space  string
		holder dlm.Holder
		next   string // part of the advice, or "" if there is no obstacle
	}{
		"the global lockspace":      {lockd.GlobalSpace, held(dlm.NL, "started"), ""},
		"a started group":           {lockd.Space("vg0"), held(dlm.NL, "started"), ""},
		"a managed filesystem":      {lockd.Space("vg0"), held(dlm.PR, "data: lvchange"), ""},
		"another volume":            {lockd.Space("vg0"), held(dlm.EX, "data2: lvchange"), "lvchange -an"},
		"a volume of another group": {lockd.Space("vg1"), held(dlm.PR, "data: lvchange"), "lvchange -an"},
		"a lock of a program":       {"jobs", held(dlm.NL, ""), "lock list"},
		"a lock of another node":    {"jobs", dlm.Holder{Node: "n2", Held: dlm.EX, Wants: dlm.None}, ""},
	} {
		found := lockObstacles("n1", c.space, []dlm.Holder{c.holder}, managed)
		if (len(found) == 0) != (c.next == "") || len(found) > 0 && !strings.Contains(found[0].Next, c.next) {
			t.Errorf("%s: got %+v, want the advice %q", name, found, c.next)
		}
	}
}
