package core

import (
	"slices"

	"github.com/blockhouse-san/blockhouse/internal/fault"
)

// A forced quorum gives a volume a new lineage without choosing a replica. The record may then call
// replicas in sync that diverged in the discarded history, and no dirty map says where. The first
// primary of the new lineage therefore serves alone, and compares every other replica in full
// (SAFETY §1.35).

// beginsLineage reports whether this replica has not yet taken part in the lineage of c.
func (m *Member) beginsLineage(c *Config) bool {
	return m.lineage != "" && m.lineage != c.Lineage && !fault.Off(fault.ReplicaBeginsLineage)
}

// withoutOthers returns the next configuration, in which only this replica is in sync.
func (m *Member) withoutOthers() Config {
	return m.rec.without(slices.DeleteFunc(slices.Clone(m.rec.ISR), func(node string) bool { return node == m.o.Node })...)
}

// markOthers marks the whole volume dirty for every replica that is not in sync in c. The marks are
// part of p, so they become durable together with the new lineage.
func (m *Member) markOthers(c *Config, p *Persist) {
	all := []Range{{0, c.Size}}
	for _, o := range c.Others {
		m.maps[o.Node].markAll(all)
		p.Mark = slices.DeleteFunc(p.Mark, func(k Mark) bool { return k.Peer == o.Node })
		p.Mark = append(p.Mark, Mark{Peer: o.Node, Since: o.Since, Ranges: all})
	}
	sortMarks(p.Mark)
}
