package api

import "time"

// SelfFence is the state of a node's self-fencing mechanisms: its watchdog and its sbd mailbox.
type SelfFence struct {
	Watchdog  string        `json:"watchdog" yaml:"watchdog"` // WatchdogOff …
	TimeoutNS time.Duration `json:"timeout_ns,omitempty" yaml:"timeout_ns,omitempty"`
	SBD       string        `json:"sbd,omitempty" yaml:"sbd,omitempty"` // SBDJoining …, empty: not configured
	// Error is the reason why self-fencing does not work.
	Error string `json:"error,omitempty" yaml:"error,omitempty"`
}

// States of a node's watchdog and of its sbd mailbox.
const (
	WatchdogOff    = "off"
	WatchdogWaits  = "waits" // for the first node lease
	WatchdogArmed  = "armed"
	WatchdogFailed = "failed"

	SBDJoining  = "joining"
	SBDWatching = "watching"
	SBDFailed   = "failed"
)

// QuorumDisk is a node's entry on the quorum disk, as read by the leader.
type QuorumDisk struct {
	State    string `json:"state" yaml:"state"` // QDiskAlive …
	Score    int    `json:"score" yaml:"score"`
	MinScore int    `json:"min_score" yaml:"min_score"`
	// SeesLeader is set if the node reports that it holds a lease.
	SeesLeader bool          `json:"sees_leader" yaml:"sees_leader"`
	AgeNS      time.Duration `json:"age_ns" yaml:"age_ns"` // since its block last changed
}

// States of a node on the quorum disk.
const (
	QDiskAlive   = "alive"   // the node is writing
	QDiskSilent  = "silent"  // the node has stopped writing
	QDiskUnknown = "unknown" // the node never wrote, or the disk cannot be read
)
