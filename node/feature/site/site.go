// Package site recovers a lost cluster from its backup repository, into a new cluster.
//
// A plan compares the newest saved configuration with the repository's backups and with this cluster. It
// has an item for each object, and an action for each item that can be recovered. The items and the sealed
// actions are stored in the cluster state, so the recovery never reads the save again. A job on the leader
// performs the actions through the handlers and the state machines that validate a user's commands. Each
// action can be repeated, so a new leader continues with the items that have no result.
//
// The original site may still be running. Every action that reaches outside this cluster therefore waits
// for a confirmation (SAFETY §13.1).
package site

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	corejob "github.com/blockhouse-san/blockhouse/node/core/job"
	"github.com/blockhouse-san/blockhouse/node/core/leader"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/feature"
	"github.com/blockhouse-san/blockhouse/node/feature/services"
	"github.com/blockhouse-san/blockhouse/node/feature/targets"
	"github.com/blockhouse-san/blockhouse/node/feature/volumebackup"
	"github.com/blockhouse-san/blockhouse/node/feature/volumerecovery"
)

const (
	showCommand    = "clusteradm site show"
	confirmCommand = "clusteradm site confirm"
	helpCommand    = "clusteradm cluster recover --help"
	// repeatCommand names no command, because the user's options must be repeated too.
	repeatCommand = "repeat the command"
)

// recoverer holds the state that the handlers and the leader task share.
type recoverer struct {
	feature.Deps
	backups  *volumebackup.Backups
	volumes  *volumerecovery.Recovery
	services services.Definer
	logins   *targets.Logins
	jobs     *corejob.Runner
	reads    corejob.Reads[*source]
	router   atomic.Pointer[httpapi.Router]
	// changing keeps the record and the stored actions in step.
	changing sync.Mutex
}

// New returns the feature of the control process that recovers a site.
func New(deps feature.Deps, backups *volumebackup.Backups, volumes *volumerecovery.Recovery,
	definer services.Definer, logins *targets.Logins) feature.Feature {
	r := &recoverer{Deps: deps, backups: backups, volumes: volumes, services: definer, logins: logins,
		jobs: corejob.NewRunner("site recovery", deps.Host, deps.Clock, deps.Log)}
	return feature.Feature{
		Routes: r.routes,
		// The task has no limit, because its job uses its context until the leader's term ends.
		LeaderTasks: []leader.Task{{Name: "recover a site", Every: leader.SlowInterval, Run: r.tick}},
		Problems:    r.problems,
	}
}

func (r *recoverer) routes(mux *httpapi.Router) {
	r.router.Store(mux)
	httpapi.Read(mux, api.RouteGetSiteRecovery, r.show)
	httpapi.Change(mux, api.RoutePlanSiteRecovery, r.preview)
	httpapi.Change(mux, api.RouteRecoverSite, r.start)
	httpapi.Change(mux, api.RouteConfirmSiteRecovery, r.confirm)
	httpapi.Change(mux, api.RouteForgetSiteRecovery, r.forget)
}

func notStarted() error {
	return api.Errorf(api.CodeNotFound, helpCommand, "this cluster has no record of the recovery of a site")
}

func (r *recoverer) show(ctx context.Context, _ api.Principal, _ api.None) (api.SiteRecovery, error) {
	rec, err := stored.Get(r.Host)
	if err == nil && !rec.exists() {
		err = notStarted()
	}
	doc, view := rec.document(), sync.OnceValue(func() status.View { return r.View(ctx) })
	for i := range rec.Items {
		if x := &rec.Items[i]; x.State == api.SitePending && x.Job != "" {
			if j, err := r.backups.Job(x.Job); err == nil {
				doc.Items[i].Why, doc.Items[i].Next = j.Why, advice.Run("backup job show %s", j.ID)
				if j.Why != "" {
					p := view()
					explainLostReplicas(&doc.Items[i], j.ID, p.Storage, p.RunsStorage)
				}
			}
		}
	}
	return doc, err
}

// explainLostReplicas replaces the cause of a stalled restore if no replica of its new volume is online.
func explainLostReplicas(x *api.SiteItem, job string, s *storage.State, online func(node string) bool) {
	if v := s.Volumes[s.MadeBy(storage.RestoreRequestPrefix+job)]; v != nil && !slices.ContainsFunc(v.Config.Members(), online) {
		x.Why = "the volume is being restored on " + abridge(v.Config.Members()) + ", and no replica is online"
		x.Next = "if no replica returns, run " + advice.Run("backup job stop %s", job) + " and repeat clusteradm cluster recover"
	}
}

// preview returns the plan, or the recovery that is already running.
func (r *recoverer) preview(ctx context.Context, _ api.Principal, q api.SiteRecover) (api.SiteRecovery, error) {
	rec, _, err := r.plan(ctx, q)
	return rec.document(), err
}

func (r *recoverer) start(ctx context.Context, _ api.Principal, q api.SiteRecover) (api.SiteRecovery, error) {
	r.changing.Lock()
	defer r.changing.Unlock()
	rec, actions, err := r.plan(ctx, q)
	switch {
	case err != nil || rec.Run != "":
		return rec.document(), err
	case q.Plan != "" && q.Plan != rec.Plan:
		return api.SiteRecovery{}, api.Errorf(api.CodeConflict, repeatCommand,
			"the plan has changed, because the repository or this cluster has changed since it was shown")
	}
	if err := r.storeActions(ctx, actions); err != nil {
		return api.SiteRecovery{}, err
	}
	rec.Run = uuid.NewString()
	if _, err := stored.Update(ctx, r.Host, func(old *record) error { *old = rec; return nil }); err != nil {
		return api.SiteRecovery{}, err
	}
	r.Event("site.recovery-started", "the recovery of cluster "+rec.Cluster+" from repository "+rec.Repository+" has started",
		map[string]any{"cluster": rec.ClusterUUID, "repository": rec.Repository})
	return rec.document(), nil
}

// confirm starts the items that have waited for the confirmation, and retries those of them that have failed.
func (r *recoverer) confirm(ctx context.Context, _ api.Principal, _ api.None) (api.SiteRecovery, error) {
	r.changing.Lock()
	defer r.changing.Unlock()
	if err := r.refuseOutdated(ctx); err != nil {
		return api.SiteRecovery{}, err
	}
	rec, err := stored.Update(ctx, r.Host, func(rec *record) error {
		switch {
		case !rec.exists():
			return notStarted()
		case rec.Run != "" && !rec.Confirmed:
			return api.Errorf(api.CodeConflict, showCommand, "the recovery of cluster %s has not finished yet", rec.Cluster)
		case rec.Run != "":
			return nil
		}
		rec.InUse = true
		for i := range rec.Items {
			if x := &rec.Items[i]; x.Outward && (x.State == api.SiteWaiting || x.State == api.SiteFailed) {
				x.State, x.Why, x.Next = api.SitePending, "", ""
				rec.Run, rec.Confirmed = uuid.NewString(), true
			}
		}
		return nil
	})
	return rec.document(), err
}

func (r *recoverer) forget(ctx context.Context, _ api.Principal, _ api.None) (api.Done, error) {
	r.changing.Lock()
	defer r.changing.Unlock()
	if _, err := stored.Update(ctx, r.Host, func(rec *record) error { *rec = record{}; return nil }); err != nil {
		return api.Done{}, err
	}
	return api.Done{APIVersion: api.Version,
		Message: "the record of the recovery was removed; recovered objects stay, and running restores continue"}, r.dropActions(ctx)
}

func (r *recoverer) problems(p status.View) (out []api.Problem) {
	rec, _ := stored.Get(r.Host) // show reports the error
	if p.Stale {
		return nil
	}
	if rec.Run != "" {
		return []api.Problem{{Severity: api.HealthOK, Code: api.ProblemClusterRecoveryIncomplete, Kind: "cluster",
			What: "the recovery of cluster " + rec.Cluster + " is running", Cause: "these are pending: " + rec.list(api.SitePending),
			Action: "wait for the recovery", Command: showCommand}}
	}
	if failed := rec.list(api.SiteFailed); failed != "" {
		out = append(out, api.Problem{Severity: api.HealthDegraded, Code: api.ProblemClusterRecoveryIncomplete, Kind: "cluster",
			What: "the recovery of cluster " + rec.Cluster + " is incomplete", Cause: "these have failed: " + failed,
			Action: "fix the causes and repeat the recovery or its confirmation, or give up with site forget", Command: showCommand})
	}
	if waiting := rec.list(api.SiteWaiting); waiting != "" {
		out = append(out, api.Problem{Severity: api.HealthDegraded, Code: api.ProblemClusterRecoveryUnconfirmed, Kind: "cluster",
			What:   "parts of the recovered cluster " + rec.Cluster + " are off, because the original may still be running",
			Cause:  "these are waiting: " + waiting,
			Action: "run site confirm if the original site is gone, or site forget after a drill", Command: showCommand})
	}
	return out
}

// abridge joins the first of some names.
func abridge(names []string) string { return advice.Abridge(names, 10) }
