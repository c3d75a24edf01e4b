package netcheck

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/internal/kernel/netconsole"
	"github.com/blockhouse-san/blockhouse/internal/multihome"
	"github.com/blockhouse-san/blockhouse/internal/network/freebind"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/gossip"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
)

// Gossip runs memberlist as a source of hints. Its findings are only logged and shown as events.
// Leases decide whether a node is alive, because memberlist reported 188 false deaths for a busy
// process. A failed start is retried indefinitely, since membership does not depend on
// gossip.
func (re *Checker) Gossip(ctx context.Context) {
	for ctx.Err() == nil {
		id, a := re.ID.Get(), re.Advertised()
		bind, alt, missing := gossipBinds(bindAddr(re.Config.Listen.Gossip), cmp.Or(re.Config.Listen.AdvertiseAlt, id.Alt),
			func(addr string) bool { return freebind.Missing(ctx, addr) })
		cfg := gossip.Config{Name: id.Node, Cluster: id.UUID, Bind: bind,
			Advertise: a.Gossip, Keys: id.Ring(), Log: re.Log.Named("gossip"), Divert: re.divertConsole,
			Alt: alt, Addresses: re.gossipAddresses,
			Meta: gossip.Meta{Incarnation: id.Incarnation, Raft: a.Raft, API: a.API, ISCSI: a.ISCSI}}
		g, err := gossip.Start(cfg)
		if err != nil && alt != "" { // another process may have the port on the second address
			cfg.Alt = ""
			g, err = gossip.Start(cfg)
		}
		if err != nil {
			re.Log.Warn("cannot start gossip; failure detection by leases is not affected", zap.Error(err))
			_ = re.Clock.Sleep(ctx, 5*time.Second) // the loop checks ctx
			continue
		}
		re.runGossip(ctx, g, missing)
	}
}

// gossipBinds returns the address and the second host on which gossip can listen now, because memberlist cannot
// bind an address that the machine does not have. If it leaves one of the two out, it returns that as missing.
func gossipBinds(first, altHost string, isMissing func(addr string) bool) (bind, alt, missing string) {
	host, port, _ := net.SplitHostPort(first)
	second := net.JoinHostPort(altHost, port)
	switch {
	case altHost == "" || net.ParseIP(host).IsUnspecified():
		return first, altHost, ""
	case isMissing(second):
		return first, "", second
	case isMissing(first):
		return second, "", first
	}
	return first, altHost, ""
}

// runGossip uses g until ctx is done or the address missing appears, and then closes g.
func (re *Checker) runGossip(ctx context.Context, g *gossip.Gossip, missing string) {
	id := re.ID.Get()
	defer func() {
		if err := g.Close(100 * time.Millisecond); err != nil {
			re.Log.Debug("cannot stop gossip", zap.Error(err))
		}
	}()
	join := time.NewTicker(10 * time.Second)
	defer join.Stop()
	meet := func() {
		addrs := re.gossipPeers()
		if len(addrs) > 0 && len(g.Alive()) < len(addrs)+1 {
			if _, err := g.Join(ctx, addrs...); err != nil {
				re.Log.Debug("cannot join gossip peers", zap.Error(err))
			}
		}
		re.recordGossip(g.Alive())
	}
	meet()
	for {
		select {
		case ev := <-g.Events():
			if ev.Node != id.Node {
				re.Log.Info("gossip hint", zap.String("kind", string(ev.Kind)), zap.String("peer", ev.Node))
				re.Event("hint", fmt.Sprintf("gossip: %s %s", ev.Node, ev.Kind),
					map[string]any{"node": ev.Node, "hint": string(ev.Kind)})
			}
		case <-re.NewKeys:
			id := re.ID.Get()
			if err := g.SetKeys(id.Ring()); err != nil {
				re.Log.Warn("cannot update the gossip keys; failure detection by leases is not affected", zap.Error(err))
			}
		case <-join.C:
			if missing != "" && !freebind.Missing(ctx, missing) {
				return
			}
			meet()
		case <-ctx.Done():
			return
		}
	}
}

// gossipPeers returns the gossip addresses of the other members.
func (re *Checker) gossipPeers() []string {
	var out []string
	re.Cluster().Read(func(v machines.View) {
		for _, r := range v.Members.State().List() {
			if r.Name != re.Files.ID.Name && r.Active() && r.Addresses.Gossip != "" {
				out = append(out, r.Addresses.Gossip)
			}
		}
	})
	return out
}

// gossipAddresses returns all addresses of the member whose gossip address is addr.
func (re *Checker) gossipAddresses(addr string) []string {
	var alt string
	if re.ID.Get().Alt != "" {
		re.Cluster().Read(func(v machines.View) {
			for _, r := range v.Members.State().Members {
				if r.Addresses.Gossip == addr {
					alt = r.Addresses.Alt
				}
			}
		})
	}
	return multihome.OnHosts(addr, multihome.Pair(addr, alt))
}

// bindAddr adds the explicit host that memberlist needs if the configured address has none.
func bindAddr(a string) string {
	if strings.HasPrefix(a, ":") {
		return "0.0.0.0" + a
	}
	return a
}

// divertConsole passes a packet to re.Console if a kernel's netconsole has sent it.
func (re *Checker) divertConsole(from netip.AddrPort, packet []byte) bool {
	// A gossip packet starts with its label, and never with a digit.
	if from.Port() != netconsole.Port || re.Console == nil || len(packet) == 0 || packet[0] < '0' || packet[0] > '9' {
		return false
	}
	re.Console(from.Addr().Unmap(), packet)
	return true
}

var errNoGossip = errors.New("no response")

// recordGossip records which nodes respond to gossip. Memberlist already probes every node.
func (re *Checker) recordGossip(alive []gossip.Peer) {
	var all []members.Record
	re.Cluster().Read(func(v machines.View) { all = v.Members.State().List() })
	t, silent := &re.table, map[lease.Port]*outage{}
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, r := range all {
		if !r.Active() || r.Name == re.Files.ID.Name || slices.ContainsFunc(alive, func(a gossip.Peer) bool { return a.Node == r.Name }) {
			continue
		}
		for _, p := range gossipPort(&r) {
			silent[p] = cmp.Or(t.gossip[p], &outage{since: re.Clock.Now(), err: errNoGossip})
		}
	}
	t.gossip = silent
}
