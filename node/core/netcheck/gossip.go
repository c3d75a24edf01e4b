package netcheck

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/internal/multihome"
	"github.com/blockhouse-san/blockhouse/internal/netconsole"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/gossip"
)

// Gossip runs memberlist as a source of hints. Its findings are only logged and shown as events.
// Leases decide whether a node is alive, because memberlist reported 188 false deaths for a busy
// process. A failed start is retried indefinitely, since membership does not depend on
// gossip.
func (re *Checker) Gossip(ctx context.Context) {
	id, a := re.ID.Get(), re.Advertised()
	var g *gossip.Gossip
	for alt := cmp.Or(re.Config.Listen.AdvertiseAlt, id.Alt); ; alt = "" {
		var err error
		g, err = gossip.Start(gossip.Config{Name: id.Node, Cluster: id.UUID, Bind: bindAddr(re.Config.Listen.Gossip),
			Advertise: a.Gossip, Keys: id.Ring(), Log: re.Log.Named("gossip"), Divert: re.divertConsole,
			Alt: alt, Addresses: re.gossipAddresses,
			Meta: gossip.Meta{Incarnation: id.Incarnation, Raft: a.Raft, API: a.API, ISCSI: a.ISCSI}})
		if err == nil {
			break
		}
		if alt != "" {
			continue // the machine may not have the second address at the moment
		}
		re.Log.Warn("cannot start gossip; failure detection by leases is not affected", zap.Error(err))
		if re.Clock.Sleep(ctx, 5*time.Second) != nil {
			return
		}
	}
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
