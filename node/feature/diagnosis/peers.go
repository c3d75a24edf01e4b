package diagnosis

import (
	"context"
	"errors"
	"net"
	"slices"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// checkPeers returns the check whether the control processes of other nodes run. A machine that refuses
// connections to its Raft port is up, and its control process is not.
func (d *Diagnosis) checkPeers() check {
	histories := map[string]history{}
	return func(ctx context.Context) (out []status.Finding) {
		peers, old := d.watchedPeers(), histories
		results := make([]error, len(peers))
		var wg sync.WaitGroup
		for i := range peers {
			wg.Go(func() { results[i] = knock(ctx, peers[i].Addresses.Raft, d.Config.Times().TTL/4) })
		}
		wg.Wait()
		histories = map[string]history{}
		for i := range peers {
			h, f := old[peers[i].Name], status.Finding{Kind: status.ExitedProcess, Node: peers[i].Name, Part: status.ControlProcess}
			if errors.Is(results[i], syscall.ECONNREFUSED) {
				h.add(interrupted, "its Raft port has repeatedly closed and reopened")
				out = append(out, f)
			} else {
				h.add(good, "")
			}
			histories[f.Node], f.Kind = h, status.RestartingProcess
			out = append(out, h.finding(f)...)
		}
		return out
	}
}

// watchedPeers returns the nodes that this node probes. The leader probes all nodes. The voters also probe each
// other, because the leader may be the one that fails.
func (d *Diagnosis) watchedPeers() (out []members.Record) {
	_, leads := d.Leader()
	me, voters := d.Self().Node, d.Raft.Configuration().Voters()
	d.Cluster().Read(func(v machines.View) { out = v.Members.State().List() })
	return slices.DeleteFunc(out, func(r members.Record) bool {
		bothVote := slices.Contains(voters, me) && slices.Contains(voters, r.Name)
		return r.Name == me || r.Status == members.Left || !leads && !bothVote
	})
}

// knock checks that a port is open. It resets the connection instead of sending the last packet of the handshake,
// like the checks of a load balancer, so the listening process has no work.
func knock(ctx context.Context, addr string, timeout time.Duration) error {
	dialer := net.Dialer{Timeout: timeout, KeepAlive: -1, Control: func(_, _ string, c syscall.RawConn) error {
		return c.Control(func(fd uintptr) { // without these options, the listener sees an empty connection
			_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_DEFER_ACCEPT, 1)
			_ = unix.SetsockoptLinger(int(fd), unix.SOL_SOCKET, unix.SO_LINGER, &unix.Linger{Onoff: 1})
		})
	}}
	c, err := dialer.DialContext(ctx, "tcp", addr)
	if err != nil {
		return err
	}
	return c.Close()
}
