package core

import (
	"fmt"
	"hash/crc32"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
)

// A forced promotion or a forced quorum continues a volume from one replica, the winner. Another
// replica has diverged if it may have acknowledged writes that the winner never received. A resync
// would destroy them (SAFETY §1.48).

// NoEpoch is the argument of ForcedLineage for a winner that has every acknowledged write.
const NoEpoch = math.MaxUint64

// ForcedLineage returns the lineage that a forced promotion begins. The winner belongs to the lineage
// parent, and has all of its writes from before the epoch from. The argument id must be random.
func ForcedLineage(id, parent string, from uint64) string {
	return fmt.Sprint(id, parentMark(parent), from)
}

// Forced reports whether the lineage of c is a result of ForcedLineage.
func (c *Config) Forced() bool { return strings.Contains(c.Lineage, "+") }

func parentMark(parent string) string {
	return fmt.Sprintf("+%08x@", crc32.ChecksumIEEE([]byte(parent)))
}

// continues returns the first epoch of the lineage parent from which c may be missing writes. ok is
// false unless a forced promotion is known to have begun the lineage of c from parent.
func (c *Config) continues(parent string) (from uint64, ok bool) {
	_, text, _ := strings.Cut(c.Lineage, parentMark(parent))
	from, err := strconv.ParseUint(text, 10, 64)
	return from, err == nil
}

// LastInSync returns the last epoch in which the replica on node was in sync according to c, or 0 if
// it never was.
func (c *Config) LastInSync(node string) uint64 {
	if c.InSync(node) {
		return c.Epoch
	}
	if o := c.Other(node); o != nil && o.State != NewCopy && o.Since > 0 {
		return o.Since - 1
	}
	return 0
}

// Diverged reports whether the replica on node, whose metadata is d, may have acknowledged writes
// that the volume with the record c does not have. The record must belong to another history than d.
func (d *Durable) Diverged(node string, c *Config) bool {
	last := d.Config.LastInSync(node)
	if d.Boot != "" && len(d.Config.ISR) > 0 && !slices.Contains(d.Config.Members(), node) {
		return true // the disk had another node's name, so nothing shows how new the replica is
	}
	if d.Boot == "" || last == 0 {
		return false
	}
	if from, ok := c.continues(d.Config.Lineage); ok {
		return last >= from
	}
	own, other := c.Other(node), c.Lineage != d.Config.Lineage
	switch {
	case other && !c.RolledBack():
		return true // nothing is known about the winner
	case other && own != nil && own.State == NewCopy && last < own.Since:
		return true // the replica has also missed a forced promotion
	case own != nil && own.State != NewCopy && own.Since == last+1:
		return false // it fell behind before the histories separated
	}
	// The record does not name the winner of a forced quorum, but the winner was in sync for longer
	// than this replica.
	return slices.ContainsFunc(c.Members(), func(peer string) bool {
		o := c.Other(peer)
		lost := o != nil && own != nil && o.Since <= own.Since
		return peer != node && !lost && d.WroteWithout(node, peer)
	})
}

// WroteWithout reports whether the replica on node may have acknowledged a write that did not reach
// peer. A write is acknowledged without a replica only after it has left the in-sync set (SAFETY §1.4).
func (d *Durable) WroteWithout(node, peer string) bool {
	if d.Config.InSync(peer) {
		return false
	}
	i := slices.IndexFunc(d.Dirty, func(m Dirty) bool { return m.Peer == peer })
	return i < 0 || !d.Config.InSync(node) || len(d.Active) > 0 ||
		slices.ContainsFunc(d.Dirty[i].Map, func(bits uint64) bool { return bits != 0 })
}

// Rejects reports whether Options.KeepLineage forbids this replica to follow a primary of the lineage.
func (m *Member) Rejects(lineage string) bool {
	own := &m.installedConfig
	return m.opts.KeepLineage && (own.Lineage != "" || m.opts.MayFollow != "") &&
		lineage != own.Lineage && lineage != m.opts.MayFollow && !mutation.Off(mutation.ReplicaBeginsLineage)
}
