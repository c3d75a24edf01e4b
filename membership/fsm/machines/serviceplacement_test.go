package machines_test

import (
	"errors"
	"testing"

	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
)

// Two placements were planned from the same state, because the first commit was slow (SAFETY §8.25).
func TestLatePlacementKeepsConflictingServicesApart(t *testing.T) {
	t.Parallel()
	exclusive := func(db, _ *service.Spec) { db.Exclusive = true }
	for name, c := range map[string]struct {
		edit    func(db, web *service.Spec)
		node    string
		nextSeq uint64
		want    error
	}{
		"no conflict":             {func(_, _ *service.Spec) {}, "n1", 1, nil},
		"the first stays apart":   {func(db, _ *service.Spec) { db.Apart = []string{"web"} }, "n1", 1, fsm.ErrConflict},
		"the second stays apart":  {func(_, web *service.Spec) { web.Apart = []string{"db"} }, "n1", 1, fsm.ErrConflict},
		"the first is exclusive":  {exclusive, "n1", 1, fsm.ErrConflict},
		"the second is exclusive": {func(_, web *service.Spec) { web.Exclusive = true }, "n1", 1, fsm.ErrConflict},
		"the same address":        {func(db, web *service.Spec) { web.Resources = db.Resources }, "n1", 1, fsm.ErrConflict},
		"another node":            {exclusive, "n2", 1, nil},
		"the plan saw the first":  {exclusive, "n1", 2, nil},
		"an earlier release":      {exclusive, "n1", 0, nil},
	} {
		l := bootstrapped(t)
		l.join("n2")
		db, web := newService("db"), newService("web")
		web.Resources[0].Params["address"] = "192.0.2.51/24"
		c.edit(&db, &web)
		must[service.Service](l, service.Define{Request: "d", Spec: db})
		must[service.Service](l, service.Define{Request: "w", Spec: web})
		must[service.Service](l, service.Place{Name: "db", Node: "n1", Incarnation: 1, Now: epochStart})
		err := l.apply(service.Place{Name: "web", Node: c.node, Incarnation: 1, Now: epochStart, NextSeq: c.nextSeq}).Err
		if placed := l.service("web").Owner != nil; !errors.Is(err, c.want) || placed != (c.want == nil) {
			t.Errorf("%s: placed %v with error %v, want error %v", name, placed, err, c.want)
		}
	}
}
