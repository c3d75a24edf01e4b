package shares

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/nasconf"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
	"github.com/blockhouse-san/blockhouse/node/core/localnode/localnodetest"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/feature"
)

var hrShare = nasconf.Share{Name: "hr", Service: "office", NFS: []nasconf.Export{{Network: "192.0.2.0/24", Access: "rw"}},
	Allow: []nasconf.Grant{{Name: "alice", Access: "rw"}}}

// newMigratedCluster returns the feature on the leader of a migrated cluster, which has the stopped
// service "office" and the user alice.
func newMigratedCluster(t *testing.T) (*shares, *localnodetest.Host) {
	t.Helper()
	h := localnodetest.Lead(t, t.TempDir(), env.Real{})
	localnodetest.PopulateIn(t, h.Raft, 1)
	localnodetest.Must(t, h.Raft, members.ReportFormat{Node: "n1", Format: machines.Format})
	localnodetest.Must(t, h.Raft, settings.Migrate{})
	localnodetest.Must(t, h.Raft, service.Define{Request: "office", Spec: runningOffice().Spec, Disabled: true})
	localnodetest.Must(t, h.Raft, service.ShareChange{Users: map[string]*nasconf.User{"alice": {Name: "alice", UID: 20000}}})
	return &shares{Deps: feature.Deps{Base: h.Base(), Context: t.Context()}, changing: make(chan struct{}, 1)}, h
}

func TestConversionWaitsForUpgradeRun(t *testing.T) {
	f, h := newMigratedCluster(t)
	old := service.ShareChange{Version: f.state().Sharing.Version,
		Shares: map[string]*nasconf.Share{"hr": &hrShare, "open": {Name: "open", Service: "office", NFS: hrShare.NFS}}}
	localnodetest.Must(t, h.Raft, old)
	edit := func(q api.ShareSettings) error {
		_, err := f.edit(t.Context(), api.Principal{}, api.Named[api.ShareSettings]{Name: "hr", Body: q}, f.state())
		return err
	}

	f.startConversion(t.Context())
	if err := edit(api.ShareSettings{Comment: new("personnel")}); err != nil {
		t.Fatal(err)
	}
	_, adoptErr := f.adoptFiles(t.Context(), api.Principal{}, api.ByName{Name: "hr"}, f.state())
	for what, err := range map[string]error{"share adopt": adoptErr, "--convert": edit(api.ShareSettings{Convert: true})} {
		if err == nil || api.AsError(err).Code != api.CodeRefused || api.AsError(err).Next != "clusteradm upgrade run" {
			t.Errorf("%s: got %v, want a refusal that advises upgrade run", what, err)
		}
	}
	if f.state().Sharing.WholeTree {
		t.Fatal("the conversion has started before upgrade run")
	}
	if got := f.problems(status.View{}); len(got) != 1 || got[0].Code != api.ProblemShareAllowNotEnforced || got[0].Name != "hr" ||
		got[0].Severity != api.HealthOK || got[0].Command != "clusteradm upgrade run" {
		t.Errorf("status reports %+v, want advice about the share hr", got)
	}

	localnodetest.Must(t, h.Raft, settings.Activate{Format: machines.Format})
	f.startConversion(t.Context())
	if got := f.problems(status.View{}); !f.state().Sharing.WholeTree || len(got) > 0 {
		t.Errorf("after upgrade run, the conversion has started: %t; status reports %+v", f.state().Sharing.WholeTree, got)
	}
}

// A cluster without shares has nothing to convert, so the allow list of its first share applies to all files.
func TestFirstShareOfAMigratedClusterDoesNotWait(t *testing.T) {
	f, _ := newMigratedCluster(t)
	if err := f.commit(t.Context(), f.state(), putShare(hrShare)); err != nil {
		t.Fatal(err)
	}
	if got := f.problems(status.View{}); !f.state().Sharing.WholeTree || len(got) > 0 {
		t.Errorf("the allow list applies to all files: %t; status reports %+v", f.state().Sharing.WholeTree, got)
	}
}
