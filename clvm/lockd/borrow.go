package lockd

import (
	"context"
	"errors"
	"strings"

	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

// Blockhouse's own commands do not need "vgchange --lockstart". If a group is not started on their
// host, they borrow it, which starts it temporarily. A borrowed group counts as started. It stays
// started if the server exits before the commands do, because their locks outlive the server.

// borrow keeps a group started until the session's command exits.
func (se *session) borrow(m message) (*group, error) {
	of := Started{Name: m.text("vg_name"), UUID: m.text("vg_uuid"), Args: m.text("vg_lock_args")}
	switch g, err := se.s.group(of.Name); {
	case err == nil && se.borrowed[g]:
		return g, nil
	case of.Name == "":
		return nil, invalid
	case !se.s.ours(of.Args):
		return nil, badArgs
	}
	g := se.s.startTemporarily(of)
	se.borrowed[g] = true
	return g, nil
}

// startTemporarily starts a group temporarily, unless it is already started, and counts one more
// borrower.
func (s *Server) startTemporarily(of Started) *group {
	s.mu.Lock()
	defer s.mu.Unlock()
	g := s.groups[Space(of.Name)]
	if g == nil {
		g = s.newGroup(of)
		g.lent = true
		s.groups[g.space] = g
		s.save()
	}
	g.users++
	return g
}

// releaseTemporary counts one borrower less, and stops a temporarily started group after the last
// one. If LVM2 has begun to use the group in the meantime, it becomes a normally started group.
func (s *Server) releaseTemporary(g *group) {
	s.mu.Lock()
	g.users--
	if g.users > 0 || !g.lent || s.groups[g.space] != g {
		s.mu.Unlock()
		return
	}
	if g.needed() {
		g.lent = false
		s.mu.Unlock()
		return
	}
	delete(s.groups, g.space)
	s.save()
	s.mu.Unlock()
	g.stop()
}

// needed reports whether a command or an active volume holds a lock in the group.
func (g *group) needed() bool {
	g.mu.Lock()
	n := len(g.held)
	g.mu.Unlock()
	return n > 0 || g.active()
}

// checkNotStarted releases the group's lock and returns an error if any host has started the group.
// It is used by commands that are about to remove the group or its name.
func (se *session) checkNotStarted(ctx context.Context, g *group) error {
	j, err := g.currentConn()
	var on []string
	if err == nil {
		on, err = g.otherHosts(ctx, j)
	}
	if se.s.started(g) {
		on = append(on, se.s.o.Node)
	}
	if err == nil && len(on) == 0 {
		return nil
	}
	if err == nil {
		se.blocked, err = "its lockspace is started on "+strings.Join(on,
			", ")+"; run "+advice.Shell("vgchange --lockstop %s", g.Name)+" there", inUse
	}
	return errors.Join(err, se.unlock(g, g.resource()))
}

// started reports whether a group was started explicitly, and not merely borrowed.
func (s *Server) started(g *group) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return !g.lent
}
