package status

import (
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/block/replica"
)

func TestPassWithReport(t *testing.T) {
	pass := func(began int64, state string, done int64, interrupted bool) replica.Verify {
		return replica.Verify{Began: time.Unix(began, 0), State: state, Done: done, Interrupted: interrupted}
	}
	var none replica.Verify
	running, done, stopped := pass(5, "running", 10, false), pass(5, "done", 99, false), pass(5, "stopped", 10, false)
	for name, c := range map[string]struct{ recorded, reported, want replica.Verify }{
		"never":                            {none, none, none},
		"not recorded":                     {none, done, done},
		"progress":                         {running, pass(5, "running", 20, false), pass(5, "running", 20, false)},
		"end":                              {running, done, done},
		"new primary":                      {running, none, pass(5, "running", 10, true)},
		"new primary with an older result": {running, pass(4, "done", 99, false), pass(5, "running", 10, true)},
		"new primary with a fast clock":    {running, pass(6, "done", 99, false), pass(5, "running", 10, true)},
		"primary that ran an earlier part": {running, pass(5, "running", 3, true), pass(5, "running", 10, true)},
		"result after a handover":          {done, none, done},
		"stopped while it waited":          {stopped, pass(5, "running", 10, true), stopped},
		"new pass on a slow clock":         {done, pass(4, "running", 1, false), pass(4, "running", 1, false)},
	} {
		if got := (Pass{Verify: c.recorded}).With(c.reported).Verify; got != c.want {
			t.Errorf("%s: got %+v, want %+v", name, got, c.want)
		}
	}
}
