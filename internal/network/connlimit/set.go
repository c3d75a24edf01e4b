// Package connlimit limits the connections and the log lines of clients that have not authenticated.
// When a limit is reached, the oldest connection of the source that has the most is closed, so a
// flood displaces its own connections and not those of other clients.
package connlimit

import "net/netip"

// Source returns the key under which a host's connections are counted: its IPv4 address, or its /64
// prefix, since one IPv6 host can own a whole /64.
func Source(a netip.Addr) netip.Addr {
	a = a.Unmap().WithZone("")
	if a.Is4() {
		return a
	}
	p, err := a.Prefix(64)
	if err != nil {
		return a
	}
	return p.Addr()
}

// Set is a set of connections in order of arrival. The zero value is empty. It is not safe for
// concurrent use.
type Set[T comparable] struct {
	list []member[T]
	of   map[netip.Addr]int
}

type member[T comparable] struct {
	conn T
	from netip.Addr
}

// Len returns the number of connections.
func (w *Set[T]) Len() int { return len(w.list) }

// Of returns the number of connections from a source.
func (w *Set[T]) Of(from netip.Addr) int { return w.of[from] }

// Add adds a connection from a source.
func (w *Set[T]) Add(c T, from netip.Addr) {
	if w.of == nil {
		w.of = map[netip.Addr]int{}
	}
	w.list = append(w.list, member[T]{c, from})
	w.of[from]++
}

// Remove removes a connection if it is present.
func (w *Set[T]) Remove(c T) {
	for i, x := range w.list {
		if x.conn != c {
			continue
		}
		w.list = append(w.list[:i], w.list[i+1:]...)
		if w.of[x.from]--; w.of[x.from] == 0 {
			delete(w.of, x.from)
		}
		return
	}
}

// Largest returns the source with the most connections, and their number. On a tie it returns the
// source with the oldest connection.
func (w *Set[T]) Largest() (from netip.Addr, n int) {
	for _, x := range w.list {
		if w.of[x.from] > n {
			from, n = x.from, w.of[x.from]
		}
	}
	return from, n
}

// Oldest returns the oldest connection of a source, or the zero value if there is none.
func (w *Set[T]) Oldest(from netip.Addr) (c T) {
	for _, x := range w.list {
		if x.from == from {
			return x.conn
		}
	}
	return c
}
