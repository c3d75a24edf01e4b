package control

import (
	"context"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/identity"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
)

// hosted adapts a member to the interfaces that its features use: localnode.Host, join.Member and
// quorum.Member.
type hosted struct{ m *member }

// newBase returns the localnode.Base from which the features of m are built.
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
func (h hosted) Event(kind, text string, data map[string]any) { h.m.event(kind, text, data) }

func (h hosted) BootID() string                { return h.m.d.bootID }
func (h hosted) ControlIncarnation() uint64    { return h.m.d.incarnation }
func (h hosted) Advertised() members.Addresses { return h.m.advertised() }
func (h hosted) Guard() *httpapi.Guard         { return h.m.guard }
func (h hosted) StoppedCleanly() bool          { return h.m.stoppedInOrder() }
func (h hosted) EndMembership(why string)      { h.m.goneBecause(why) }
func (h hosted) Reopen()                       { h.m.turn() }

func (h hosted) Signers() []identity.Signer { return h.m.identity().Signers }
func (h hosted) LeaseRequestedAt() env.Boot { return h.m.asked() }
func (h hosted) HasHeldLease() bool         { return h.m.leased() }
func (h hosted) MayBeClone() bool           { return h.m.joins.MayBeCopy() }
func (h hosted) Suspended() bool            { return h.m.isApart() }
func (h hosted) Suspend() bool              { return h.m.shutGates() }

func (h hosted) ReopenForced(ctx context.Context, life uint64, p api.ForcePlan) (any, error) {
	return h.m.d.forced(ctx, life, p)
}
