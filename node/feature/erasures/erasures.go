// Package erasures shows the automatic erasures that the gate withholds (node/erasure), and lets an
// administrator end the pause that follows a restore or a forced quorum.
package erasures

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/erasure"
	"github.com/blockhouse-san/blockhouse/node/feature"
)

const listCommand = "clusteradm erasure list"

type reviewer struct {
	feature.Deps
	features func() []feature.Feature
}

// New returns the feature. The function features returns all features, whose erasures it lists.
func New(deps feature.Deps, features func() []feature.Feature) feature.Feature {
	r := &reviewer{deps, features}
	return feature.Feature{
		Problems: r.problems,
		Routes: func(mux *httpapi.Router) {
			httpapi.Read(mux, api.RouteGetErasures, func(ctx context.Context, _ api.Principal, _ api.None) (api.Erasures, error) {
				return r.current(ctx)
			})
			httpapi.Change(mux, api.RouteResumeErasure, r.resume)
		},
	}
}

// waiting returns the erasures that are due and withheld, sorted by volume.
func (r *reviewer) waiting(p status.View) []api.Erasure {
	gate, items := status.ErasureGate(&p.ErasureInput), []api.Erasure{}
	for _, f := range r.features() {
		if f.Erasures == nil {
			continue
		}
		for _, o := range f.Erasures(p) {
			if e, withheld := gate.Waiting(o); withheld {
				items = append(items, e)
			}
		}
	}
	slices.SortStableFunc(items, func(a, b api.Erasure) int {
		return cmp.Or(strings.Compare(a.Volume, b.Volume), strings.Compare(identity(a), identity(b)))
	})
	return slices.CompactFunc(items, func(a, b api.Erasure) bool { return identity(a) == identity(b) })
}

// identity names the data of an erasure. It leaves out the reason, whose figures keep changing.
func identity(e api.Erasure) string {
	return strings.Join([]string{e.UUID, string(e.Kind), e.Node, e.Snapshot, e.Repository, e.Backup}, "/")
}

func (r *reviewer) current(ctx context.Context) (api.Erasures, error) {
	p := r.View(ctx)
	if p.Stale {
		return api.Erasures{}, api.Errorf(api.CodeNoQuorum, "clusteradm status",
			"the pending erasures are unknown, because there is no quorum")
	}
	list, digest := api.Erasures{APIVersion: api.Version, Items: r.waiting(p)}, sha256.New()
	if pause := p.ErasurePause; pause != nil {
		list.Paused, list.Since, list.Warning = true, pause.Since, unreported(&p)
		fmt.Fprintln(digest, pause.Index)
	}
	for _, e := range list.Items {
		fmt.Fprintln(digest, identity(e))
	}
	list.Plan = hex.EncodeToString(digest.Sum(nil)[:8])
	return list, nil
}

// unreported returns a warning if replicas have not reported, because their snapshots and sizes can
// make further erasures due.
func unreported(p *status.View) string {
	var nodes []string
	for id, v := range p.Storage.Volumes {
		for _, node := range v.Config.Members() {
			if v.Unproven() || p.Leases[node].Left <= 0 || p.Leases[node].Report(id) == nil {
				nodes = append(nodes, node)
			}
		}
	}
	if len(nodes) == 0 {
		return ""
	}
	slices.Sort(nodes)
	return "more erasures may become due, because replicas on these nodes are not in service: " +
		strings.Join(slices.Compact(nodes), ", ")
}

func (r *reviewer) resume(ctx context.Context, _ api.Principal, q api.ErasureResume) (api.Done, error) {
	var stored settings.Value
	r.Cluster().Read(func(v machines.View) { stored, _ = v.Settings.Get(erasure.PauseSetting) })
	list, err := r.current(ctx)
	switch {
	case err != nil:
		return api.Done{}, err
	case !list.Paused:
		return api.Done{APIVersion: api.Version, Index: r.Cluster().Index(), Message: "automatic erasure is not paused"}, nil
	case q.Plan != list.Plan:
		return api.Done{}, api.Errorf(api.CodeConflict, erasure.ResumeCommand,
			"automatic erasure was not resumed, because the request does not confirm the current list of erasures")
	}
	res, err := r.Apply(ctx, settings.Delete{Key: erasure.PauseSetting, Version: stored.Version})
	if err == nil {
		r.Event("erasure.resumed", fmt.Sprintf("an administrator has resumed automatic erasure; erasures that were waiting: %d",
			len(list.Items)), map[string]any{"plan": list.Plan, "erasures": len(list.Items)})
	}
	return httpapi.Done(res, err, "automatic erasure is resumed")
}

// problems reports the pause. It affects the health of the cluster only once an erasure is waiting.
func (r *reviewer) problems(p status.View) []api.Problem {
	if p.Stale || p.ErasurePause == nil {
		return nil
	}
	x := api.Problem{Code: api.ProblemClusterErasurePaused, Kind: "cluster", Severity: api.HealthOK,
		What:    "automatic erasure is paused after " + p.ErasurePause.Cause(),
		Cause:   "quotas, schedules and the records of replicas may be outdated",
		Action:  "repeat the changes that were lost, check what would be erased with " + listCommand + ", and resume",
		Command: erasure.ResumeCommand}
	if n := len(r.waiting(p)); n > 0 {
		x.Severity, x.Cause = api.HealthDegraded, fmt.Sprintf("%s; erasures that are waiting: %d", x.Cause, n)
	}
	return []api.Problem{x}
}
