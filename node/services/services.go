// Package services answers for the services of the cluster: it commits what nodes say of
// theirs, and has the leader place them as service/plan says.
package services

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/node/host"
	"github.com/blockhouse-san/blockhouse/node/leader"
	"github.com/blockhouse-san/blockhouse/node/link"
	"github.com/blockhouse-san/blockhouse/node/part"
	"github.com/blockhouse-san/blockhouse/node/status"
	"github.com/blockhouse-san/blockhouse/service/plan"
)

type services struct {
	part.Needs
	// waits is since when this leader waits for the lease of a fenced owner to end. Only the duty
	// uses it, one round at a time.
	waits map[owner]env.Boot
	term  uint64 // in which it waits

	placing sync.RWMutex // read: a service starts; written: services are being locked

	evacuating atomic.Bool                       // this node is shutting down and takes no services
	defining   sync.Mutex                        // held from the validation of a configuration until it is committed
	strays     atomic.Pointer[map[string]string] // the last result of findStrays
}

// owner is a node that owns services, in the incarnation in which it became so.
type owner struct {
	node        string
	incarnation uint64
}

// noun is the name under which nodes say a word.
const noun = "services"

// word is what a node says of its services with each renewal of its lease.
type word struct {
	Leaves bool `json:"leaves,omitempty"` // it is being stopped, and takes no more of them
	// Strays has, by service, the resources that run on the node outside the cluster.
	Strays map[string]string `json:"strays,omitempty"`
	link.ServiceWarnings
}

// often is how often services are looked at: what has failed waits for it.
const often = 100 * time.Millisecond

// New is what services are to the control process.
func New(n part.Needs) part.Part {
	s := &services{Needs: n, waits: map[owner]env.Boot{}}
	return part.Part{
		Routes:   s.routes,
		Nodes:    nodeRoutes,
		Answers:  part.All(s.said, link.ServiceReport),
		Name:     noun,
		Stopping: s.evacuate,
		Says:     s.says,
		Loops:    []func(context.Context){s.findStrays},
		Problems: func(p status.Picture) []api.Problem {
			if p.Stale {
				return nil // there is no quorum, which is said
			}
			c := s.cluster()
			return append(problemsOf(c, s.locked()), warningProblems(c.Services, s.warnings(c))...)
		},
		Duties: []leader.Duty{
			{Name: "place services", Every: often, Limit: 5 * n.Config.Times().TTL, Run: s.tend},
			{Name: "seal the secret parameters of services", Every: 2 * time.Second, Limit: 5 * n.Config.Times().TTL, Run: s.sealStored},
		},
	}
}

// said commits how far a node is with a service.
func (s *services) said(ctx context.Context, from string, q link.Request) (uint64, error) {
	var b link.ServiceSaid
	if err := json.Unmarshal(q.Body, &b); err != nil {
		return 0, api.Errorf(api.CodeUsage, "", "read %s: %v", q.Kind, err)
	}
	c := b.Report
	c.Node, c.Now = from, s.Clock.Wall()
	res, err := s.Apply(ctx, c)
	if err == nil {
		err = res.Err
	}
	if err != nil {
		return 0, err
	}
	text, data := fmt.Sprintf("service %s is %s on %s", c.Name, c.Phase, from), map[string]any{"service": c.Name, "node": from}
	if f := c.Failure; f != nil {
		f.Node = from
		text += ": " + strings.TrimPrefix(f.Text(), from+": ")
		data["resource"], data["reason"] = f.Resource, f.Why
	}
	s.Event("service."+string(c.Phase), text, data)
	return res.Index, nil
}

// tend takes all services one step further. What it decides counts when it is committed.
func (s *services) tend(ctx context.Context) {
	c := s.cluster()
	if len(c.Services.Services) == 0 {
		return
	}
	for _, o := range s.lapsed(c.Services) {
		for _, command := range releases(c.Services, o) {
			s.apply(ctx, "the lease of an owner is over", command)
		}
	}
	var starts sync.WaitGroup // those of a lost node are committed together
	defer starts.Wait()
	for _, x := range plan.Next(c).Steps {
		switch x.Do {
		case plan.Start:
			i := slices.IndexFunc(c.Nodes, func(n plan.Node) bool { return n.Name == x.Node })
			p := service.Place{Name: x.Service, Seq: x.Seq, Node: x.Node, Incarnation: c.Nodes[i].Incarnation, Now: c.Now}
			starts.Go(func() { s.place(ctx, x.String(), p) })
		case plan.Stop:
			s.apply(ctx, x.String(), service.Stop{Name: x.Service, Seq: x.Seq, Why: service.Short(x.Why), To: x.To, Disable: x.Disable})
		case plan.Fence:
			if rec, known := s.Record(x.Node); known && rec.Active() {
				if _, err := s.Lead.Evict(ctx, host.MemberOf(&rec), x.Why); err != nil && ctx.Err() == nil {
					s.Log.Warn("cannot evict", zap.String("victim", x.Node), zap.Error(err))
				}
			}
		}
	}
}

func (s *services) apply(ctx context.Context, what string, c fsm.Command) {
	res, err := s.Apply(ctx, c)
	if err == nil {
		err = res.Err
	}
	switch {
	case err == nil:
		s.Log.Info("services", zap.String("step", what))
	case ctx.Err() == nil && !errors.Is(err, fsm.ErrConflict): // it changed since the plan was made
		s.Log.Warn("services", zap.String("step", what), zap.Error(err))
	}
}

// releases returns the commands that free the services of an owner whose lease has expired. A Lapse
// does not recognize every foreign disk. If it would free a service that mounts one, the other
// services are released one by one instead.
func releases(st *service.State, o owner) (out []fsm.Command) {
	foreign := false
	for _, x := range st.List() {
		switch {
		case !x.Lapses() || x.Owner.Node != o.node || x.Owner.Incarnation != o.incarnation:
		case x.InUse().ForeignDisk() != "":
			foreign = true
		default:
			out = append(out, service.Release{Name: x.Name, Seq: x.Owner.Seq, By: "the leader", Reason: "the lease of the fenced node has expired"})
		}
	}
	if foreign {
		return out
	}
	return []fsm.Command{service.Lapse{Node: o.node, Incarnation: o.incarnation}}
}

// lapsed are the fenced owners whose lease is surely over, and the time to kill behind it. Nobody
// grants them a lease since their eviction was committed, and we have seen it.
func (s *services) lapsed(st *service.State) (out []owner) {
	if t := s.Raft.Term(); t != s.term {
		s.term = t
		clear(s.waits)
	}
	lease := s.LongestLease()
	limit := lease + lease/20 + often + service.KillTime
	seen := map[owner]bool{}
	for _, x := range st.List() {
		if !x.Lapses() || x.InUse().ForeignDisk() != "" {
			continue
		}
		o := owner{x.Owner.Node, x.Owner.Incarnation}
		if seen[o] {
			continue
		}
		seen[o] = true
		if _, ok := s.waits[o]; !ok {
			s.waits[o] = s.Clock.Now()
		}
		if s.Clock.Now().Sub(s.waits[o]) > limit {
			out = append(out, o)
		}
	}
	for o := range s.waits {
		if !seen[o] {
			delete(s.waits, o)
		}
	}
	return out
}
