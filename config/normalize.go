package config

import (
	"net"
	"strings"

	"github.com/blockhouse-san/blockhouse/internal/openiscsi"
)

// normalize normalizes commonly pasted values: an address in brackets, and a whole line from
// open-iscsi's initiator name file.
func (c *Config) normalize() {
	a := strings.TrimSpace(c.Listen.Advertise)
	if ip := strings.TrimSuffix(strings.TrimPrefix(a, "["), "]"); net.ParseIP(ip) != nil {
		a = ip
	}
	c.Listen.Advertise = a
	c.ISCSI.InitiatorName = openiscsi.NameOf(c.ISCSI.InitiatorName)
}

// initiatorNameProblem returns why s is not a valid iSCSI initiator name, or "" if it is valid.
// Names are compared literally, so fencing a name that no host uses would have no effect.
func initiatorNameProblem(s string) string {
	switch {
	case s == "":
		return ""
	case len(s) > 223:
		return "must be at most 223 bytes long"
	case strings.ContainsFunc(s, func(r rune) bool { return r <= ' ' || r == 0x7f || strings.ContainsRune(`",;=`, r) }):
		return "must be a single name without spaces, quotes, commas or '='; copy it from /etc/iscsi/initiatorname.iscsi"
	}
	return ""
}

// advertiseProblem returns why s cannot be advertised as this node's address, or "" if it can.
func advertiseProblem(s string) string {
	switch {
	case s == "" || net.ParseIP(s) != nil || nameRE.MatchString(strings.ToLower(s)):
		return ""
	case strings.Contains(s, ":"):
		return "must be an address without a port; the ports are set by listen.api and the other listen keys"
	}
	return "must be an IP address or a host name"
}
