package site

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/retry"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	corejob "github.com/blockhouse-san/blockhouse/node/core/job"
)

const (
	// maxRestores is the number of unfinished restores. It leaves most of the cluster's limit to other jobs.
	maxRestores = 8
	// actionTime limits one attempt of an action, and one commit.
	actionTime = 2 * time.Minute
	// maxAttempts is how often an action is tried after temporary errors. An item must fail eventually,
	// because it would otherwise block all later items.
	maxAttempts = 6
	// commitInterval is the shortest time between two commits of results. A new leader repeats the actions
	// whose results were not committed.
	commitInterval = time.Second
)

// action is the work for one item. At most one field is set.
type action struct {
	Volume *volumeAction `json:"volume,omitempty"`

	NodeLabels *nodeLabelsAction `json:"node_labels,omitempty"`
	Healing    *healingAction    `json:"healing,omitempty"`
	Defaults   *defaultsAction   `json:"defaults,omitempty"`
	Tenant     *tenantAction     `json:"tenant,omitempty"`
	Host       *hostAction       `json:"host,omitempty"`
	Account    *accountAction    `json:"account,omitempty"`
	Discovery  *discoveryAction  `json:"discovery,omitempty"`
	Target     *targetAction     `json:"target,omitempty"`
	LUN        *lunAction        `json:"lun,omitempty"`
	Access     *accessAction     `json:"access,omitempty"`
	Disk       *diskAction       `json:"disk,omitempty"`
	Filesystem *filesystemAction `json:"filesystem,omitempty"`
	Service    *serviceAction    `json:"service,omitempty"`
	ShareUsers *shareUsersAction `json:"share_users,omitempty"`
	Share      *shareAction      `json:"share,omitempty"`
	Address    *addressAction    `json:"address,omitempty"`
	Start      *startAction      `json:"start,omitempty"`
	Schedule   *scheduleAction   `json:"schedule,omitempty"`
	Receiver   *receiverAction   `json:"receiver,omitempty"`
	ISNS       *isnsAction       `json:"isns,omitempty"`
}

// performFunc performs an action, and may add remarks to its item. Repeating it must have no further effect.
type performFunc func(ctx context.Context, r *run, x *item) error

// work returns the function that performs the action, or nil if the action is empty.
func (a *action) work() performFunc {
	for _, c := range []struct {
		set     bool
		perform performFunc
	}{
		{a.Volume != nil, a.Volume.start}, {a.NodeLabels != nil, a.NodeLabels.perform}, {a.Healing != nil, a.Healing.perform},
		{a.Tenant != nil, a.Tenant.perform}, {a.Account != nil, a.Account.perform}, {a.Discovery != nil, a.Discovery.perform},
		{a.Target != nil, a.Target.perform}, {a.LUN != nil, a.LUN.perform}, {a.Disk != nil, a.Disk.perform},
		{a.Filesystem != nil, a.Filesystem.perform}, {a.Service != nil, a.Service.perform},
		{a.ShareUsers != nil, a.ShareUsers.perform}, {a.Share != nil, a.Share.perform}, {a.Address != nil, a.Address.perform},
		{a.Start != nil, a.Start.perform}, {a.Schedule != nil, a.Schedule.perform}, {a.Receiver != nil, a.Receiver.perform},
		{a.ISNS != nil, a.ISNS.perform}, {a.Defaults != nil, a.Defaults.perform}, {a.Access != nil, a.Access.perform},
		{a.Host != nil, a.Host.perform},
	} {
		if c.set {
			return c.perform
		}
	}
	return nil
}

// run is the work of one job on the leader. It implements corejob.Work.
type run struct {
	*recoverer
	id string

	record     record           // may be ahead of the cluster state
	items      map[string]*item // of record, by key
	actions    map[string]action
	restoring  []*item
	dirty      bool // is set while record has changes that are not committed
	nextCommit env.Boot
}

// tick runs the job, if there is one. It continues until termCtx is canceled.
func (r *recoverer) tick(termCtx context.Context) {
	var jobs []corejob.Job
	if rec, _ := stored.Get(r.Host); rec.Run != "" && r.router.Load() != nil { // show reports the error
		jobs = append(jobs, corejob.Job{ID: rec.Run, Key: stored.Name,
			Work: func(*corejob.Run) corejob.Work { return &run{recoverer: r, id: rec.Run} }})
	}
	r.jobs.Sync(termCtx, jobs)
}

// Load implements corejob.Work.
func (r *run) Load(ctx context.Context) (stopping bool, err error) {
	r.record, err = stored.Get(r.Host)
	switch {
	case err != nil:
		return false, err
	case r.record.Run != r.id:
		return false, corejob.ErrEnded
	}
	r.items = r.record.byKey()
	r.actions, err = r.loadActions(ctx)
	return false, err
}

// Attempt implements corejob.Work. It starts the items in their order, and an item waits only for the
// volumes that it needs, or for a free place among the restores.
func (r *run) Attempt(ctx context.Context) error {
	for {
		_, _, applied := r.Cluster().Changed()
		r.restoring = slices.DeleteFunc(r.restoring, func(x *item) bool {
			ended := r.actions[x.key()].Volume.poll(r, x)
			r.dirty = r.dirty || ended
			return ended
		})
		pending := false
		for i := range r.record.Items {
			x := &r.record.Items[i]
			if x.State == api.SitePending && !slices.Contains(r.restoring, x) {
				if err := r.advance(ctx, x); err != nil {
					return err
				}
			}
			pending = pending || x.State == api.SitePending
		}
		switch {
		case !pending:
			return nil
		case r.dirty:
			if err := r.commit(ctx); err != nil {
				return err
			}
			continue
		}
		select {
		case <-applied:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// advance performs the action of a pending item, unless the item must wait. It returns an error only if
// the job is interrupted.
func (r *run) advance(ctx context.Context, x *item) error {
	for _, key := range x.Needs {
		switch needed := r.items[key]; {
		case needed != nil && needed.State == api.SitePending:
			return nil
		case needed == nil || needed.State != api.SiteDone:
			x.fail(blockedBy(key), "")
			r.dirty = true
			return nil
		}
	}
	a := r.actions[x.key()]
	if a.Volume != nil && len(r.restoring) == maxRestores {
		return nil
	}
	switch err := r.try(ctx, a.work(), x); {
	case ctx.Err() != nil:
		return ctx.Err()
	case err != nil:
		e := httpapi.Error(err)
		x.fail(e.Message, e.Next)
	case a.Volume != nil:
		r.restoring = append(r.restoring, x)
	default:
		x.State = api.SiteDone
	}
	r.dirty = true
	if r.Clock.Now() < r.nextCommit {
		return nil
	}
	return r.commit(ctx)
}

// try calls perform until it succeeds, is refused, or has used its attempts.
func (r *run) try(ctx context.Context, perform performFunc, x *item) error {
	if perform == nil {
		return api.Errorf(api.CodeRefused, "repeat clusteradm cluster recover", "the plan of this item is missing")
	}
	ctx = context.WithValue(ctx, httpapi.KeyCaller, httpapi.Caller{Local: true, Principal: r.principal()})
	pause := retry.Backoff{First: 500 * time.Millisecond, Max: 8 * time.Second}
	for attempt := 1; ; attempt++ {
		limited, cancel := context.WithTimeout(ctx, actionTime)
		err := perform(limited, r, x)
		cancel()
		if err == nil || corejob.IsRefusal(err) || attempt == maxAttempts || r.Clock.Sleep(ctx, pause.Next()) != nil {
			return err
		}
	}
}

// commit stores the record, unless another job has replaced this one.
func (r *run) commit(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, actionTime)
	defer cancel()
	_, err := stored.Update(ctx, r.Host, func(rec *record) error {
		if rec.Run != r.id {
			return corejob.ErrEnded
		}
		*rec = r.record
		return nil
	})
	r.dirty, r.nextCommit = err != nil, r.Clock.Now().Add(commitInterval)
	return corejob.Temporary(err)
}

// Finish implements corejob.Work. Attempt returns no refusal, so every item has its result.
func (r *run) Finish(ctx context.Context, _ error) error {
	r.changing.Lock()
	defer r.changing.Unlock()
	if rec, err := stored.Get(r.Host); err != nil || rec.Run != r.id {
		return cmp.Or(err, corejob.ErrEnded)
	}
	if !slices.ContainsFunc(r.record.Items, func(x item) bool { return x.Outward && x.State != api.SiteDone && x.State != api.SiteLeftOut }) {
		// The results come first, because a new leader could not repeat an action afterward.
		if err := r.commit(ctx); err != nil {
			return err
		}
		if err := r.dropActions(ctx); err != nil {
			return err
		}
	}
	r.record.Run = ""
	err := r.commit(ctx)
	doc := r.record.document()
	r.record.Run = r.id
	if err == nil {
		r.Event("site.recovery-finished", fmt.Sprintf("the recovery of cluster %s has ended: %d done, %d failed, %d waiting for confirmation",
			doc.Cluster, doc.Count(api.SiteDone), doc.Count(api.SiteFailed), doc.Count(api.SiteWaiting)),
			map[string]any{"cluster": doc.ClusterUUID, "confirmed": r.record.Confirmed})
	}
	return err
}

// principal returns the identity of the job. Only administrators can start one.
func (r *run) principal() api.Principal {
	return api.Principal{Kind: api.KindRoot, Name: r.Self().Node, Role: api.RoleAdmin}
}

func (r *run) requestID(x *item) string { return requestID(r.record.ClusterUUID, x) }

// volume returns the UUID of the volume that has replaced a lost volume. The argument is the key of its item.
func (r *run) volume(key string) string { return r.items[key].volumeIn(r.Storage()) }

// apply commits a command.
func (r *run) apply(ctx context.Context, c fsm.Command) error {
	res, err := r.Apply(ctx, c)
	return cmp.Or(err, res.Err)
}

// call runs the handler of a route, as if an administrator had sent the request.
func call[Q, R any](ctx context.Context, r *run, e api.Endpoint[Q, R], q Q) (R, error) {
	return httpapi.Call(ctx, r.router.Load(), e, q)
}
