// Package isns runs an iSNS server on the storage nodes. The server lets hosts discover the
// cluster's targets, and stores the registrations of clients in the cluster's settings.
//
//	server.go      request handling and forwarding to the leader
//	port.go        the addresses on which nodes listen
//	refusals.go    the logging of refused requests
//	records.go     loading the database from the cluster state, and storing changes
//	clients.go     the leader's expiry, status inquiries and change notifications
//	external.go    the leader's registration with an external server
//	conflicts.go   clients that registered the cluster's own names or portals
//	routes.go      the API for operators
//
// Any node answers queries from its local cluster state. The leader executes all changes, one at a
// time.
package isns

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/network/connlimit"
	"github.com/blockhouse-san/blockhouse/isns"
	"github.com/blockhouse-san/blockhouse/isns/wire"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/leader"
	"github.com/blockhouse-san/blockhouse/node/feature"
)

type server struct {
	feature.Deps

	mu struct {
		sync.Mutex
		db    *isns.DB
		at    [3]uint64           // the result of changed when db was built
		port  nodeReport          // state of the local port, for lease renewals
		heard map[string]env.Boot // when each entity last contacted this node
		pace  map[netip.Addr]*tokenBucket
		past  []snapshot // databases of the last 30 seconds, oldest first
	}
	changing sync.Mutex // serializes changes on the leader
	refusals refusalLog

	clients  clients       // state of the leader task maintainClients
	external externalState // state of the leader task announce
}

// reportKey is the key under which nodes report their iSNS state.
const reportKey = "isns"

// nodeReport is the iSNS state that a node reports with each lease renewal.
type nodeReport struct {
	Open      bool     `json:"open,omitempty"`
	Error     string   `json:"error,omitempty"`
	Elsewhere string   `json:"elsewhere,omitempty"` // why registration with the external server fails
	Heard     []string `json:"heard,omitempty"`     // recently active entities, as returned by shortKey
}

// contactReportTime is how long a node keeps reporting an entity's last contact to the leader.
const contactReportTime = 3 * time.Second

// shortKey returns an abbreviated key for an entity, to keep the frequent lease renewals small.
func shortKey(id string) string { return entityKey(id)[len(keyEntity):][:12] }

// New returns the iSNS feature of the control process.
func New(n feature.Deps) feature.Feature {
	s := &server{Deps: n}
	s.mu.heard, s.mu.pace = map[string]env.Boot{}, map[netip.Addr]*tokenBucket{}
	return feature.Feature{
		Routes: s.routes,
		Loops:  []func(context.Context){s.serve, s.recordSnapshots},
		LeaderTasks: []leader.Task{{Name: "maintain iSNS clients", Every: time.Second,
			Run: s.inBackground(20*time.Second, s.maintainClients)},
			{Name: "register with the external iSNS server", Every: time.Second,
				Run: s.inBackground(5*time.Second, s.announce)}},
		Name:       reportKey,
		NodeReport: s.report,
		Problems:   s.problems,
	}
}

// inBackground wraps a leader task that waits for external machines so that it runs in the
// background, one run at a time. Such a task may take long without indicating a problem on this
// node.
func (s *server) inBackground(limit time.Duration, run func(context.Context)) func(context.Context) {
	var busy atomic.Bool
	return func(context.Context) {
		if !busy.CompareAndSwap(false, true) {
			return
		}
		s.Go(func() {
			defer busy.Store(false)
			ctx, cancel := context.WithTimeout(s.Context, limit)
			defer cancel()
			run(ctx)
		})
	}
}

func (s *server) report() any {
	s.mu.Lock()
	defer s.mu.Unlock()
	w := s.mu.port
	if _, us := s.Leader(); us {
		if err := s.external.failed(); err != nil {
			w.Elsewhere = err.Error()
		}
	}
	now := s.Clock.Now()
	for id, at := range s.mu.heard {
		if now.Sub(at) < contactReportTime {
			w.Heard = append(w.Heard, shortKey(id))
		} else {
			delete(s.mu.heard, id)
		}
	}
	if !w.Open && w.Error == "" && w.Elsewhere == "" && len(w.Heard) == 0 {
		return nil
	}
	slices.Sort(w.Heard)
	return w
}

// answer handles a request that this node received.
func (s *server) answer(ctx context.Context, m *wire.Message, from, to netip.Addr) *wire.Message {
	db := s.database()
	if id := db.Registrant(m, from); id != "" {
		s.mu.Lock()
		s.mu.heard[id] = s.Clock.Now()
		s.mu.Unlock()
	}
	if !isns.Changes(m.Function) {
		a, _ := db.Do(isns.Call{Message: m, From: from, Now: s.Clock.Wall()})
		return a
	}

	busy := &wire.Message{Function: m.Function, Response: true, Server: true, Transaction: m.Transaction, Status: wire.Busy}
	if err := s.wait(ctx, from); err != nil {
		s.logRefusal(from, m, busy.Status.Error()+": "+err.Error())
		return busy
	}
	ctx, cancel := context.WithTimeout(ctx, max(5*time.Second, 2*s.Config.Times().TTL))
	defer cancel()
	a, cause, err := s.onLeader(ctx, m, from, to)
	if err != nil {
		s.logRefusal(from, m, busy.Status.Error()+": "+err.Error())
		return busy
	}
	if a.Status != wire.OK {
		s.logRefusal(from, m, cause)
	}
	return a
}

// pathCall is the route on which other nodes forward requests to the leader.
const pathCall = "/v1/cluster/isns"

type call struct {
	Message []byte     `json:"message"` // in wire format
	From    netip.Addr `json:"from"`
	To      netip.Addr `json:"to,omitzero"`
}

type callResult struct {
	Message []byte `json:"message"`
	Cause   string `json:"cause,omitempty"` // Cause explains a refusal.
}

// onLeader passes a request to the leader. It returns the response and the cause of a refusal.
func (s *server) onLeader(ctx context.Context, m *wire.Message, from, to netip.Addr) (*wire.Message, string, error) {
	p, us := s.Leader()
	if us {
		return s.change(ctx, isns.Call{Message: m, From: from, To: to, Now: s.Clock.Wall()})
	}
	if p.API == "" {
		return nil, "", errors.New("no leader is known")
	}
	r, err := api.Call(ctx, s.Client(p), routeCall, call{Message: m.Append(nil), From: from, To: to})
	if err != nil {
		return nil, "", err
	}
	a, err := wire.Read(bytes.NewReader(r.Message), len(r.Message))
	return a, r.Cause, err
}

var routeCall = httpapi.NodeRoute[call, callResult]("POST", pathCall, api.ForMembers)

func (s *server) handleCall(ctx context.Context, _ api.Principal, q call) (callResult, error) {
	m, err := wire.Read(bytes.NewReader(q.Message), len(q.Message))
	if err != nil {
		return callResult{}, api.Errorf(api.CodeUsage, "", "%v", err)
	}
	if _, us := s.Leader(); !us {
		return callResult{}, api.Errorf(api.CodeNoQuorum, "", "node %s is not the leader", s.Self().Node)
	}
	a, cause, err := s.change(ctx, isns.Call{Message: m, From: q.From, To: q.To, Now: s.Clock.Wall()})
	if err != nil {
		return callResult{}, err
	}
	return callResult{Message: a.Append(nil), Cause: cause}, nil
}

// change processes a call and commits its changes. It returns the response and the cause of a
// refusal.
func (s *server) change(ctx context.Context, c isns.Call) (*wire.Message, string, error) {
	s.changing.Lock()
	defer s.changing.Unlock()
	if err := s.Current(ctx); err != nil {
		return nil, "", err
	}
	db := s.database()
	a, next, cause := db.Explain(c)
	if a.Status == wire.OK {
		if err := s.commit(ctx, db, next); err != nil {
			return nil, "", err
		}
	}
	return a, cause, nil
}

// tokenBucket is the token bucket that limits a host's rate of changes, because each change is
// written to the Raft log.
type tokenBucket struct {
	left float64
	at   env.Boot
}

const (
	changeRate      = 5
	changeBurst     = 100
	maxDelaySeconds = 10 // seconds
)

// wait delays a change until the rate limit of its source allows it.
func (s *server) wait(ctx context.Context, from netip.Addr) error {
	from = connlimit.Source(from)
	s.mu.Lock()
	now := s.Clock.Now()
	p := s.mu.pace[from]
	if p == nil {
		for a, x := range s.mu.pace {
			if now.Sub(x.at) > time.Minute {
				delete(s.mu.pace, a)
			}
		}
		p = &tokenBucket{left: changeBurst, at: now}
		s.mu.pace[from] = p
	}
	p.left = min(changeBurst, p.left+now.Sub(p.at).Seconds()*changeRate)
	p.at = now
	if p.left < -changeRate*maxDelaySeconds {
		s.mu.Unlock()
		return errors.New("the host has exceeded the rate limit for changes")
	}
	p.left--
	late := time.Duration(-p.left / changeRate * float64(time.Second))
	s.mu.Unlock()
	if late <= 0 {
		return nil
	}
	return s.Clock.Sleep(ctx, late)
}

// Config is the cluster's iSNS configuration.
type Config struct {
	On      bool              `json:"on,omitempty"`
	Control []api.ISNSControl `json:"control,omitempty"`
}

func (s *server) settings() (c Config) {
	s.Cluster().Read(func(v machines.View) { c = configOf(v) })
	return c
}

func configOf(v machines.View) (c Config) {
	x, _ := v.Settings.Get(ConfigSetting)
	if x.Value != "" && json.Unmarshal([]byte(x.Value), &c) != nil {
		return Config{}
	}
	return c
}

// changed returns the indexes of the last changes to the sub-machines that the database is built
// from.
func (s *server) changed() [3]uint64 {
	c := s.Cluster()
	return [3]uint64{c.Modified(fsm.Config), c.Modified(fsm.Storage), c.Modified(fsm.Members)}
}
