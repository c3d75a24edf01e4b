package locks

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path/filepath"
	"slices"
	"syscall"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/dlm/control"
	"github.com/blockhouse-san/blockhouse/dlm/kctl"
	"github.com/blockhouse-san/blockhouse/dlm/plock"
	"github.com/blockhouse-san/blockhouse/internal/network/sockname"
	"github.com/blockhouse-san/blockhouse/internal/shareddisk/plockrelay"
	"github.com/blockhouse-san/blockhouse/membership/fsm/lockspace"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/node/worker/peernet"
)

// plockALPN is the ALPN name of the protocol that package plock uses between nodes.
const plockALPN = "blockhouse-plock/1"

// openPlockDevice connects to the keeper's relay, or opens the device itself if the keeper has no relay.
func (d *driver) openPlockDevice() (io.ReadWriteCloser, error) {
	c, err := sockname.DialRoot(plockrelay.SocketPath())
	if err == nil {
		relay := plockrelay.NewConn(c)
		d.keeperGone = relay.Ended()
		return relay, nil
	}
	if !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, syscall.ECONNREFUSED) {
		return nil, err
	}
	d.log.Warn("the DLM keeper does not relay POSIX locks, so a crash of the locks worker can lose a lock request; "+
		"a keeper of release 0.4.0 is replaced at the next boot", zap.Error(err))
	return kctl.Device("dlm_plock")
}

// openPlocks starts serving the POSIX locks of this node's mounts. It returns kctl.ErrNone after it has requested
// this node's eviction because the granted locks are unknown.
func (d *driver) openPlocks(ctx context.Context, s ipc.State) (*plock.Service, error) {
	dev, err := d.openPlockDevice()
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
	if errors.Is(err, plockrelay.ErrInDoubt) {
		if _, _, err := d.e.Step(control.View{}); err != nil {
			return nil, err
		}
		return nil, d.k.requestEviction(ctx, s, err.Error())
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
