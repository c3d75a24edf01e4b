package lockrun

import (
	"slices"
	"testing"

	"github.com/blockhouse-san/blockhouse/dlm"
)

func TestARunNeverWaitsForItself(t *testing.T) {
	entry := func(node string, pid int, held, wants dlm.Mode) dlm.Holder {
		return dlm.Holder{Node: node, PID: pid, Note: "backup", Held: held, Wants: wants}
	}
	own := func(held, wants dlm.Mode) dlm.Holder { return entry("n1", 7, held, wants) }
	holder, waiter := entry("n2", 8, dlm.EX, dlm.None), entry("n3", 9, dlm.None, dlm.EX)
	reader, samePID := entry("n2", 8, dlm.PR, dlm.None), entry("n2", 7, dlm.EX, dlm.None)
	for name, c := range map[string]struct {
		mode      dlm.Mode
		all, want []dlm.Holder
	}{
		"just granted":               {dlm.EX, []dlm.Holder{own(dlm.EX, dlm.None)}, nil},
		"granted before a waiter":    {dlm.PR, []dlm.Holder{own(dlm.PR, dlm.None), waiter}, nil},
		"about to be granted":        {dlm.EX, []dlm.Holder{own(dlm.None, dlm.EX)}, nil},
		"behind a holder":            {dlm.EX, []dlm.Holder{holder, waiter, own(dlm.None, dlm.EX)}, []dlm.Holder{holder}},
		"behind a waiter":            {dlm.PR, []dlm.Holder{reader, waiter, own(dlm.None, dlm.PR)}, []dlm.Holder{waiter}},
		"behind the same PID":        {dlm.EX, []dlm.Holder{samePID, own(dlm.None, dlm.EX)}, []dlm.Holder{samePID}},
		"after the wait has expired": {dlm.EX, []dlm.Holder{holder}, []dlm.Holder{holder}},
	} {
		if got := blockers(c.all, own(dlm.None, c.mode)); !slices.Equal(got, c.want) {
			t.Errorf("%s: the run waits for %+v, want %+v", name, got, c.want)
		}
	}
}
