package config

import (
	"fmt"
	"os"
	"strings"

	"github.com/blockhouse-san/blockhouse/config/clusterconf"
	"github.com/blockhouse-san/blockhouse/internal/files/textfile"
)

// IsClusterConf reports whether b is XML, which distinguishes cman's cluster.conf from clusterd's
// own TOML file.
func IsClusterConf(b []byte) bool {
	text, err := textfile.Decode(b)
	return err == nil && strings.HasPrefix(strings.TrimSpace(text), "<")
}

// fromClusterConf extracts the settings that a node needs before it is a member: its name, its
// second address and its lease duration. Every other setting either keeps its default, or is cluster-wide and is imported
// into the cluster state separately.
func fromClusterConf(file string, b []byte) (Config, error) {
	cc, _, err := clusterconf.Parse(file, b, clusterconf.Options{})
	if err == nil {
		err = cc.Validate()
	}
	if err != nil {
		return Config{}, err
	}
	host, err := os.Hostname()
	if err != nil {
		return Config{}, fmt.Errorf("%s: determine the name of this node: %w", file, err)
	}
	c := Default()
	if c.Name, err = nodeOf(cc, host); err != nil {
		return Config{}, err
	}
	for _, n := range cc.Nodes {
		if strings.EqualFold(n.Name, c.Name) && len(n.AltNames) > 0 {
			c.Listen.AdvertiseAlt = n.AltNames[0]
		}
	}
	c.Lease.TTL = Duration(cc.Lease())
	if err := c.Validate(); err != nil {
		return Config{}, fmt.Errorf("%s: %w", file, err)
	}
	return c, nil
}

// nodeOf finds a host among the clusternode entries as cman did: by its full name, or by the part
// before the first dot of either name.
func nodeOf(cc *clusterconf.Config, host string) (string, error) {
	var whole, short []string
	var names []string
	for _, n := range cc.Nodes {
		names = append(names, n.Name)
		a, _, _ := strings.Cut(n.Name, ".")
		b, _, _ := strings.Cut(host, ".")
		switch {
		case strings.EqualFold(n.Name, host):
			whole = append(whole, n.Name)
		case strings.EqualFold(a, b) && (a == n.Name || b == host):
			short = append(short, n.Name)
		}
	}
	if len(whole) == 0 {
		whole = short
	}
	if len(whole) != 1 {
		return "", &Error{File: cc.File(), Line: cc.Line(),
			Msg: fmt.Sprintf("no <clusternode> matches this host, %s (the file lists %s); "+
				"write a clusterd.toml that sets name instead",
				host, strings.Join(names, ", "))}
	}
	return strings.ToLower(whole[0]), nil
}
