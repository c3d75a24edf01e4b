package core

import (
	"time"

	"github.com/blockhouse-san/blockhouse/internal/env"
)

// Reads load only one node's disk, and they may belong to another volume or to a backup. A write that
// waits behind them must not make a healthy disk count as slow or stalled (SAFETY §1.57). A secondary
// therefore reports the reads of its whole disk in its grants.

// ReadLoad describes the reads that a disk has recently completed for all of its users.
type ReadLoad struct {
	Latency   time.Duration // Latency is the mean, including the time in queues.
	PerSecond int64
}

// SetReadLoad sets the load of the local disk. It ignores reads that have no long queue, and those of a
// disk that completes fewer than a healthy hard disk does.
func (m *Member) SetReadLoad(l ReadLoad) {
	if l.Latency < hardDiskService || l.PerSecond < int64(time.Second/hardDiskService) {
		l = ReadLoad{}
	}
	m.disks.own.load = l
}

// perRound returns the total latency of the reads in one round of the comparison of disks.
func (l ReadLoad) perRound() time.Duration {
	return time.Duration(float64(l.Latency) * float64(l.PerSecond) * diskRound.Seconds())
}

// reportedLoad returns the Ranges of a grant.
func (m *Member) reportedLoad() []Range {
	l := m.disks.own.load
	if l.Latency == 0 || m.format < FormatWithLatencies {
		return nil
	}
	return []Range{{Off: int64(l.Latency), Len: l.PerSecond}}
}

// loadInGrant is the inverse of reportedLoad.
func loadInGrant(msg *Message) ReadLoad {
	if len(msg.Ranges) == 0 {
		return ReadLoad{}
	}
	return ReadLoad{Latency: time.Duration(msg.Ranges[0].Off), PerSecond: msg.Ranges[0].Len}
}

// readLoad returns the current load of the disk of p, which is nil for the local replica.
func (m *Member) readLoad(p *peer) ReadLoad {
	switch {
	case p == nil:
		return m.disks.own.load
	case m.now.Sub(env.Boot(p.granted)) > diskRound:
		return ReadLoad{}
	}
	return p.disk.load
}
