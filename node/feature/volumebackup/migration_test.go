package volumebackup

import (
	"encoding/json"
	"fmt"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/core/localnode/localnodetest"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/feature"
)

// laggingHost is a node that has not caught up.
type laggingHost struct{ localnode.Host }

func (laggingHost) CaughtUp() bool { return false }

func TestSavesAndWrappingWaitForUpgradeRun(t *testing.T) {
	h := localnodetest.Lead(t, t.TempDir(), env.Real{})
	localnodetest.PopulateIn(t, h.Raft, 1)
	localnodetest.Must(t, h.Raft, members.ReportFormat{Node: "n1", Format: machines.Format})
	localnodetest.Must(t, h.Raft, settings.Migrate{})
	for _, r := range []publicPart{
		{Repository: api.Repository{Name: "old", Location: "/old", Encrypted: true}},
		{Repository: api.Repository{Name: "plain", Location: "/plain"}},
		// An operator has added this repository since the migration.
		{api.Repository{Name: "wrapped", Location: "s3://bucket"}, wrapping{SecretIDs: map[string]string{"n1": "a"}}},
	} {
		public, err := json.Marshal(r)
		must(t, err)
		value, err := json.Marshal(settings.Sealed{Public: public, Key: "k", Secret: []byte("s")})
		must(t, err)
		localnodetest.Must(t, h.Raft, settings.Set{Key: RepositoryPrefix + r.Name, Value: string(value)})
	}
	b := New(feature.Deps{Base: h.Base()}, nil, nil)
	expect := func(when, report string, saves bool, wantWrapped, wantAdvice string) {
		t.Helper()
		var wrapped, advised []string
		for _, r := range b.repositoriesToWrap() {
			wrapped = append(wrapped, r.Name)
		}
		renewal := lease.Renewal{Reports: map[string]json.RawMessage{keyReportName: json.RawMessage(report)}}
		view := status.View{Leases: map[string]lease.Seen{"n1": {Renewal: renewal, Left: time.Minute}}}
		b.Cluster().Read(func(v machines.View) { view.Members = v.Members.State() })
		for _, p := range b.keyProblems(view) {
			if p.Severity == api.HealthOK && p.Command == "clusteradm upgrade run" {
				advised = append(advised, string(p.Code)+":"+p.Name)
			}
		}
		if why := b.WhyNoSaves("old"); (why == "") != saves || fmt.Sprint(wrapped) != wantWrapped || fmt.Sprint(advised) != wantAdvice {
			t.Errorf("%s: saves are off because %q, the leader wraps %v, and status advises upgrade run for %v", when, why, wrapped, advised)
		}
	}

	const withCommand = `{"command":true,"secrets":["a"]}`
	expect("without a key command", "{}", false, "[wrapped]", "[backup.saves-off:old]")
	expect("with a key command", withCommand, false, "[wrapped]", "[backup.key-exposed:old backup.saves-off:old]")
	localnodetest.Must(t, h.Raft, settings.Activate{Format: machines.Format})
	expect("after upgrade run", withCommand, true, "[old wrapped]", "[]")
	b.Host = laggingHost{h}
	expect("before the node has caught up", withCommand, true, "[]", "[]")
}
