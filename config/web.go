package config

import (
	"net"
	"net/netip"
	"strings"
	"time"
)

// Web configures the web console.
type Web struct {
	Idle    Duration `toml:"idle" comment:"How long a user may be inactive before a change needs the password again. The pages stay readable. Use the same value on every node."`
	Session Duration `toml:"session" comment:"How long a session lasts after its last page was closed, and how long a password authorizes changes. Use the same value on every node."`
	User    string   `toml:"user" comment:"Account that runs the web worker if clusterd runs as root. Empty: blockhouse-web, or nobody if that account does not exist."`
}

const (
	webPort = "7426"
	webOff  = "off"
)

// WebAddr returns the address on which the web console listens, or "" if this node never serves it.
// A witness does not, because it cannot be used to administer the cluster.
func (c *Config) WebAddr() string {
	switch {
	case c.Listen.Web == webOff || !c.Roles.Storage && !c.Roles.Host:
		return ""
	case c.Listen.Web != "":
		return c.Listen.Web
	}
	return withPort(c.Listen.API, webPort)
}

// WebConflict returns the key of another listener that needs the port of the web console, or "".
func (c *Config) WebConflict() string {
	for _, l := range []struct {
		key       string
		addresses []string
	}{{"listen.api", []string{c.Listen.API}}, {"listen.raft", []string{c.Listen.Raft}},
		{"listen.gossip", []string{c.Listen.Gossip}}, {"listen.replica", []string{c.ReplicaAddr()}},
		{"listen.locks", []string{c.LocksAddr()}}, {"listen.iscsi", c.Listen.ISCSI}} {
		for _, address := range l.addresses {
			if mayOverlap(c.WebAddr(), address) {
				return l.key
			}
		}
	}
	return ""
}

// mayOverlap reports whether two listeners have the same port, unless each has its own IP address.
func mayOverlap(a, b string) bool {
	x, errA := netip.ParseAddrPort(a)
	y, errB := netip.ParseAddrPort(b)
	if errA == nil && errB == nil && !x.Addr().IsUnspecified() && !y.Addr().IsUnspecified() {
		return x.Port() == y.Port() && x.Addr().Unmap() == y.Addr().Unmap()
	}
	_, portA, errA := net.SplitHostPort(a)
	_, portB, errB := net.SplitHostPort(b)
	return errA == nil && errB == nil && strings.TrimLeft(portA, "0") == strings.TrimLeft(portB, "0")
}

func (c *Config) checkWeb(bad func(key, format string, a ...any)) {
	session := c.Web.Session.D()
	if session < time.Minute || session > 30*24*time.Hour {
		bad("web.session", "invalid value %v: must be between 1m and 720h (30 days)", session)
	} else if idle := c.Web.Idle.D(); idle < time.Second || idle > session {
		bad("web.idle", "invalid value %v: must be between 1s and web.session (%v)", idle, session)
	}
	if c.Web.User == "root" {
		bad("web.user", "the web worker must not run as root: name an account without privileges")
	}
}
