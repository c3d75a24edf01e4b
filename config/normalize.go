package config

import (
	"net"
	"strings"

	"github.com/blockhouse-san/blockhouse/internal/system/openiscsi"
)

// normalize normalizes commonly pasted values: an address in brackets, and a whole line from
// open-iscsi's initiator name file.
func (c *Config) normalize() {
	for _, host := range []*string{&c.Listen.Advertise, &c.Listen.AdvertiseAlt} {
		*host = strings.TrimSpace(*host)
		if ip := strings.TrimSuffix(strings.TrimPrefix(*host, "["), "]"); net.ParseIP(ip) != nil {
			*host = ip
		}
	}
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

// altProblem returns why listen.advertise_alt cannot be this node's second address, or "" if it can.
func (c *Config) altProblem() string {
	alt := c.Listen.AdvertiseAlt
	first, _, _ := net.SplitHostPort(c.Listen.Raft)
	if first == "" || net.ParseIP(first).IsUnspecified() {
		first = c.Listen.Advertise
	}
	switch ip := net.ParseIP(alt); {
	case alt == "":
		return ""
	case ip.IsUnspecified() || ip.IsMulticast():
		return "must be an address of this node on the second network"
	case strings.EqualFold(alt, first) || ip != nil && ip.Equal(net.ParseIP(first)):
		return "must differ from the node's first address; use its address on the second network"
	}
	return advertiseProblem(alt)
}
