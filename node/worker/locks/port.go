package locks

import (
	"cmp"
	"context"
	"net"
	"path/filepath"
	"sync"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/config"
	"github.com/blockhouse-san/blockhouse/dlm/local"
	"github.com/blockhouse-san/blockhouse/internal/multihome"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/node/worker/peernet"
)

// port is the TCP port to which the locks workers of other nodes connect. It is opened on first
// use.
type port struct {
	network *multihome.Network // also dials the other nodes
	open    func() *peernet.Port
	mu      sync.Mutex
	ports   *peernet.Port
}

func newPort(ctx context.Context, w *worker, cfg config.Config, log *zap.Logger) *port {
	network := peernet.NewNetwork(&cfg, w.members, func() uint32 { s, _ := w.latest(); return s.Format }, log)
	return &port{network: network, open: func() *peernet.Port {
		conf := peernet.ServerTLS(filepath.Join(cfg.DataDir, "pki"), w.clock.Wall, w.members, plockALPN, ownALPN)
		return peernet.Share(quickListener{peernet.Listen(ctx, network, cfg.LocksAddr(), "listen.locks", log)}, conf, log)
	}}
}

func (p *port) onAccept(alpn string) net.Listener {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.ports == nil {
		p.ports = p.open()
	}
	return p.ports.Listener(alpn)
}

func (p *port) close() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.ports != nil {
		_ = p.ports.Close()
	}
	p.network.Close()
}

// lockAddress returns the name of the member with the given ID, and the address of its locks
// worker.
func lockAddress(s *members.State, id int) (name, addr string, ok bool) {
	for _, r := range s.Members {
		if r.Index == id && r.Active() {
			return r.Name, cmp.Or(r.Addresses.Locks, config.LocksOf(r.Addresses.Raft)), true
		}
	}
	return "", "", false
}

// quickListener is a listener whose connections are optimized for short messages (local.Quick).
type quickListener struct{ net.Listener }

// Accept implements net.Listener.
func (l quickListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return multihome.Prepare(c, quick), nil
}

func quick(socket net.Conn) net.Conn { return local.Quick(socket) }
