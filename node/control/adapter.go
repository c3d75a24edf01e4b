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

// memberAdapter adapts a member to the interfaces that its features use: localnode.Host,
// join.Member and quorum.Member.
type memberAdapter struct{ m *member }

// newBase returns the localnode.Base from which the features of m are built.
func newBase(m *member) localnode.Base {
	return localnode.Base{Host: memberAdapter{m}, Config: m.d.cfg, Clock: m.d.clock, Log: m.log,
		Binary: m.d.binary, Boot: m.d.bootID}
}

func (h memberAdapter) Self() localnode.Self {
	id := h.m.identity()
	return localnode.Self{Node: id.Node, Incarnation: id.Incarnation, Cluster: id.UUID}
}

func (h memberAdapter) Cluster() *machines.Cluster { return h.m.cluster }

func (h memberAdapter) Apply(ctx context.Context, c fsm.Command) (fsm.Result, error) {
	return h.m.apply(ctx, c)
}

func (h memberAdapter) Current(ctx context.Context) error {
	if _, us := h.m.leaderPeer(); us {
		return h.m.awaitCurrentState(ctx)
	}
	return h.m.catchUpOnce(ctx)
}

func (h memberAdapter) Leader() (localnode.Peer, bool)               { return h.m.leaderPeer() }
func (h memberAdapter) Peers() []localnode.Peer                      { return h.m.addresses.Peers() }
func (h memberAdapter) Client(p localnode.Peer) *api.Client          { return h.m.client(p) }
func (h memberAdapter) CaughtUp() bool                               { return h.m.isCaughtUp() }
func (h memberAdapter) LeaseLeft() time.Duration                     { return h.m.leaseLeft() }
func (h memberAdapter) Go(f func())                                  { h.m.wg.Go(f) }
func (h memberAdapter) Event(kind, text string, data map[string]any) { h.m.event(kind, text, data) }

func (h memberAdapter) ControlIncarnation() uint64    { return h.m.d.incarnation }
func (h memberAdapter) Advertised() members.Addresses { return h.m.advertised() }
func (h memberAdapter) Guard() *httpapi.Guard         { return h.m.guard }
func (h memberAdapter) StoppedCleanly() bool          { return h.m.stoppedCleanly() }
func (h memberAdapter) EndMembership(why string)      { h.m.endMembership(why) }
func (h memberAdapter) Reopen()                       { h.m.requestReopen() }

func (h memberAdapter) Signers() []identity.Signer { return h.m.identity().Signers }
func (h memberAdapter) LeaseRequestedAt() env.Boot { return h.m.leaseRequestedAt() }
func (h memberAdapter) HasHeldLease() bool         { return h.m.hasHeldLease() }
func (h memberAdapter) MayBeClone() bool           { return h.m.joins.MayBeClone() || h.m.checkAddress() != nil }
func (h memberAdapter) Suspended() bool            { return h.m.isSuspended() }
func (h memberAdapter) Suspend() bool              { return h.m.suspendIO() }

func (h memberAdapter) ReopenForced(ctx context.Context, life uint64, p api.ForcePlan) (api.Done, error) {
	return h.m.d.reopenForced(ctx, life, p)
}
