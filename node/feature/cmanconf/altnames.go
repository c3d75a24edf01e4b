package cmanconf

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/config/clusterconf"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
	"github.com/blockhouse-san/blockhouse/node/core/addrbook"
)

// resolver returns a function that resolves a name to an IP address that other nodes can use.
func resolver(ctx context.Context) func(name string) (string, error) {
	return func(name string) (string, error) {
		if ip, err := netip.ParseAddr(name); err == nil {
			return ip.Unmap().String(), nil
		}
		ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
		defer cancel()
		ips, err := net.DefaultResolver.LookupNetIP(ctx, "ip", name)
		for _, ip := range ips {
			if !ip.IsLoopback() {
				return ip.Unmap().String(), nil
			}
		}
		if err == nil {
			err = fmt.Errorf("it resolves to %v", ips)
		}
		return "", err
	}
}

// altAddresses compares the <altname> of each member with its second address. A node without an
// <altname> loses the address of an earlier import.
func (c *confImport) altAddresses() {
	for _, n := range c.conf.Nodes {
		r, ok := c.memberOf(n.Name)
		if !ok {
			continue
		}
		ip, ok := c.altAddress(&n, &r)
		imported := c.imported[r.Name]
		if !ok || ip == "" && imported.Value == "" {
			continue
		}
		ch := api.ClusterConfChange{Kind: "second-address", Name: r.Name, Action: api.ActionAdd, Becomes: ip}
		switch {
		case ip == imported.Value || imported.Value == "" && ip == r.Addresses.Alt:
			ch.Action = api.ActionNone
		case ip == "":
			ch.Action, ch.Was, ch.Becomes = api.ActionChange, imported.Value, "none"
		case imported.Value != "":
			ch.Action, ch.Was = api.ActionChange, imported.Value
		}
		c.out.Changes = append(c.out.Changes, ch)
		if ch.Action != api.ActionNone {
			c.setAlts = append(c.setAlts, settings.Set{Key: addrbook.ImportedAltKey(&r), Value: ip, Version: imported.Version})
		}
	}
}

// altAddress returns the IP address of a node's <altname>, or "" if it has none. If the address cannot
// be imported, altAddress adds a note and returns false.
func (c *confImport) altAddress(n *clusterconf.Node, r *members.Record) (string, bool) {
	if len(n.AltNames) == 0 {
		return "", true
	}
	ignore := func(format string, v ...any) (string, bool) {
		c.note(n.Line, clusterconf.Ignored, "altname "+n.AltNames[0]+" of "+n.Name, format, v...)
		return "", false
	}
	ip, err := c.resolve(n.AltNames[0])
	switch parsed := net.ParseIP(ip); {
	case err != nil:
		return ignore("the leader cannot resolve the name (%v): use an IP address, and repeat the import", err)
	case parsed == nil || parsed.IsUnspecified() || parsed.IsMulticast() || ip == r.Addresses.Host(false):
		return ignore("%s is not an address of the node on a second network", ip)
	}
	return ip, true
}
