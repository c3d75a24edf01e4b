package snapshots

import (
	"context"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/membership/detect"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/core/localnode/localnodetest"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/feature"
)

// busyHost rejects the first command as if a snapshot were being taken, and accepts the others.
type busyHost struct {
	localnode.Host
	attempts int
}

func (h *busyHost) Apply(context.Context, fsm.Command) (fsm.Result, error) {
	if h.attempts++; h.attempts == 1 {
		return fsm.Result{}, &fsm.Error{Kind: fsm.KindConflict}
	}
	return fsm.Result{Value: uint64(5)}, nil
}

func TestRollbackChecksSessionsAgainAfterASnapshot(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Integration)
	for name, c := range map[string]struct {
		login, force bool
		attempts     int
		want         api.Reason
	}{
		"no login": {false, false, 2, ""},
		"login":    {true, false, 1, api.ReasonAttached},
		"forced":   {true, true, 2, ""},
	} {
		clock := &localnodetest.SkippingClock{Manual: env.NewManual(env.Boot(time.Hour))}
		h := localnodetest.Lead(t, t.TempDir(), clock)
		localnodetest.Populate(t, h.Raft)
		localnodetest.Must(t, h.Raft, members.ReportFormat{Node: "n1", Format: machines.Format})
		localnodetest.Must(t, h.Raft, settings.Activate{Format: machines.Format})
		id := localnodetest.Volume(t, h.Raft, "n1")
		w, busy := newWorld(), &busyHost{Host: h}
		m := manager{&feature.Deps{Base: h.Base(), Table: lease.NewTable(detect.Default(2*time.Second), clock),
			View: func(context.Context) status.View { return w.View }}}
		m.Host = busy
		state, n1 := *m.Storage(), w.Leases["n1"]
		state.Volumes = map[string]*storage.Volume{id: w.v}
		w.Storage, w.v.Config.UUID, n1.Volumes[0].UUID = &state, id, id
		clock.Tick = func() {
			n1.Seq++
			if c.login && busy.attempts > 0 {
				n1.Sessions = []api.Session{{Initiator: "iqn.2026-01.test:host", Target: "iqn.2026-01.test:t"}}
			}
			w.Leases["n1"] = n1
			m.Table.RecordRenewal(lease.Renewal{Node: "n1", Incarnation: 1, Seq: n1.Seq}, 1, nil)
		}
		m.Table.Lead()

		var got api.Reason
		_, err := m.recordRollback(t.Context(), api.Principal{}, storage.RollbackStart{UUID: id, To: 1, Force: c.force}, []string{id})
		if err != nil {
			got = api.AsError(err).Reason
		}
		if got != c.want || (err == nil) != (c.want == "") || busy.attempts != c.attempts {
			t.Errorf("%s: error %v after %d attempts, want reason %q after %d", name, err, busy.attempts, c.want, c.attempts)
		}
	}
}
