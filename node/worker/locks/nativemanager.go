package locks

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/config"
	"github.com/blockhouse-san/blockhouse/dlm"
	"github.com/blockhouse-san/blockhouse/dlm/control"
	"github.com/blockhouse-san/blockhouse/dlm/manager"
	"github.com/blockhouse-san/blockhouse/internal/multihome"
	"github.com/blockhouse-san/blockhouse/internal/network/sockname"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/node/worker/peernet"
)

// ownALPN is the ALPN name of the protocol between the lock managers of package dlm/manager.
const ownALPN = "blockhouse-dlm/1"

// unheard is the TCP_USER_TIMEOUT, after which a connection is closed if the peer's kernel does not
// acknowledge data.
const unheard = 5 * time.Second

// nativeManager runs Blockhouse's own lock manager, which does not use the kernel's DLM.
type nativeManager struct {
	w     *worker
	srv   *ipc.Server
	names *initiators
	cfg   config.Config
	log   *zap.Logger

	m         *manager.Manager
	proposals proposals
	wg        sync.WaitGroup
	hears     net.Listener // listener for other nodes; nil until it is first needed
	listen    func()       // opens hears

	at   ipc.Stamp // stamp of view
	view control.View
	over <-chan time.Time // deadline of a shutdown in progress; otherwise nil
}

// leaveTime is how long leaving the lockspaces may take during a planned shutdown.
const leaveTime = 5 * time.Second

// run serves clients until ctx is done.
func (o *nativeManager) run(ctx context.Context) error {
	news := o.w.changes()
	first, err := o.w.awaitMembership(ctx, news)
	if err != nil {
		return err
	}
	programs, err := listen(filepath.Join(o.cfg.RunDir, dlm.SocketName))
	if err != nil {
		return err
	}
	dir := filepath.Join(o.cfg.RunDir, "dlm")
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return errors.Join(err, programs.Close())
	}
	conf := peernet.NewTLS(filepath.Join(o.cfg.DataDir, "pki"), ownALPN, o.w.clock.Wall, o.w.members)
	o.m = manager.New(manager.Options{
		Node: first.Node, ID: uint32(first.Index), Incarnation: first.Incarnation, Dir: dir, Clock: o.w.clock,
		News: o.w.wake, Lease: o.cfg.Times().TTL, Log: o.log,
		Dial: func(ctx context.Context, id uint32) (net.Conn, error) { return o.dial(ctx, conf, int(id)) },
	})
	o.listen = sync.OnceFunc(func() {
		o.hears = o.w.port.onAccept(ownALPN)
		o.wg.Go(func() { o.accept(o.hears) })
	})
	o.proposals = newProposals(o.srv, func(format string, a ...any) { o.log.Info(fmt.Sprintf(format, a...)) })
	o.proposals.joins = o.names.repeat
	leaves := make(chan struct{})
	o.w.subscribe(o.m.SetLease, sync.OnceFunc(func() { close(leaves) }))
	defer o.wg.Wait()
	defer o.stop(programs)
	o.wg.Go(func() { _ = o.m.Serve(programs) })

	for {
		wait, err := o.step(ctx, &first)
		if err != nil {
			return err
		}
		if o.over != nil && o.m.Left() {
			o.w.stop()
			o.over = nil
		}
		select {
		case <-leaves:
			leaves, o.over = nil, time.After(leaveTime)
			o.m.Leave()
		case <-o.over:
			o.log.Warn("timed out leaving the lockspaces; other nodes will wait until this node is fenced")
			o.w.stop()
		case <-news:
		case a := <-o.proposals.got:
			a.done = true
		case <-time.After(wait):
		case <-ctx.Done():
			return nil
		}
	}
}

// stop stops the lock manager. Its clients lose their locks, and the other nodes recover them.
func (o *nativeManager) stop(programs net.Listener) {
	o.w.subscribe(nil, nil)
	_ = programs.Close()
	if err := o.m.Close(); err != nil { // o.listen is not called after this
		o.log.Warn("cannot stop the lock manager", zap.Error(err))
	}
	if o.hears != nil {
		_ = o.hears.Close()
	}
}

// listen opens the client socket. It replaces the previous worker's socket, which is safe because
// only one worker runs at a time.
func listen(path string) (net.Listener, error) {
	ln, err := sockname.Replace(path)
	if err != nil {
		return nil, fmt.Errorf("listen for lock clients: %w", err)
	}
	return ln, nil
}

// step applies the cluster state, and returns the delay until the next step.
func (o *nativeManager) step(ctx context.Context, first *ipc.State) (wait time.Duration, err error) {
	s, left := o.w.latest()
	if s.Index != first.Index && s.Incarnation != 0 {
		o.log.Warn("node incarnation changed; restarting the locks worker")
		o.w.stop()
		return time.Second, nil
	}
	if s.Stamp != o.at || o.at == (ipc.Stamp{}) {
		v, err := view(nil, s, false)
		if err != nil {
			return 0, err
		}
		o.at, o.view = s.Stamp, v
	}

	o.view.Leased = left > 0
	list, more, err := o.m.Step(o.view)
	if err != nil && ctx.Err() == nil {
		o.log.Error("cannot apply lockspace changes from the cluster", zap.Error(err))
	}
	if len(list) > 0 { // listen before joining or resuming a lockspace
		o.listen()
	}
	o.proposals.request(ctx, s, list)
	o.w.reportNative(o.srv, recovering(o.m.Spaces()))
	switch {
	case err != nil:
		return 200 * time.Millisecond, nil
	case more:
		return 5 * time.Millisecond, nil
	}
	return time.Second, nil
}

// dial connects to the lock manager of another node.
func (o *nativeManager) dial(ctx context.Context, conf peernet.TLS, id int) (net.Conn, error) {
	o.listen() // the peer sends its answers over a connection that it opens
	name, addr, ok := lockAddress(o.w.members(), id)
	if !ok {
		return nil, fmt.Errorf("node %d is not a cluster member", id)
	}
	dctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	raw, err := o.w.port.network.Dial(dctx, name, addr)
	if err != nil {
		return nil, err
	}
	c, err := multihome.Handshake(ctx, multihome.Prepare(raw, tunePeerSocket), conf.Client(name))
	if err != nil {
		return nil, err
	}
	return c, nil
}

// tunePeerSocket makes a connection fail when the peer's kernel stops responding, and optimizes it
// for short messages.
func tunePeerSocket(socket net.Conn) net.Conn {
	return quick(multihome.KeepAlive(5, unheard)(socket))
}

// accept accepts connections from the lock managers of other nodes.
func (o *nativeManager) accept(ln net.Listener) {
	for {
		c, err := ln.Accept()
		if err != nil {
			return
		}
		name, err := peernet.Name(c.(*tls.Conn).ConnectionState())
		id, known := caller(o.w.members(), name)
		if err != nil || !known {
			o.log.Info("refused a connection from a peer lock manager", zap.String("peer", name), zap.Error(err))
			_ = c.Close()
			continue
		}
		o.wg.Go(func() {
			if err := o.m.Accept(uint32(id), c); err != nil {
				o.log.Debug("peer lock manager disconnected", zap.String("peer", name), zap.Error(err))
			}
		})
	}
}
