package locks

import (
	"fmt"
	"path/filepath"
	"slices"

	"github.com/blockhouse-san/blockhouse/dlm/control"
	"github.com/blockhouse-san/blockhouse/dlm/kctl"
	"github.com/blockhouse-san/blockhouse/dlm/plock"
	"github.com/blockhouse-san/blockhouse/membership/fsm/lockspace"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/node/worker/peernet"
)

// plockALPN is the ALPN name of the protocol that package plock uses between nodes.
const plockALPN = "blockhouse-plock/1"

// openPlocks starts serving the POSIX locks of this node's mounts.
func (d *driver) openPlocks(s ipc.State) (*plock.Service, error) {
	dev, err := kctl.Device("dlm_plock")
	if err != nil {
		return nil, fmt.Errorf("open the POSIX lock device: %w", err)
	}
	conf := peernet.NewTLS(filepath.Join(d.cfg.DataDir, "pki"), plockALPN, d.w.clock.Wall, d.w.members)
	svc, err := plock.NewService(plock.Options{
		Me: int32(s.Index), Device: dev, Journal: d.k.journal(),
		Listen: d.w.port.onAccept(plockALPN), Server: conf.Server, Client: conf.Client, Peer: peernet.Name,
		Node:    func(id int32) (string, string, bool) { return lockAddress(d.w.members(), int(id)) },
		ID:      func(node string) (int32, bool) { return caller(d.w.members(), node) },
		Network: d.w.port.network, Log: d.log.Named("plock"),
	})
	if err != nil {
		_ = dev.Close()
	}
	return svc, err
}

// caller returns the DLM nodeid of a node, and whether the node may connect for locks. Only active
// members with the host role may connect. Package plock checks the membership of each lockspace.
func caller(s *members.State, node string) (id int32, ok bool) {
	r := s.Members[node]
	return int32(idOf(r)), r != nil && r.Active() && r.Roles.Host
}

// syncPlocks starts and stops the POSIX lock service in step with the lockspaces. It must run
// before a stop is reported to the Raft log, because that report allows the other nodes to
// continue.
func (d *driver) syncPlocks(spaces map[string]*lockspace.Space, now map[string]control.Local) {
	for name, l := range now {
		sp := spaces[name]
		if sp != nil {
			d.ids[name] = sp.ID
		}
		id, known := d.ids[name]
		switch {
		case !known:
		case l.Halted:
			if d.epochs[name] != 0 {
				d.plocks.Halt(id)
				d.epochs[name] = 0
			}
		case sp != nil && sp.Seq == l.Seq && d.epochs[name] != l.Seq:
			var nodes []int32
			for _, n := range sp.Nodes {
				nodes = append(nodes, int32(n.ID))
			}
			slices.Sort(nodes)
			d.plocks.Start(plock.Epoch{Space: id, Seq: l.Seq, Nodes: nodes})
			d.epochs[name] = l.Seq
		}
	}
	for name, id := range d.ids {
		if _, here := now[name]; !here {
			d.plocks.Forget(id)
			delete(d.ids, name)
			delete(d.epochs, name)
		}
	}
}
