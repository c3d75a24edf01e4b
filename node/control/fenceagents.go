package control

import (
	"github.com/blockhouse-san/blockhouse/fence/agent"
	"github.com/blockhouse-san/blockhouse/fence/reservation"
	"github.com/blockhouse-san/blockhouse/node/core/identity"
	"github.com/blockhouse-san/blockhouse/node/core/selffence"
)

// newAgents returns the runner for this node's fence agents.
func newAgents(d *Daemon, id identity.Identity) (*agent.Runner, error) {
	builtin, err := builtinAgents(d, id)
	if err != nil {
		return nil, err
	}
	return agent.New(agent.Config{Node: id.Node, Dirs: d.cfg.Fence.AgentDirs, Clock: d.clock, Builtin: builtin}), nil
}

// builtinAgents returns the fence agents that are built into clusterd, keyed by the names in
// fencing.Builtin.
func builtinAgents(d *Daemon, id identity.Identity) (map[string]agent.Builtin, error) {
	scsi, err := reservation.New(reservation.Config{Cluster: id.Cluster, Node: id.Node, Initiator: d.newNode(id).InitiatorName})
	if err != nil {
		return nil, err
	}
	return map[string]agent.Builtin{reservation.Name: scsi,
		selffence.SBDName: selffence.NewSBDAgent(d.cfg, id.Node, d.clock)}, nil
}
