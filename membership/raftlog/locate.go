package raftlog

import (
	"errors"
	"strings"

	"github.com/hashicorp/raft"
)

// Locator returns the current address of a node. An empty result means that the address in the Raft
// configuration applies.
type Locator interface{ Locate(node string) string }

// LocatorFunc adapts a function to the Locator interface.
type LocatorFunc func(node string) string

// Locate implements Locator.
func (f LocatorFunc) Locate(node string) string { return f(node) }

// locator implements raft.ServerAddressProvider. It supplies the current address of a node, which
// may differ from the address in the Raft configuration. Only a leader can correct the
// configuration, and the nodes must reach each other before they can elect a leader.
//
// The returned address includes the node's name, because the transport pools its streams by
// address. If two nodes swap addresses, neither must receive messages meant for the other.
type locator struct{ n *Node }

const nameSeparator = "@"

var errNoAddress = errors.New("the node's address is unknown")

// ServerAddr implements raft.ServerAddressProvider.
func (l locator) ServerAddr(id raft.ServerID) (raft.ServerAddress, error) {
	if string(id) == l.n.cfg.Name {
		return raft.ServerAddress(l.n.cfg.Address), nil // our own advertised address
	}
	at := ""
	if l.n.cfg.Locate != nil {
		at = l.n.cfg.Locate.Locate(string(id))
	}
	if r := l.n.ready.Load(); at == "" && r != nil {
		for _, s := range r.GetConfiguration().Configuration().Servers {
			if s.ID == id {
				at = string(s.Address)
			}
		}
	}
	if at == "" {
		return "", errNoAddress
	}
	return raft.ServerAddress(string(id) + nameSeparator + at), nil
}

// splitAddress splits a transport address into the network address and the name of the node that is
// expected there.
func (n *Node) splitAddress(a raft.ServerAddress) (addr, node string) {
	if id, at, ok := strings.Cut(string(a), nameSeparator); ok {
		return at, id
	}
	return string(a), n.nodeAt(a)
}
