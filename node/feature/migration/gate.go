package migration

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/internal/version"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
	"github.com/blockhouse-san/blockhouse/node/core/identity"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/core/voters"
	"github.com/blockhouse-san/blockhouse/node/feature/quorum"
)

// surveyInterval is the pause between two surveys of a waiting node.
const surveyInterval = 250 * time.Millisecond

// Gate keeps a node from opening a Raft log of an older cluster format until the migration is allowed. It
// changes no file before that.
type Gate struct {
	GateConfig
	members []members.Record
	peers   []localnode.Peer

	mu        sync.Mutex
	report    Report
	responses map[string]response
	verdict   verdict
	copyErr   error // why the last attempt to copy the state failed
}

// GateConfig holds the dependencies of a Gate.
type GateConfig struct {
	DataDir  string
	Identity identity.Identity
	Probe    *quorum.Prober
	Clock    env.Clock
	Log      *zap.Logger
	// History is what the node reports to a probe about its Raft log.
	History voters.LogReport
	// LastControl is the incarnation of the previous control process, and Control is that of this one.
	LastControl, Control uint64
}

// Needed reports whether a cluster state has to be migrated.
func Needed(state *machines.Cluster) bool {
	return state.Index() > 0 && ReportOf(state).Format < clusterformat.Oldest
}

// NewGate returns the Gate of a node whose Raft log ends with state.
func NewGate(c GateConfig, state *machines.Cluster) (g *Gate, err error) {
	g = &Gate{GateConfig: c, report: ReportOf(state)}
	g.report.Life = c.History.Life
	if g.report.Stopped, err = loadStopped(c.DataDir, c.LastControl); err != nil {
		return nil, err
	}
	state.Read(func(v machines.View) { g.members = v.Members.State().List() })
	for _, r := range g.members {
		if r.Name == c.Identity.Node || r.Status == members.Left {
			continue
		}
		p := localnode.PeerOf(r.Name, r.Addresses)
		if hint, ok := c.Identity.Moved[r.Name]; ok && hint.Was == p.Raft {
			p.API = hint.API
		}
		g.peers = append(g.peers, p)
	}
	g.verdict = judge(g.peers, g.report.Stopped, nil)
	return g, nil
}

// Wait returns the Report with which the node continues, once it may open its Raft log and has copied its
// state. It calls waiting after each survey that does not let the node pass.
func (g *Gate) Wait(ctx context.Context, waiting func()) (Report, error) {
	for logged := ""; ; {
		v := g.survey(ctx)
		if ctx.Err() != nil {
			return Report{}, ctx.Err()
		}
		if v.passes() && g.copyState() {
			r := g.Report()
			r.Required = v.required
			return r, nil
		}
		if p := g.Problem(); p.Cause != logged {
			logged = p.Cause
			g.Log.Warn(p.What, zap.String("why", p.Cause), zap.String("next", p.Action))
		}
		waiting()
		if err := g.Clock.Sleep(ctx, surveyInterval); err != nil {
			return Report{}, err
		}
	}
}

func (g *Gate) survey(ctx context.Context) verdict {
	responses := survey(ctx, g.Probe, g.peers)
	g.mu.Lock()
	defer g.mu.Unlock()
	g.responses, g.verdict = responses, judge(g.peers, g.report.Stopped, responses)
	return g.verdict
}

func (g *Gate) copyState() bool {
	err := keepCopy(g.DataDir)
	g.mu.Lock()
	defer g.mu.Unlock()
	if err == nil && len(g.report.Stopped) > 0 { // the names must outlast this process too
		err = SaveStopped(g.DataDir, g.report.Stopped, g.Control)
	}
	g.copyErr = err
	return err == nil
}

// Report returns what the waiting node reports to the other nodes.
func (g *Gate) Report() Report {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.report
}

// LaterHistory returns the cluster incarnation that has superseded this node's Raft log, or nil if the last
// survey has found none. The peer that reported it may be opening its own log now, and respond to no probe.
func (g *Gate) LaterHistory() *voters.LaterIncarnation {
	g.mu.Lock()
	defer g.mu.Unlock()
	return laterHistory(g.History.Life, g.responses)
}

// NameStopped records that the given members are stopped, which lets the node pass. They must be exactly
// the members that do not respond now, and no member may run an older version.
func (g *Gate) NameStopped(ctx context.Context, nodes []string) error {
	v := g.survey(ctx)
	switch {
	case ctx.Err() != nil:
		return ctx.Err()
	case v.passes():
		return nil
	case len(v.running) > 0:
		return g.Refusal()
	case !slices.Equal(slices.Compact(slices.Sorted(slices.Values(nodes))), slices.Sorted(slices.Values(v.absent))):
		return api.Errorf(api.CodeRefused, stoppedCommand(v.absent),
			"name exactly the members that do not respond, which are: %s", strings.Join(v.absent, ", "))
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	stopped := slices.Concat(g.report.Stopped, v.absent)
	if err := SaveStopped(g.DataDir, stopped, g.Control); err != nil {
		return err
	}
	g.report.Stopped = stopped
	g.Log.Warn("an operator has named members as stopped; the migration continues without them", zap.Strings("members", v.absent))
	return nil
}

func stoppedCommand(nodes []string) string {
	return advice.Run("upgrade run --stopped %s", strings.Join(nodes, ","))
}

// Problem explains what the node waits for.
func (g *Gate) Problem() api.Problem {
	g.mu.Lock()
	defer g.mu.Unlock()
	p := api.Problem{Severity: api.HealthNoQuorum, Code: api.ProblemClusterMigrationWaiting, Kind: "cluster",
		What: fmt.Sprintf("%s waits to migrate from cluster format %d to %d", g.Identity.Node, g.report.Format, clusterformat.Oldest)}
	switch v := g.verdict; {
	case len(v.running) > 0:
		p.Cause = "an older release is still running on " + strings.Join(v.running, ", ")
		p.Action = fmt.Sprintf("stop clusterd on every node, and install this version on each; or, to keep the cluster "+
			"running, install release 0.4.0 on this node and all others, and activate format %d first", clusterformat.Oldest)
		p.Command = "clusteradm upgrade status"
	case len(v.absent) > 0:
		p.Cause = "these members do not respond: " + strings.Join(v.absent, ", ")
		p.Action = "start this version on them, at their old addresses; or make sure that they are stopped, and name them"
		p.Command = stoppedCommand(v.absent)
	case g.copyErr != nil:
		p.Cause, p.Action = g.copyErr.Error(), "make room in "+g.DataDir+", or repair its disk"
	default:
		p.Cause, p.Action, p.Command = "it is copying its state", "wait a moment", "clusteradm status"
	}
	p.CommandAction = api.ActionOf(p.Command)
	return p
}

// Refusal returns the error for a request that a waiting node cannot serve.
func (g *Gate) Refusal() error {
	p := g.Problem()
	next := p.Action
	if p.Command != "" {
		next += ": " + p.Command
	}
	return api.Errorf(api.CodeNoQuorum, next, "%s: %s", p.What, p.Cause)
}

// Status returns the status of the waiting node.
func (g *Gate) Status() api.Status {
	return api.Status{APIVersion: api.Version, Health: api.HealthNoQuorum, Stale: true, Problems: []api.Problem{g.Problem()},
		Cluster: g.Identity.Cluster, UUID: g.Identity.UUID, Node: g.Identity.Node, Version: version.String(), Format: g.format(),
		Nodes: []api.Node{}, Volumes: []api.Volume{}, Fences: []api.Fence{}, LUNs: []api.LUN{}, Targets: []api.Target{}}
}

func (g *Gate) format() api.Format {
	active := g.Report().Format
	return api.Format{InForce: active, Possible: active, Known: machines.Format}
}

// Upgrade returns the versions of the members, as far as the waiting node knows them.
func (g *Gate) Upgrade() api.Upgrade {
	u := api.Upgrade{APIVersion: api.Version, Stale: true, Format: g.format(), Nodes: []api.UpgradeNode{}}
	g.mu.Lock()
	defer g.mu.Unlock()
	u.Missing = append(append([]string{}, g.verdict.running...), g.verdict.absent...)
	for _, m := range g.members {
		n := api.UpgradeNode{Name: m.Name, Format: m.Format}
		if r, responds := g.responses[m.Name]; responds {
			n.Version, n.Format = r.Version, max(r.Known, settings.BaseFormat)
		} else if m.Name == g.Identity.Node {
			n.Version, n.Format = version.String(), machines.Format
		}
		u.Nodes = append(u.Nodes, n)
	}
	return u
}
