package services

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"testing"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
)

// loneLeader is the control process of n2. It reaches no other node, and commits nothing.
type loneLeader struct {
	localnode.Host
	cluster *machines.Cluster
}

func (loneLeader) Self() localnode.Self         { return localnode.Self{Node: "n2", Incarnation: 1} }
func (loneLeader) Peers() []localnode.Peer      { return nil }
func (l loneLeader) Cluster() *machines.Cluster { return l.cluster }

func (loneLeader) Apply(context.Context, fsm.Command) (fsm.Result, error) {
	return fsm.Result{}, errors.New("the edit was accepted")
}

// newLoneLeader returns the feature on a loneLeader whose cluster has one service.
func newLoneLeader(t *testing.T, existing *service.Service) *services {
	t.Helper()
	cluster, err := machines.New(zap.NewNop())
	if err != nil {
		t.Fatal(err)
	}
	n2 := &members.Record{Name: "n2", Index: 2, Status: members.Member, Incarnation: 1, Roles: members.Roles{Host: true},
		Addresses: members.Addresses{Raft: "192.0.2.2:7421", ISCSI: []string{"[2001:db8::2]:3260"}}}
	cluster.Read(func(v machines.View) {
		for m, state := range map[fsm.Machine]any{
			v.Members:  members.State{Name: "demo", Members: map[string]*members.Record{"n2": n2}},
			v.Settings: settings.State{Format: machines.Format},
			v.Services: service.State{Services: map[string]*service.Service{existing.Name: existing}},
		} {
			b, err := json.Marshal(state)
			if err != nil {
				t.Fatal(err)
			}
			install, err := m.Restore(m.Version(), bytes.NewReader(b))
			if err != nil {
				t.Fatal(err)
			}
			install()
		}
	})
	s := &services{}
	s.Host, s.Config.Listen.API = loneLeader{cluster: cluster}, "n2"
	return s
}

// The service would stop on n1, fail to start on n2, and be allowed nowhere else.
func TestAnEditOfTheNodesIsRefusedIfTheyLackAScript(t *testing.T) {
	t.Parallel()
	script := service.Resource{Type: "script", Name: "init", Params: map[string]string{"path": t.TempDir() + "/only-on-n1"}}
	old := &service.Service{Version: 1, Owner: &service.Owner{Node: "n1", Incarnation: 1, Phase: service.Started},
		Spec: service.Spec{Name: "web", Domain: domainOf([]string{"n1"}, true, false), Resources: []service.Resource{script}}}
	s := newLoneLeader(t, old)

	c := service.Define{Request: "edit", Spec: old.Spec, Version: old.Version, Live: true}
	_, err := s.define(t.Context(), c, &api.ServiceEdit{Nodes: &[]string{"n2"}}, old)
	if err == nil || !strings.Contains(err.Error(), "script:init is missing") {
		t.Errorf("service edit web --nodes n2: %v", err)
	}
}

// The check finds what would refuse a service, but accepts a volume that does not exist yet.
func TestCheckOfANewService(t *testing.T) {
	address := func(a string) service.Resource {
		return service.Resource{Type: "ip", Name: "ip", Params: map[string]string{"address": a}}
	}
	s := newLoneLeader(t, &service.Service{Spec: service.Spec{Name: "web", Resources: []service.Resource{address("192.0.2.5/24")}}})
	t.Setenv("PATH", t.TempDir())
	const (
		ip = `{"type":"ip","name":"ip","params":{"address":"192.0.2.%d/24"}}`
		db = `{"type":"fs","name":"fs","params":{"volume":"db","directory":"/srv/db"}},` +
			`{"type":"mysql","name":"mysql","params":{"datadir":"/srv/db/mysql"}}`
	)
	for body, want := range map[string]string{
		fmt.Sprintf(`{"name":"db","resources":[`+ip+`]}`, 6):                "the checks of service db have passed",
		fmt.Sprintf(`{"name":"web","resources":[`+ip+`]}`, 6):               "already exists",
		fmt.Sprintf(`{"name":"db","resources":[`+ip+`]}`, 5):                "192.0.2.5",
		fmt.Sprintf(`{"name":"db","nodes":["n9"],"resources":[`+ip+`]}`, 6): `node "n9" not found`,
		`{"name":"db","resources":[` + db + `]}`:                            "n2 is missing",
	} {
		if out, err := s.check(t.Context(), api.Principal{}, parseAdd(t, body)); !strings.Contains(fmt.Sprint(out, err), want) {
			t.Errorf("%s: got %v, %v; want %q", body, out, err, want)
		}
	}
}
