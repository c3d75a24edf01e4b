// Package crowd limits the connections and the log lines of clients that have not authenticated.
// When a limit is reached, the oldest connection of the source that has the most is closed, so a
// flood displaces its own connections and not those of other clients.
package crowd

import "net/netip"

// Source is what counts as one host: an IPv4 address, or the /64 that an IPv6 host has for
// itself.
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

// Crowd is connections of one kind, in order of arrival. The zero value is empty. Its user
// guards it.
type Crowd[T comparable] struct {
	list []member[T]
	of   map[netip.Addr]int
}

type member[T comparable] struct {
	conn T
	from netip.Addr
}

// Len is how many there are.
func (w *Crowd[T]) Len() int { return len(w.list) }

// Of is how many come from a source.
func (w *Crowd[T]) Of(from netip.Addr) int { return w.of[from] }

// Add takes a connection of a source in.
func (w *Crowd[T]) Add(c T, from netip.Addr) {
	if w.of == nil {
		w.of = map[netip.Addr]int{}
	}
	w.list = append(w.list, member[T]{c, from})
	w.of[from]++
}

// Remove takes a connection out, if it is in.
func (w *Crowd[T]) Remove(c T) {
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

// Largest is the source with the most connections; of several the one that came first.
func (w *Crowd[T]) Largest() (from netip.Addr, n int) {
	for _, x := range w.list {
		if w.of[x.from] > n {
			from, n = x.from, w.of[x.from]
		}
	}
	return from, n
}

// Oldest is the first connection of a source; the zero value if it has none.
func (w *Crowd[T]) Oldest(from netip.Addr) (c T) {
	for _, x := range w.list {
		if x.from == from {
			return x.conn
		}
	}
	return c
}
