package connlimit

import (
	"net"
	"net/netip"
)

// SourceOf returns the Source of a TCP address, or the zero value for any other kind of address.
func SourceOf(a net.Addr) netip.Addr {
	ap, err := netip.ParseAddrPort(a.String())
	if err != nil {
		return netip.Addr{}
	}
	return Source(ap.Addr())
}

// Limits is the maximum number of connections in total and from one source.
type Limits struct{ Total, PerSource int }

// Admit adds a connection. If that exceeds a limit, Admit removes the oldest connection of the
// source that has the most and returns it for the caller to close.
func (w *Set[T]) Admit(c T, from netip.Addr, l Limits) (evicted T, ok bool) {
	w.Add(c, from)
	if w.Of(from) <= l.PerSource {
		if w.Len() <= l.Total {
			return evicted, false
		}
		// On a tie the new connection's own source loses, unless this is its only connection.
		if largest, n := w.Largest(); w.Of(from) < n || n == 1 {
			from = largest
		}
	}
	evicted = w.Oldest(from)
	w.Remove(evicted)
	return evicted, true
}

// OldestUnknown returns the oldest connection whose source is not in known.
func (w *Set[T]) OldestUnknown(known *Known) (c T, ok bool) {
	for _, x := range w.list {
		if !known.Has(x.from) {
			return x.conn, true
		}
	}
	return c, false
}

// maxKnown is the number of sources that a Known remembers.
const maxKnown = 4096

// Known is a bounded set of the sources from which a client has authenticated. The zero value is
// empty. It is not safe for concurrent use.
type Known struct{ sources map[netip.Addr]bool }

// Has reports whether the set contains a source.
func (k *Known) Has(source netip.Addr) bool { return k.sources[source] }

// Add adds a source. If the set is full, Add first forgets an arbitrary other source.
func (k *Known) Add(source netip.Addr) {
	if k.sources == nil {
		k.sources = map[netip.Addr]bool{}
	}
	if len(k.sources) >= maxKnown && !k.sources[source] {
		for old := range k.sources {
			delete(k.sources, old)
			break
		}
	}
	k.sources[source] = true
}
