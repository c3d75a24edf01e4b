// Package restarts lets a node keep its lease while its control process is replaced.
package restarts

import (
	"context"
	"fmt"
	"net/http"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/node/host"
	"github.com/blockhouse-san/blockhouse/node/leader"
	"github.com/blockhouse-san/blockhouse/node/part"
	"github.com/blockhouse-san/blockhouse/node/web"
)

// PathExtend is where a node asks for longer leases; not for users.
const PathExtend = "/v1/cluster/extend"

// Restarts is a node's part in them, and the leader's.
type Restarts struct {
	part.Needs
	Renew func() // the lease now

	staying atomic.Bool
}

// NodeRoutes are what nodes ask of each other.
var NodeRoutes = []api.Route{{Method: "POST", Path: PathExtend, Who: api.ForItself, In: members.Extend{}, Out: api.Done{}}}

// Part is what restarts are to the control process.
func (re *Restarts) Part() part.Part {
	return part.Part{Nodes: NodeRoutes, Routes: func(mux *web.Router) { mux.Change("POST "+PathExtend, re.Extend) }, Duties: []leader.Duty{
		{Name: "end the longer leases of restarts", Every: leader.Seldom, Limit: 5 * re.Config.Times().TTL, Run: re.endExtensions}}}
}

// Staying tells whether this process ends, and its workers go on.
func (re *Restarts) Staying() bool { return re.staying.Load() }

// Lease returns how long a lease runs over a restart of control: long enough for a
// new program to be unpacked and started, and how long a death of the node within
// that time stays unnoticed. Who lengthens the ordinary leases (ttl) has slow nodes.
func Lease(ttl time.Duration) time.Duration {
	return min(max(10*time.Second, 3*ttl), members.MaxLease)
}

// Stay gets a lease for the time in which no control process renews it. Without one
// the next process has what is left of the ordinary lease.
func (re *Restarts) Stay(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	re.staying.Store(true)
	id := re.Self()
	lease := Lease(re.Config.Times().TTL)
	q := members.Extend{Node: id.Node, Incarnation: id.Incarnation, Lease: lease}
	for {
		err := re.ToLeader(ctx, PathExtend, q, func() error { _, err := re.grantStay(ctx, q); return err })
		if err == nil {
			break
		}
		if re.Clock.Sleep(ctx, 50*time.Millisecond) != nil {
			return err
		}
	}
	re.Renew() // once: a slow machine that is asked again and again answers ever later
	for re.LeaseLeft() < lease*9/10 {
		if re.Clock.Sleep(ctx, 20*time.Millisecond) != nil {
			return fmt.Errorf("the leader grants no longer lease: %w", ctx.Err())
		}
	}
	// The workers must have it before nobody is there to tell them.
	return re.Clock.Sleep(ctx, 50*time.Millisecond)
}

// Extend is the leader's part.
func (re *Restarts) Extend(r *http.Request) (any, error) {
	q, err := web.Decode[members.Extend](r)
	if err != nil {
		return nil, err
	}
	if err := web.AsItself(r, q.Node); err != nil {
		return nil, err
	}
	res, err := re.grantStay(r.Context(), q)
	if err != nil {
		return nil, err
	}
	return api.Done{APIVersion: api.Version, Index: res.Index}, nil
}

// grantStay lets a node have longer leases. They are not over before the first one was given.
func (re *Restarts) grantStay(ctx context.Context, q members.Extend) (fsm.Result, error) {
	re.Table.Stay(q.Node)
	return re.Apply(ctx, q)
}

// endExtensions takes longer leases back once none can be running any more.
func (re *Restarts) endExtensions(ctx context.Context) {
	var over []members.Record
	re.Cluster().Read(func(v machines.View) {
		for _, r := range v.Members.State().List() {
			if r.Active() && r.Lease > 0 {
				over = append(over, r)
			}
		}
	})
	for _, r := range over {
		if !re.Table.Restarted(host.MemberOf(&r)) {
			continue
		}
		actx, cancel := context.WithTimeout(ctx, re.Config.Times().TTL)
		_, err := re.Apply(actx, members.Extend{Node: r.Name, Incarnation: r.Incarnation})
		cancel()
		if err != nil && ctx.Err() == nil {
			re.Log.Warn("cannot end the longer lease of a restart", zap.String("peer", r.Name), zap.Error(err))
		} else if err == nil {
			re.Log.Info("a restarted node has ordinary leases again", zap.String("peer", r.Name))
		}
	}
}
