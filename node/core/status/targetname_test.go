package status

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

func TestAShortNameShowsTheTargetThatWasCreatedWithIt(t *testing.T) {
	t.Parallel()
	p := View{Members: &members.State{Name: "demo"}, Storage: &storage.State{Targets: map[string]*storage.Target{}}}
	for i, name := range []string{"prod.db", "db", "prod.web", "test.web"} {
		p.Storage.Targets["iqn.2026-11.example:demo."+name] = &storage.Target{TID: i + 1}
	}
	for name, want := range map[string]int{"prod.db": 1, "db": 2, "web": 3} {
		if got, err := findTarget(p, name); err != nil || got.TID != want {
			t.Errorf("%s is %+v (%v), want TID %d", name, got, err, want)
		}
	}
}
