package fencing

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/detect"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/leader"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/core/localnode/localnodetest"
	"github.com/blockhouse-san/blockhouse/node/feature"
)

// A node cannot be removed while its writes may still be in flight to a target's disk.
func TestNodeWithPendingWritesIsNotRemoved(t *testing.T) {
	clock := env.NewManual(env.Boot(time.Hour))
	h := localnodetest.Lead(t, t.TempDir(), clock)
	localnodetest.Populate(t, h.Raft, "n2")
	volume := localnodetest.Volume(t, h.Raft, "n1")
	table := lease.NewTable(detect.Default(3*time.Second), clock)
	table.Lead()
	lead := leader.New(t.Context(), leader.Deps{Base: h.Base(), Raft: h.Raft, Table: table})
	fe := New(feature.Deps{Base: h.Base(), Lead: lead}, nil)

	rec, _ := fe.Record("n2")
	res, err := lead.Evict(t.Context(), localnode.MemberOf(&rec), "silent")
	eviction, err := httpapi.Value[members.Eviction](res, err)
	if err != nil {
		t.Fatal(err)
	}
	if err := lead.Fenced(t.Context(),
		"n2", fencing.Evidence{Method: fencing.Manual, Operator: "op", Reason: "its power is off"}); err != nil {
		t.Fatal(err)
	}
	if err := fe.RefusePendingWrites(t.Context(), "n2"); err == nil || !strings.Contains(err.Error(), "volume v") {
		t.Errorf("removed while the cut is pending: %v", err)
	}
	localnodetest.Must(t, h.Raft, fencing.CutAck{Victim: "n2", Epoch: eviction.Epoch, By: "n1", Incarnation: 1,
		Volumes: []string{volume}})
	if err := fe.RefusePendingWrites(t.Context(), "n2"); err != nil {
		t.Errorf("nothing is in the disk any more: %v", err)
	}
}

// A stuck service waits until its node is known to be down. If the node was fenced only at the
// targets and never returns, only a manual confirmation can free the service.
func TestManualConfirmationFreesServices(t *testing.T) {
	clock := env.NewManual(env.Boot(time.Hour))
	h := localnodetest.Lead(t, t.TempDir(), clock)
	localnodetest.Populate(t, h.Raft, "n2")
	table := lease.NewTable(detect.Default(3*time.Second), clock)
	table.Lead()
	lead := leader.New(t.Context(), leader.Deps{Base: h.Base(), Raft: h.Raft, Table: table})
	fe := New(feature.Deps{Base: h.Base(), Lead: lead}, nil)
	rec, _ := fe.Record("n2")
	now := time.Unix(1e9, 0)
	for _, c := range []fsm.Command{
		members.ReportFormat{Node: "n1", Format: 2}, members.ReportFormat{Node: "n2", Format: 2}, settings.Activate{Format: 2},
		service.Define{Request: "d", Spec: service.Spec{Name: "db", Resources: []service.Resource{{Type: "script", Name: "s"}}}},
		service.Place{Name: "db", Node: "n2", Incarnation: rec.Incarnation, Now: now},
		service.Report{Name: "db", Seq: 1, Node: "n2", Incarnation: rec.Incarnation, Phase: service.Stuck, Now: now},
	} {
		localnodetest.Must(t, h.Raft, c)
	}
	if _, err := lead.Evict(t.Context(), localnode.MemberOf(&rec), "silent"); err != nil {
		t.Fatal(err)
	}
	if err := lead.Fenced(t.Context(), "n2", fencing.Evidence{Method: fencing.Target, Acks: []string{"n1"}}); err != nil {
		t.Fatal(err)
	}

	q := api.FenceAck{Node: "n2", Confirm: "n2", Operator: "op", Reason: "it burnt"}
	if _, err := fe.ack(t.Context(), api.Principal{}, q); err != nil {
		t.Fatal(err)
	}
	fe.Cluster().Read(func(v machines.View) {
		if s := v.Services.State().Services["db"]; s.Owner != nil || s.Last != "n2" {
			t.Errorf("it is still %+v", s.Owner)
		}
	})

	_, err := fe.ack(t.Context(), api.Principal{}, q)
	if !errors.Is(err, fsm.ErrNoOpenFence) || !strings.Contains(err.Error(), "already fenced") {
		t.Errorf("a second confirmation: %v", err)
	}
}

// A node that boots from a LUN needs its additional initiator names before it can rejoin.
func TestManualConfirmationReleasesInitiators(t *testing.T) {
	h := localnodetest.Lead(t, t.TempDir(), env.Real{})
	localnodetest.Populate(t, h.Raft, "n2")
	now := time.Unix(1e9, 0)
	for _, c := range []fsm.Command{
		members.ReportFormat{Node: "n1", Format: 4}, members.ReportFormat{Node: "n2", Format: 4}, settings.Activate{Format: 4},
		members.ReportInitiators{Node: "n2", Incarnation: 1, Names: []string{"iqn.firmware"}},
		members.Evict{Now: now, Node: "n2", Incarnation: 1, BootID: "b", Reason: "silent"},
	} {
		localnodetest.Must(t, h.Raft, c)
	}
	fe := New(feature.Deps{Base: h.Base(), Raft: h.Raft}, nil)
	rec, _ := fe.Record("n2")
	localnodetest.Must(t, h.Raft, fencing.Fenced{Now: now, Node: "n2", Epoch: rec.EvictEpoch,
		Evidence: fencing.Evidence{Method: fencing.Target, Acks: []string{"n1"}}})
	if _, err := fe.WorkerDead(t.Context(), &rec); err != nil { // so that nothing else waits for the confirmation
		t.Fatal(err)
	}
	confirm := func() error {
		_, err := fe.ack(t.Context(), api.Principal{}, api.FenceAck{Node: "n2", Confirm: "n2", Operator: "op"})
		return err
	}
	if err := confirm(); err != nil {
		t.Fatal(err)
	}
	if rec, _ = fe.Record("n2"); !rec.InitiatorsReleased {
		t.Errorf("the targets still deny %q", rec.Denied())
	}
	if err := confirm(); !errors.Is(err, fsm.ErrNoOpenFence) {
		t.Errorf("a second confirmation: %v", err)
	}
}
