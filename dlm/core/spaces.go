package core

import "errors"

// ErrExists is returned by an exclusive Open if a lockspace with that name is already open.
var ErrExists = errors.New("the lockspace already exists")

// Force determines which locks prevent a lockspace from being closed.
type Force uint8

// The levels of force.
const (
	IfUnused   Force = iota // close only if no node has a lock
	IfNotOurs               // close only if no client on this node has a lock
	Regardless              // always close; holders lose their locks
)

// Spaces holds the lockspaces of a node, by name.
type Spaces struct{ open map[string]*opened }

type opened struct {
	space *Space
	users int
}

// Open returns the named lockspace, and creates it if necessary. If exclusive is true, the
// lockspace must not exist yet. Each Open must be paired with a Close.
func (s *Spaces) Open(name string, exclusive bool, c Config) (*Space, error) {
	if len(name) == 0 || len(name) > MaxName || c.Node == 0 ||
		c.ValueLen < 0 || c.ValueLen > MaxValue || c.ValueLen%8 != 0 {
		return nil, ErrInvalid
	}
	o := s.open[name]
	switch {
	case o == nil:
		o = &opened{space: New(c)}
		if s.open == nil {
			s.open = map[string]*opened{}
		}
		s.open[name] = o
	case exclusive:
		return nil, ErrExists
	}
	o.users++
	return o.space, nil
}

// Close releases a reference to a lockspace. The last Close removes the lockspace, or returns
// ErrBusy if there are locks that force does not override.
func (s *Spaces) Close(name string, force Force) error {
	o := s.open[name]
	switch {
	case o == nil:
		return ErrNotFound
	case o.users > 1:
		o.users--
		return nil
	case o.space.held(force):
		return ErrBusy
	}
	delete(s.open, name)
	return nil
}

func (s *Space) held(force Force) bool {
	for i := uint32(1); i <= s.locks.used && force != Regardless; i++ {
		if l := s.locks.at(i); l.res != 0 && (force == IfUnused || l.peer == 0) {
			return true
		}
	}
	return false
}
