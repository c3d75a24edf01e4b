// Package services implements cluster services in the control process. It handles their API,
// commits the nodes' reports about them, and makes the leader place them according to service/plan.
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
	"github.com/blockhouse-san/blockhouse/node/core/leader"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/feature"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/service/plan"
)

type services struct {
	feature.Deps
	// waits has the time at which this leader began to wait for the lease of each fenced owner to
	// expire. Only the leader task uses it, one round at a time.
	waits map[owner]env.Boot
	term  uint64 // the Raft term to which waits belongs

	outages    outages
	rechecks   rechecks
	readiness  readiness
	moveChecks moveChecks
	holds      sync.Map // a *serviceHold for each service of which this node has held the writes

	placing sync.RWMutex // read-locked to place a service, write-locked to lock all services

	evacuating atomic.Bool                       // this node is shutting down and takes no services
	defining   sync.Mutex                        // held from the validation of a configuration until it is committed
	strays     atomic.Pointer[map[string]string] // the last result of findStrays

	workerAbsent status.FailureTracker // since when an evacuation has found the services worker missing

	volumesBelow atomic.Pointer[map[string][]string] // the last result of findVolumesBelow
}

// owner identifies a node that owns services, and the incarnation in which it became their owner.
type owner struct {
	node        string
	incarnation uint64
}

// reportKey is the key of this feature's nodeReport in a lease renewal.
const reportKey = "services"

// nodeReport is the report on its services that a node sends with each lease renewal.
type nodeReport struct {
	Leaves bool `json:"leaves,omitempty"` // the node is shutting down and accepts no services
	// Pausable is set if a hypervisor may pause the node together with its clock.
	Pausable bool `json:"pausable,omitempty"`
	// Strays has, by service, the resources that run on the node outside the cluster.
	Strays map[string]string `json:"strays,omitempty"`
	// Unready has the services that the node expects it could not start.
	Unready map[string]unready `json:"unready,omitempty"`
	// Different has the services from whose running servers the node differs (clusterformat.StandbyComparison).
	Different map[string]unready `json:"different,omitempty"`
	// Volumes has plan.Cluster.VolumesBelow for the services that the node owns.
	Volumes map[string][]string `json:"volumes,omitempty"`
	ipc.ServiceWarnings
	ipc.ServiceAttempts
}

// planInterval is the interval at which the leader plans. It adds to the recovery time of a failed
// service.
const planInterval = 100 * time.Millisecond

// New returns the services feature of the control process, and its interface for other features.
func New(n feature.Deps) (feature.Feature, Definer) {
	s := &services{Deps: n, waits: map[owner]env.Boot{}}
	return feature.Feature{
		Routes: s.routes,
		WorkerRequests: map[string]feature.WorkerHandler{
			ipc.ServiceReport: s.commitReport, ipc.ServiceDatabase: s.commitDatabase},
		Name:       reportKey,
		Stopping:   s.evacuate,
		Awaited:    s.awaited,
		NodeReport: s.report,
		Loops:      []func(context.Context){s.findStrays, s.checkReadiness, s.findVolumesBelow},
		Summarize:  s.summarize,
		Problems: func(p status.View) []api.Problem {
			if p.Stale {
				return nil // there is no quorum, which is reported separately
			}
			c := s.cluster()
			return slices.Concat(problemsOf(c, s.locked()), s.outages.problems(s.Clock.Now(), c),
				warningProblems(c.Services, s.warnings(c)), powerFenceAdvice(c, s.Table.Leases()))
		},
		LeaderTasks: []leader.Task{
			{Name: "place services", Every: planInterval, Limit: 5 * n.Config.Times().TTL, Run: s.advance},
			{Name: "encrypt the secret parameters of services", Every: 2 * time.Second, Limit: 5 * n.Config.Times().TTL,
				Run: s.sealStored},
		},
	}, Definer{s}
}

// commitReport commits a node's report on the phase of a service.
func (s *services) commitReport(ctx context.Context, from string, q ipc.Request) (uint64, error) {
	var b ipc.ServiceReportBody
	if err := json.Unmarshal(q.Body, &b); err != nil {
		return 0, api.Errorf(api.CodeUsage, "", "decode worker request %s: %v", q.Kind, err)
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
	if x := s.state().Services[c.Name]; x != nil && x.Reverted != nil && x.Version == res.Index {
		s.Event("service.edit-reverted", "service "+c.Name+": "+revertedText(x), data)
	}
	return res.Index, nil
}

// advance advances all services by one step. Its decisions take effect only when they are
// committed.
func (s *services) advance(ctx context.Context) {
	c := s.cluster()
	s.rechecks.observe(s.Raft.Term(), s.Clock.Now(), c, s.failedAttempts)
	c.Rechecking = s.rechecks.current(s.Clock.Now())
	next := plan.Next(c)
	s.outages.observe(s.Raft.Term(), s.Clock.Now(), c.Services, next)
	if len(c.Services.Services) == 0 {
		return
	}
	for _, o := range s.expiredOwners(c.Services) {
		for _, command := range releases(c.Services, o) {
			s.apply(ctx, "release the services of a fenced node whose lease has expired", command)
		}
	}
	var starts sync.WaitGroup // commit the placements of a lost node's services together
	defer starts.Wait()
	for _, x := range next.Steps {
		switch x.Do {
		case plan.Start:
			i := slices.IndexFunc(c.Nodes, func(n plan.Node) bool { return n.Name == x.Node })
			p := service.Place{Name: x.Service, Seq: x.Seq, Node: x.Node, Incarnation: c.Nodes[i].Incarnation, Now: c.Now,
				NextSeq: c.Services.Last + 1}
			starts.Go(func() { s.place(ctx, x.String(), p) })
		case plan.Stop:
			if s.mayMove(c, x) {
				s.apply(ctx, x.String(),
					service.Stop{Name: x.Service, Seq: x.Seq, Why: service.Short(x.Why), To: x.To, Disable: x.Disable})
			}
		case plan.Fence:
			if rec, known := s.Record(x.Node); known && rec.Active() {
				if _, err := s.Lead.Evict(ctx, localnode.MemberOf(&rec), x.Why); err != nil && ctx.Err() == nil {
					s.Log.Warn("cannot evict a node that failed to stop a service", zap.String("victim", x.Node),
						zap.Error(err))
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
		s.Log.Info("service action committed", zap.String("step", what))
	case ctx.Err() == nil && !errors.Is(err, fsm.ErrConflict): // a conflict means that the plan was outdated
		s.Log.Warn("service action failed", zap.String("step", what), zap.Error(err))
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
			out = append(out, service.Release{Name: x.Name, Seq: x.Owner.Seq, By: "the leader",
				Reason: "the lease of the fenced node has expired"})
		}
	}
	if foreign {
		return out
	}
	return []fsm.Command{service.Lapse{Node: o.node, Incarnation: o.incarnation}}
}

// expiredOwners returns the fenced owners whose lease and the following kill time have certainly
// expired. The wait begins when this leader first sees the owner as fenced. That is safe because no
// lease is granted after the eviction is committed.
func (s *services) expiredOwners(st *service.State) (out []owner) {
	if t := s.Raft.Term(); t != s.term {
		s.term = t
		clear(s.waits)
	}
	lease := s.LongestLease()
	limit := lease + lease/20 + planInterval + service.KillTime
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
