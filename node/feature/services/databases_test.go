package services

import (
	"errors"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/node/core/keyring"
	"github.com/blockhouse-san/blockhouse/service/resource"
)

func TestAnEditDoesNotRestartADatabaseWithAnotherSeries(t *testing.T) {
	t.Parallel()
	testproc.Need(t, "mariadbd")
	spec := service.Spec{Name: "db", Resources: []service.Resource{
		{Type: "mariadb", Name: "sql", Params: map[string]string{"datadir": "/srv/db/mysql"}}}}
	installed := resource.Here().InstalledSeries(t.Context(), &spec)["sql"]
	restart := api.ServiceEdit{Params: []api.ServiceParam{{Resource: "sql", Key: "max-connections", Value: new("50")}}}
	upgrade := restart
	upgrade.Series = []api.ServiceSeries{{Series: installed}}
	for name, x := range map[string]struct {
		owner, recorded string
		edit            api.ServiceEdit
		refused         bool
	}{
		"later package":        {"n2", "5.5", restart, true},
		"earlier package":      {"n2", "99.1", restart, true},
		"same series":          {"n2", installed, restart, false},
		"allowed by the edit":  {"n2", "5.5", upgrade, false},
		"no restart":           {"n2", "5.5", api.ServiceEdit{Nodes: &[]string{"n2"}}, false},
		"package of a standby": {"n1", "5.5", restart, false},
	} {
		old := &service.Service{Version: 1, Spec: spec,
			Owner:     &service.Owner{Node: x.owner, Incarnation: 1, Phase: service.Started},
			Databases: map[string]service.Database{"sql": {Pinned: true, DatabaseFacts: service.DatabaseFacts{Series: x.recorded}}}}
		c := service.Define{Request: "edit", Spec: spec, Version: old.Version, Live: true}
		s := newLoneLeader(t, old)
		s.Keys = &keyring.Ring{Base: s.Base}
		_, err := s.define(t.Context(), c, &x.edit, old)
		e, _ := errors.AsType[*api.Error](err)
		refused := e != nil && e.Code == api.CodeRefused
		if refused != x.refused || !refused && !strings.Contains(err.Error(), "the edit was accepted") {
			t.Errorf("%s: %v", name, err)
		}
	}
}
