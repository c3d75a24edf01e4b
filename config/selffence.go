package config

import (
	"path/filepath"
	"slices"
	"time"
)

// Watchdog configures the watchdog, which resets the node if its lease expires and is not regained.
type Watchdog struct {
	Device  string   `toml:"device" comment:"Watchdog device, such as /dev/watchdog. The machine is reset when it has been without a node lease for lease.t_orphan (or for the timeout, if that is longer), or when the control process has been hung or dead for the timeout. Empty: disabled."`
	Timeout Duration `toml:"timeout" comment:"Watchdog timeout in whole seconds. It must be longer than the node lease, so that a node with a valid lease is never reset. With SBD, it must not exceed the watchdog timeout of the SBD devices."`
}

// SBD configures fencing by a message on a shared disk, in the format of ClusterLabs' sbd.
type SBD struct {
	Devices []string `toml:"devices" comment:"1 to 3 shared disks, initialized with clusteradm sbd create. Prefer paths in /dev/disk/by-id. This node watches its slot on each disk and fences itself when it receives a fence message. Requires a watchdog."`
}

// QDisk configures the quorum disk. It provides evidence to the leader and never has a vote.
type QDisk struct {
	Device     string      `toml:"device" comment:"A shared disk, initialized with clusteradm qdisk create, to which every node writes a heartbeat. The leader uses it to determine whether an unreachable node is down or only disconnected. Empty: disabled."`
	MinScore   int         `toml:"min_score" comment:"A node whose heuristics score less than this reports that and gives up leadership. 0: half of the total score, rounded up."`
	Heuristics []Heuristic `toml:"heuristic" comment:"Health checks of this node, each in its own table: [[qdisk.heuristic]] program = \"ping -c1 -w1 192.0.2.1\", score = 1, interval = \"2s\", tko = 3."`
}

// Heuristic is a command that exits with status 0 while the node is healthy.
type Heuristic struct {
	Program string `toml:"program"` // run by /bin/sh -c
	Score   int    `toml:"score"`   // score for a success; 0 means 1
	// Interval is the time between runs, and also the timeout of each run. 0 means 2 s.
	Interval Duration `toml:"interval"`
	// TKO is the number of consecutive failures after which the score is lost. 0 means 1.
	TKO int `toml:"tko"`
}

func (c *Config) checkSelfFence(bad func(key, format string, a ...any)) {
	abs := func(key, path string) {
		if path != "" && !filepath.IsAbs(path) {
			bad(key, "%q is not an absolute path", path)
		}
	}
	abs("watchdog.device", c.Watchdog.Device)
	if t, ttl := c.Watchdog.Timeout.D(), c.Times().TTL; c.Watchdog.Device != "" &&
		(t <= ttl || t%time.Second != 0 || t > time.Hour) {
		bad("watchdog.timeout", "invalid value %v: must be whole seconds and longer than the node lease (%v), "+
			"so that a node with a valid lease is never reset", t, ttl)
	}
	if len(c.SBD.Devices) > 0 && c.Watchdog.Device == "" {
		bad("sbd.devices", "SBD requires watchdog.device, because a node that cannot read its SBD slot must be reset too")
	}
	if len(c.SBD.Devices) > 3 {
		bad("sbd.devices", "too many devices: %d, but the limit is 3", len(c.SBD.Devices))
	}
	for i, d := range c.SBD.Devices {
		abs("sbd.devices", d)
		if d == "" || slices.Contains(c.SBD.Devices[:i], d) {
			bad("sbd.devices", "device %q is empty or listed twice", d)
		}
	}
	abs("qdisk.device", c.QDisk.Device)
	if c.QDisk.Device == "" && len(c.QDisk.Heuristics) > 0 {
		bad("qdisk.device", "heuristics require a quorum disk")
	}
	sum := 0
	for i := range c.QDisk.Heuristics {
		h := &c.QDisk.Heuristics[i]
		if h.Program == "" {
			bad("qdisk.heuristic", "heuristic %d has no program", i+1)
		}
		if h.Score < 0 || h.Score > 100 || h.TKO < 0 || h.Interval < 0 || h.Interval > Duration(time.Hour) {
			bad("qdisk.heuristic",
				"heuristic %d: score must be between 1 and 100, and interval and tko must not be negative", i+1)
		}
		sum += max(h.Score, 1)
	}
	if c.QDisk.MinScore < 0 || c.QDisk.MinScore > sum {
		bad("qdisk.min_score", "invalid value %d: must be between 0 and the total score of all heuristics (%d)",
			c.QDisk.MinScore, sum)
	}
}
