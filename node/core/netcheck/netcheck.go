// Package netcheck keeps this node's table of links, and runs gossip. A row of the table describes the link to one
// port of another node. The table also has the results of package multihome for a cluster with two networks.
//
//	ports.go, lockports.go  which ports a node probes, and why
//	prober.go, burst.go     the probes
//	table.go, quality.go    their results
//	links.go                the state of whole networks
package netcheck

import (
	"net/netip"

	"github.com/blockhouse-san/blockhouse/internal/multihome"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/pki"
	"github.com/blockhouse-san/blockhouse/membership/raftlog"
	"github.com/blockhouse-san/blockhouse/node/core/identity"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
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
	Voters     func() []string          // the voters in the Raft configuration
	// Console, if not nil, receives the messages that other kernels send to the gossip port.
	Console func(from netip.Addr, packet []byte)

	table table
}
