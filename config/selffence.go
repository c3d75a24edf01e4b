package config

import (
	"path/filepath"
	"slices"
	"time"
)

// Watchdog configures the watchdog, which resets the node if its lease expires and is not regained.
type Watchdog struct {
	Device  string   `toml:"device" comment:"The machine's watchdog, such as /dev/watchdog. The machine is reset when it has lost its node lease for lease.t_orphan (or for the timeout, if that is longer), and when control hangs or dies for the timeout. Empty: off."`
	Timeout Duration `toml:"timeout" comment:"Whole seconds, and longer than the node lease: whoever still holds a lease must not be reset. With sbd: at most the watchdog timeout of its devices."`
}

// SBD configures fencing by a message on a shared disk, in the format of ClusterLabs' sbd.
type SBD struct {
	Devices []string `toml:"devices" comment:"1 to 3 shared disks, made with clusteradm sbd create; best names are those in /dev/disk/by-id. This node watches its mailbox on them and ends when it is told to. Needs a watchdog."`
}

// QDisk configures the quorum disk. It provides evidence to the leader and never has a vote.
type QDisk struct {
	Device     string      `toml:"device" comment:"A shared disk on which every node writes that it lives, made with clusteradm qdisk create. The leader sees by it whether a lost node is dead or only cut off. Empty: off."`
	MinScore   int         `toml:"min_score" comment:"A node whose heuristics score less says so and gives the leadership away. 0: half of all scores, rounded up."`
	Heuristics []Heuristic `toml:"heuristic" comment:"Tests of this node's health, each a table of its own: [[qdisk.heuristic]] program = \"ping -c1 -w1 192.0.2.1\", score = 1, interval = \"2s\", tko = 3."`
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
			bad(key, "%q is no absolute path", path)
		}
	}
	abs("watchdog.device", c.Watchdog.Device)
	if t, ttl := c.Watchdog.Timeout.D(), c.Times().TTL; c.Watchdog.Device != "" && (t <= ttl || t%time.Second != 0 || t > time.Hour) {
		bad("watchdog.timeout", "%v: must be whole seconds, and more than the node lease (%v): whoever still holds a lease must not be reset", t, ttl)
	}
	if len(c.SBD.Devices) > 0 && c.Watchdog.Device == "" {
		bad("sbd.devices", "they need watchdog.device: a node that cannot read its mailbox must end too, or a message proves nothing")
	}
	if len(c.SBD.Devices) > 3 {
		bad("sbd.devices", "%d devices: 1 to 3 are possible", len(c.SBD.Devices))
	}
	for i, d := range c.SBD.Devices {
		abs("sbd.devices", d)
		if d == "" || slices.Contains(c.SBD.Devices[:i], d) {
			bad("sbd.devices", "%q is there twice, or empty", d)
		}
	}
	abs("qdisk.device", c.QDisk.Device)
	if c.QDisk.Device == "" && len(c.QDisk.Heuristics) > 0 {
		bad("qdisk.device", "heuristics need a quorum disk")
	}
	sum := 0
	for i := range c.QDisk.Heuristics {
		h := &c.QDisk.Heuristics[i]
		if h.Program == "" {
			bad("qdisk.heuristic", "heuristic %d has no program", i+1)
		}
		if h.Score < 0 || h.Score > 100 || h.TKO < 0 || h.Interval < 0 || h.Interval > Duration(time.Hour) {
			bad("qdisk.heuristic", "heuristic %d: the score must be 1 to 100, interval and tko not negative", i+1)
		}
		sum += max(h.Score, 1)
	}
	if c.QDisk.MinScore < 0 || c.QDisk.MinScore > sum {
		bad("qdisk.min_score", "%d: all heuristics together score %d", c.QDisk.MinScore, sum)
	}
}
