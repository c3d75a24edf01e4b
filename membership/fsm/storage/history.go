package storage

import (
	"fmt"
	"hash/crc32"
	"slices"

	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
)

// A cluster state that was restored from images uses epochs a second time, so an epoch does not show to which branch
// of the history a replica belongs. The record therefore keeps checksums of its recent configurations. They include
// the random incarnation of the primary's process, which two branches do not share (SAFETY §1.48 and §6.26).

const (
	// shortHistory is the length of Volume.History while all replicas are in sync. A replica that then fails may not
	// have stored the last few configurations.
	shortHistory = 4
	// longHistory is the length of Volume.History while a replica is absent.
	longHistory = 64
)

// configSum returns the entry of Volume.History for c. The result is stored, so it must never change.
func configSum(c *replica.Config) uint32 {
	return crc32.ChecksumIEEE(fmt.Appendf(nil, "%d %q %q %q", c.Epoch, c.Primary, c.Incarnation, c.ISR))
}

// beginHistory starts the history of v with its current configuration, unless v has a history already.
func (m *Machine) beginHistory(v *Volume) {
	if len(v.History) == 0 && m.format() >= clusterformat.Recovery && !v.Reaches() {
		v.History = []uint32{configSum(&v.Config)}
	}
}

// extendHistory adds the current configuration, which has followed old, to a history that has begun.
func (v *Volume) extendHistory(old *replica.Config) {
	if len(v.History) == 0 {
		return
	}
	limit := shortHistory
	if len(old.Others)+len(v.Config.Others)+len(v.Dropped) > 0 {
		limit = longHistory
	}
	v.History = slices.Concat(v.History[max(0, len(v.History)+1-limit):], []uint32{configSum(&v.Config)})
}

// isUnknown reports whether the volume has a history, and that history does not list the configuration c.
func (v *Volume) isUnknown(c *replica.Config) bool {
	return len(v.History) > 0 && !slices.Contains(v.History, configSum(c)) && !mutation.Off(mutation.ReplicaChecksHistory)
}

// contradictsHistory reports whether the record had another configuration in the epoch and the lineage of c.
func (v *Volume) contradictsHistory(c *replica.Config) bool {
	return c.Lineage == v.Config.Lineage && c.Epoch+uint64(len(v.History)) > v.Config.Epoch && v.isUnknown(c)
}

// MayLackWritesOf reports whether the replica on node, whose metadata is d, may belong to another branch of the
// history and have writes that the volume is missing. That is the case if it has continued without a replica that is
// now in sync, under a configuration that the record does not remember.
func (v *Volume) MayLackWritesOf(node string, d *core.Durable) bool {
	return d.Boot != "" && v.isUnknown(&d.Config) &&
		slices.ContainsFunc(v.Config.ISR, func(peer string) bool { return peer != node && d.WroteWithout(node, peer) })
}
