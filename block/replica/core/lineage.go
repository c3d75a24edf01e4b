package core

import (
	"fmt"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
)

// A forced quorum gives a volume a new lineage without choosing a replica. The record may then call
// replicas in sync that diverged in the discarded history, and no dirty map says where. The first
// primary of the new lineage therefore serves alone, and compares every other replica in full
// (SAFETY §1.35).

const rollbackPrefix = "rollback-"

// RollbackLineage returns the lineage that a forced quorum begins at a Raft index.
func RollbackLineage(index uint64) string { return fmt.Sprint(rollbackPrefix, index) }

// RolledBack reports whether a forced quorum began the lineage of c.
func (c *Config) RolledBack() bool { return strings.HasPrefix(c.Lineage, rollbackPrefix) }

// CompletedIn reports whether the replica on node, which is out of sync in c, became in sync in the
// history that a forced quorum discarded. known is the configuration stored by that replica.
func (c *Config) CompletedIn(known *Config, node string) bool {
	o := c.Other(node)
	return o != nil && c.RolledBack() && known.Lineage != c.Lineage && known.InSync(node) && known.Epoch >= o.Since
}

// lineageAfter returns this replica's lineage after it has persisted the promise s. A follower from
// another lineage keeps its own until the primary has removed it from the in-sync set. It therefore
// reports itself blank again, which makes even a primary of release 0.2.0 compare it in full.
func (m *Member) lineageAfter(s *promise) string {
	if s.from != nil && s.cfg.InSync(m.opts.Node) && m.beginsLineage(&s.cfg) {
		return m.lineage
	}
	return s.cfg.Lineage
}

// beginsLineage reports whether this replica has not yet taken part in the lineage of c.
func (m *Member) beginsLineage(c *Config) bool {
	return m.lineage != "" && m.lineage != c.Lineage && !mutation.Off(mutation.ReplicaBeginsLineage)
}

// withoutOthers returns the next configuration, in which only this replica is in sync.
func (m *Member) withoutOthers() Config {
	return m.record.without(slices.DeleteFunc(slices.Clone(m.record.ISR),
		func(node string) bool { return node == m.opts.Node })...)
}

// markOthers marks the whole volume dirty for every replica that is not in sync in c. The marks are
// part of p, so they become durable together with the new lineage.
func (m *Member) markOthers(c *Config, p *Persist) {
	all := []Range{{0, c.Size}}
	for _, o := range c.Others {
		m.resync.dirtyMaps[o.Node].markAll(all)
		p.Mark = slices.DeleteFunc(p.Mark, func(k Mark) bool { return k.Peer == o.Node })
		p.Mark = append(p.Mark, Mark{Peer: o.Node, Since: o.Since, Ranges: all})
	}
	sortMarks(p.Mark)
}
