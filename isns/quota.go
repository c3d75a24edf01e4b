package isns

import (
	"net/netip"

	"github.com/blockhouse-san/blockhouse/internal/network/connlimit"
	"github.com/blockhouse-san/blockhouse/isns/wire"
)

// Quota limits what a database stores. A source is an IPv4 address or an IPv6 /64. Sizes are
// estimates of the records in JSON. A limit of 0 means no limit.
//
// A quota refuses only growth. Records that already exceed it can be refreshed, replaced by
// records of the same size, reduced and removed.
type Quota struct {
	SourceEntities int // SourceEntities is the number of entities of one source.
	SourceBytes    int // SourceBytes is the size of the entities of one source.
	EntityBytes    int // EntityBytes is the size of the entities of all sources.
	// ReservedBytes is the size that each source may use even when EntityBytes is exhausted.
	ReservedBytes int
	DomainBytes   int // DomainBytes is the size of all discovery domains and domain sets.
}

// The sizes of a record's elements without their variable parts. They do not depend on indexes,
// which change when a client registers the same entity again.
const (
	entityOverhead = 320 // entityOverhead includes the name and the address of the client.
	partOverhead   = 16
	attrOverhead   = 24
	linkSize       = 56
	domainOverhead = 64
	memberOverhead = 48
	domainIDSize   = 8
)

func (o Object) size() (n int) {
	for _, a := range o {
		if a.Tag != wire.NodeSCNs { // A subscription has a fixed size and must not fail for lack of space.
			n += attrOverhead + len(a.Value)*4/3
		}
	}
	return n
}

func (e *Entity) size() int {
	n := entityOverhead + e.Object.size() + len(e.Links)*linkSize
	for _, parts := range [][]Part{e.Nodes, e.Portals} {
		for _, p := range parts {
			n += partOverhead + p.Object.size()
		}
	}
	return n
}

// usage is the amount of data in a database.
type usage struct {
	entities, bytes          map[netip.Addr]int // by source
	entityBytes, domainBytes int
}

func (db *DB) usage() usage {
	u := usage{entities: map[netip.Addr]int{}, bytes: map[netip.Addr]int{}}
	for _, e := range db.Entities {
		if e.Own() {
			continue
		}
		source, size := connlimit.Source(e.From), e.size()
		u.entities[source]++
		u.bytes[source] += size
		u.entityBytes += size
	}
	for _, d := range db.Domains {
		u.domainBytes += domainOverhead + len(d.Name)
		for _, m := range d.Members {
			u.domainBytes += memberOverhead + len(m.Node)
		}
	}
	for _, s := range db.Sets {
		u.domainBytes += domainOverhead + len(s.Name) + len(s.Domains)*domainIDSize
	}
	return u
}

// check returns an error if the change from old to next grows beyond a limit.
func (q Quota) check(old, next *DB) error {
	if q == (Quota{}) {
		return nil
	}
	exceeds := func(before, after, limit int) bool { return limit > 0 && after > limit && after > before }
	was, is := old.usage(), next.usage()
	for source, bytes := range is.bytes {
		switch {
		case exceeds(was.entities[source], is.entities[source], q.SourceEntities):
			return refuse(wire.Busy, "source %v has reached its quota of %d entities", source, q.SourceEntities)
		case exceeds(was.bytes[source], bytes, q.SourceBytes):
			return refuse(wire.Busy, "the entities of source %v would exceed its quota of %d KiB",
				source, q.SourceBytes>>10)
		case bytes > max(was.bytes[source], q.ReservedBytes) && exceeds(was.entityBytes, is.entityBytes, q.EntityBytes):
			return refuse(wire.Busy, "the entities of all sources would exceed the limit of %d KiB", q.EntityBytes>>10)
		}
	}
	if exceeds(was.domainBytes, is.domainBytes, q.DomainBytes) {
		return refuse(wire.Busy, "the discovery domains would exceed the limit of %d KiB", q.DomainBytes>>10)
	}
	return nil
}
