package services

import (
	"testing"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/service/reconcile"
)

// Services that start together are saved in one write, and each is checked against the earlier
// ones. If two need the same address, only one gets it.
func TestServicesThatBeginTogether(t *testing.T) {
	t.Parallel()
	r := &runner{log: zap.NewNop(), dir: t.TempDir(), local: map[string]*reconcile.Local{}, busy: map[string]*work{}}
	for i, name := range []string{"a", "b", "c"} {
		l := &reconcile.Local{Seq: uint64(i + 1), Phase: service.Starting, Spec: service.Spec{Name: name}}
		x := r.begin(reconcile.View{}, reconcile.Step{Name: name, Do: reconcile.Start, As: l})
		if !x.fresh || len(x.here) != i || r.local[name] != l || !r.unsaved {
			t.Errorf("%s knows of %d services before it, want %d; it is noted: %v", name, len(x.here), i, r.local[name] == l)
		}
	}
}
