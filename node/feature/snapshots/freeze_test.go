package snapshots

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/core/localnode/localnodetest"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/feature"
)

// freezingHost completes each snapshot immediately, and has a managed filesystem on every volume.
type freezingHost struct {
	localnode.Host
	feature.ManagedFilesystems
	freezeErr, thawErr error
	steps              []string
}

func (h *freezingHost) Apply(ctx context.Context, c fsm.Command) (fsm.Result, error) {
	res, err := h.Host.Apply(ctx, c)
	if create, ok := c.(storage.SnapshotCreate); ok && err == nil {
		h.steps = append(h.steps, "take")
		_, err = h.Host.Apply(ctx, storage.SnapshotTaken{UUID: create.Volumes[0], ID: res.Value.(uint64),
			Cuts: map[string]storage.SnapshotCut{create.Volumes[0]: {Nodes: []string{"n1"}, Size: 1 << 20}}})
	}
	return res, err
}

func (h *freezingHost) Freeze(context.Context, *storage.Volume) (func() error, error) {
	h.steps = append(h.steps, "freeze")
	if h.freezeErr != nil {
		return nil, h.freezeErr
	}
	return func() error { h.steps = append(h.steps, "thaw"); return h.thawErr }, nil
}

func TestSnapshotIsConsistentOnlyAfterAWholeFreeze(t *testing.T) {
	t.Parallel()
	h := localnodetest.Lead(t, t.TempDir(), env.NewManual(env.Boot(time.Hour)))
	localnodetest.Populate(t, h.Raft)
	localnodetest.Must(t, h.Raft, members.ReportFormat{Node: "n1", Format: machines.Format})
	localnodetest.Must(t, h.Raft, settings.Activate{Format: machines.Format})
	volume, w := localnodetest.Volume(t, h.Raft, "n1"), newWorld()
	w.Storage.Volumes = map[string]*storage.Volume{volume: w.v}
	w.v.Config.UUID, w.Leases["n1"].Volumes[0].UUID = volume, volume
	failure := errors.New("failure")
	for _, c := range []struct {
		name               string
		host               freezingHost
		steps              string
		consistent, warned bool
	}{
		{"frozen", freezingHost{}, "freeze take thaw", true, false},
		{"failed", freezingHost{freezeErr: failure}, "freeze take", false, true},
		{"thawed", freezingHost{thawErr: failure}, "freeze take thaw", false, true},
		{"thawed", freezingHost{}, "take", false, false}, // a repeated request
	} {
		m := manager{&feature.Deps{Base: h.Base(), Filesystems: &c.host, View: func(context.Context) status.View { return w.View }}}
		m.Host, c.host.Host = &c.host, h
		id, warnings, err := m.takeFrozen(t.Context(), "", storage.SnapshotCreate{Request: c.name, Name: c.name, Volumes: []string{volume}})
		if err != nil {
			t.Fatal(err)
		}
		_, s := m.lookup(volume, id)
		if steps := strings.Join(c.host.steps, " "); steps != c.steps || s.Consistent != c.consistent || len(warnings) > 0 != c.warned {
			t.Errorf("%s: steps %q, consistent %v, warnings %q", c.name, steps, s.Consistent, warnings)
		}
	}
}

func TestRollbackIgnoresOnlyTheHostsThatItUnmounts(t *testing.T) {
	t.Parallel()
	w := newWorld()
	hosts := storage.Uses{{Kind: storage.UsedByHost, Name: "n1"}, {Kind: storage.UsedByHost, Name: "other"}}
	if got := userObstacles(&w.NodeInput, w.v, users{hosts, []string{"n1"}}); len(got) != 1 || !strings.HasSuffix(got[0].Message, "other") {
		t.Errorf("%+v", got)
	}
}
