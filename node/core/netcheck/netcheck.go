// Package netcheck checks whether this node can reach the others. It probes their ports before they
// are needed, and runs gossip. It also reports the failed links of a cluster with two networks.
package netcheck

import (
	"net/netip"
	"sync/atomic"

	"github.com/blockhouse-san/blockhouse/internal/multihome"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/pki"
	"github.com/blockhouse-san/blockhouse/membership/raftlog"
	"github.com/blockhouse-san/blockhouse/node/core/identity"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// Checker probes the ports of the other members.
type Checker struct {
	localnode.Base
	ID    *identity.Keeper
	Mux   *raftlog.Mux
	Files *pki.Files
	// Network probes the links to the nodes that have two addresses.
	Network *multihome.Network
	// NewKeys signals that the gossip keys have changed (identity.Identity.Ring).
	NewKeys    <-chan struct{}
	Advertised func() members.Addresses // this node's advertised addresses
	// Console, if not nil, receives the messages that other kernels send to the gossip port.
	Console func(from netip.Addr, packet []byte)

	links    atomic.Pointer[[]lease.FailedLink] // see FailedLinks
	badLinks atomic.Pointer[[]status.BadLink]   // see BadLinks
	ports    status.FailureTracker              // unreachable ports of other nodes
	gossip   status.FailureTracker              // gossip ports of the nodes that memberlist does not see
}
