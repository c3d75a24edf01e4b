package control

import (
	"context"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
)

// hosted adapts a member to the localnode.Host interface that its parts use.
type hosted struct{ m *member }

// newBase returns the localnode.Base from which the parts of m are built.
func newBase(m *member) localnode.Base {
	return localnode.Base{Host: hosted{m}, Config: m.d.cfg, Clock: m.d.clock, Log: m.log}
}

func (h hosted) Self() localnode.Self {
	id := h.m.identity()
	return localnode.Self{Node: id.Node, Incarnation: id.Incarnation, Cluster: id.UUID}
}

func (h hosted) Cluster() *machines.Cluster { return h.m.cluster }

func (h hosted) Apply(ctx context.Context, c fsm.Command) (fsm.Result, error) {
	return h.m.apply(ctx, c)
}

func (h hosted) Current(ctx context.Context) error {
	if _, us := h.m.leaderPeer(); us {
		return h.m.current(ctx)
	}
	return h.m.catchUpOnce(ctx)
}

func (h hosted) Leader() (localnode.Peer, bool)               { return h.m.leaderPeer() }
func (h hosted) Peers() []localnode.Peer                      { return h.m.where.Peers() }
func (h hosted) Client(p localnode.Peer) *api.Client          { return h.m.client(p) }
func (h hosted) CaughtUp() bool                               { return h.m.isCaughtUp() }
func (h hosted) LeaseLeft() time.Duration                     { return h.m.leaseLeft() }
func (h hosted) Go(f func())                                  { h.m.wg.Go(f) }
func (h hosted) Event(kind, text string, data map[string]any) { h.m.d.event(kind, text, data) }
