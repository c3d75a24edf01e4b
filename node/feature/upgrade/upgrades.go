// Package upgrade supports rolling upgrades. It lets a node keep its lease while its control
// process is replaced, and it moves the cluster to a newer format. The nodes keep using the old
// format until an operator confirms that no node will be downgraded.
package upgrade

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/internal/version"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/leader"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/feature"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

type upgrades struct{ feature.Deps }

// New returns the feature that reports and activates cluster formats.
func New(n feature.Deps) feature.Feature {
	up := &upgrades{n}
	ttl := n.Config.Times().TTL
	return feature.Feature{Routes: up.routes, Name: status.OldWorkersFeature, NodeReport: up.oldWorkersReport,
		LeaderTasks: []leader.Task{
			{Name: "record the cluster formats that the nodes support", Every: ttl / 4, Limit: 5 * ttl, Run: up.keepFormats}}}
}

// oldWorkersReport reports this node's old workers to the leader.
func (up *upgrades) oldWorkersReport() any {
	old := up.Workers.Old()
	if len(old) == 0 {
		return nil
	}
	return status.OldWorkersReport{OldWorkers: old}
}

// keepFormats records which cluster format each member supports, because a restart may have changed
// its version.
func (up *upgrades) keepFormats(ctx context.Context) {
	if err := up.reportFormats(ctx); err != nil && ctx.Err() == nil {
		up.Log.Warn("cannot record which cluster format a node supports", zap.Error(err))
	}
	if err := up.Keys.RecordMemberKeys(ctx); err != nil && ctx.Err() == nil {
		up.Log.Warn("cannot record the key of a node", zap.Error(err))
	}
}

func (up *upgrades) reportFormats(ctx context.Context) error {
	var list []members.Record
	up.Cluster().Read(func(v machines.View) { list = v.Members.State().List() })
	for _, r := range list {
		f := up.Table.Format(&r)
		if f == 0 || f == r.Format && r.Request == "" { // the first report closes the window for retrying a join
			continue
		}
		if _, err := up.Apply(ctx, members.ReportFormat{Node: r.Name, Format: f}); err != nil {
			return err
		}
		if f == r.Format {
			continue
		}
		up.Log.Info("the cluster format that a node supports has changed", zap.String("peer", r.Name),
			zap.Uint32("was", r.Format), zap.Uint32("is", f))
	}
	return nil
}

// progress returns the progress of the upgrade. It queries every member for its version.
func (up *upgrades) progress(ctx context.Context) api.Upgrade {
	p := up.View(ctx)
	u := api.Upgrade{APIVersion: api.Version, Stale: up.LeaseLeft() <= 0, Format: status.Format(p),
		Nodes: []api.UpgradeNode{}, Missing: []string{}}
	newest := u.Format.Known
	for _, r := range p.Members.List() {
		u.Nodes = append(u.Nodes, api.UpgradeNode{Name: r.Name, Format: r.Format})
		newest = max(newest, r.Format)
	}

	ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
	defer cancel()
	var wg sync.WaitGroup
	for i := range u.Nodes {
		n := &u.Nodes[i]
		if n.Format < newest {
			u.Missing = append(u.Missing, n.Name)
		}
		r := p.Members.Members[n.Name]
		if n.Name == p.Node {
			n.Version, n.OldWorkers = version.String(), up.Workers.Old()
		} else if r.Active() {
			wg.Go(func() {
				// A node serves a status request from another node locally.
				c := up.Client(localnode.PeerOf(r.Name, r.Addresses))
				if s, err := api.Call(ctx, c, api.RouteGetStatus, api.None{}); err == nil {
					n.Version, n.OldWorkers = s.Version, s.OldWorkers
				}
			})
		}
	}
	wg.Wait()
	return u
}

func (up *upgrades) show(ctx context.Context, _ api.Principal, _ api.None) (api.Upgrade, error) {
	return up.progress(ctx), nil
}

// run activates the newest format that every member supports.
func (up *upgrades) run(ctx context.Context, _ api.Principal, _ api.None) (api.Done, error) {
	if err := up.reportFormats(ctx); err != nil {
		return api.Done{}, err
	}
	u := up.progress(ctx)
	if u.Format.Possible <= u.Format.InForce {
		if len(u.Missing) > 0 {
			return api.Done{}, tooOld(u)
		}
		text := fmt.Sprintf("cluster format %d is already active and is the newest that the nodes support", u.Format.InForce)
		return api.Done{APIVersion: api.Version, Message: text}, nil
	}
	if err := oldServicesWorker(u); err != nil {
		return api.Done{}, err
	}
	res, err := up.Apply(ctx, settings.Activate{Format: u.Format.Possible})
	text := fmt.Sprintf("cluster format %d is now active", u.Format.Possible)
	if err == nil && res.Err == nil {
		up.Log.Info(text, zap.Uint32("was", u.Format.InForce))
		up.Event("upgrade", text, map[string]any{"format": u.Format.Possible})
		up.Settle(ctx, res.Index) // so that the next command finds the format active on the workers
	}
	if len(u.Missing) > 0 {
		text += "; to activate a newer format, upgrade clusterd on " + strings.Join(u.Missing, ", ")
	}
	return httpapi.Done(res, err, text)
}

// tooOld returns the error that refuses an upgrade and names the nodes that prevent it.
func tooOld(u api.Upgrade) error {
	var who []string
	for _, n := range u.Nodes {
		if slices.Contains(u.Missing, n.Name) {
			who = append(who, fmt.Sprintf("%s (%s) supports format %d", n.Name, cmp.Or(n.Version, "not responding"),
				n.Format))
		}
	}
	next := "upgrade and restart clusterd on these nodes, or remove them: " + advice.Run("node remove %s", u.Missing[0])
	return api.Errorf(api.CodeRefused, next,
		"cluster format %d remains active, because not every member supports a newer one: %s",
		u.Format.InForce, strings.Join(who, ", "))
}

// routes registers the handlers for the cluster format.
func (up *upgrades) routes(mux *httpapi.Router) {
	httpapi.Direct(mux, api.RouteGetUpgrade, up.show)
	httpapi.Change(mux, api.RouteRunUpgrade, up.run)
}

// oldServicesWorker refuses a new format while a node runs its services with an older worker, which
// would ignore the settings that the format adds.
func oldServicesWorker(u api.Upgrade) error {
	for _, n := range u.Nodes {
		if slices.Contains(n.OldWorkers, string(ipc.Services)) {
			return api.Errorf(api.CodeRefused, "systemctl restart clusterd, on "+n.Name+", when no service is starting there",
				"cluster format %d remains active, because %s still runs its services with the old version",
				u.Format.InForce, n.Name)
		}
	}
	return nil
}
