package target

import (
	"context"
	"errors"
	"maps"
	"net/netip"
	"slices"
	"sync"

	"github.com/blockhouse-san/blockhouse/iscsi"
	"github.com/blockhouse-san/blockhouse/scsi"
)

// change is one Apply: first what is wanted, then what follows from it for sessions and
// logical units. What may wait for a disk is carried out after Server.mu is free.
type change struct {
	s        *Server
	want     map[string]*Target     // new or other ones, by normalized name
	kept     map[*servedTarget]bool // configured as before
	sessions map[*servedTarget][]*session
	units    map[string]*logicalUnit // by volume
	entries  int                     // of all LUN maps

	drop, fenced, announce []*session
	removals               []removal
	gone                   []*logicalUnit // nothing points to them any more
	closing                []*listener
	recached               []*logicalUnit // whose write cache was turned off
}

// removal is a logical unit that a session sees no longer: its commands end.
type removal struct {
	sess *session
	u    *logicalUnit
}

var errReconfigured = errors.New("the target's configuration changed")

// Apply makes the server serve c. On an error of a portal nothing was changed,
// unless the portal is optional: then everything else was. A portal that is gone
// takes no connection any more; the ones that came through it stay.
// When it returns, entries that are gone, or point elsewhere, have no command in
// the backend any more: their devices may be closed.
func (s *Server) Apply(c Config) error {
	drained, err := s.Reconfigure(c)
	if err == nil {
		<-drained
	}
	return err
}

// Reconfigure is Apply without the wait for a backend. The server serves c when it returns, and
// closes drained when the commands that c has ended have left their backends. Until then Draining
// names their volumes, and later configurations can be applied.
func (s *Server) Reconfigure(c Config) (drained <-chan struct{}, err error) {
	s.applyMu.Lock()
	defer s.applyMu.Unlock()
	s.mu.Lock()
	closed, kept := s.closed, s.unchanged(&c)
	s.mu.Unlock()
	if err := c.validate(kept); err != nil {
		return nil, err
	}
	if closed {
		return nil, ErrClosed
	}

	opened, unopened, err := s.listen(&c)
	if err != nil {
		return nil, err
	}

	s.mu.Lock()
	ch := s.changeTo(&c, kept)
	told := ch.makeUnits()
	for name, t := range ch.want {
		ch.setTarget(name, t)
	}
	ch.recheck()
	ch.replaceUnits(told)

	s.discovery, s.unopened = c.Discovery, unopened
	s.floating, s.refuse = slices.Clone(c.Floating), slices.Clone(c.Refuse)
	ch.setCut(c.Cut)
	ch.setPortals(s.wanted(&c), opened)
	s.mu.Unlock()

	return ch.carryOut(), nil
}

// unchanged are the targets of c that are served as c has them; nil for the others. Server.mu is
// held, as in what follows, but carryOut.
func (s *Server) unchanged(c *Config) []*servedTarget {
	out := make([]*servedTarget, len(c.Targets))
	for i := range c.Targets {
		t := &c.Targets[i]
		if n := s.targets[iscsi.NormalizeName(t.IQN)]; n != nil && n.conf.Load().same(t) {
			out[i] = n
		}
	}
	return out
}

// changeTo sorts out what c wants, and drops the targets that it does not have.
func (s *Server) changeTo(c *Config, kept []*servedTarget) *change {
	s.own = map[string]Account{}
	for name, a := range c.Own {
		s.own[iscsi.NormalizeName(name)] = a
	}

	ch := &change{s: s, want: map[string]*Target{}, kept: make(map[*servedTarget]bool, len(kept)),
		sessions: map[*servedTarget][]*session{}}
	for i := range c.Targets {
		if n := kept[i]; n != nil {
			ch.kept[n] = true
			continue
		}
		t := c.Targets[i].clone() // the caller keeps its own
		ch.want[iscsi.NormalizeName(t.IQN)] = t
	}
	for _, sess := range s.sessions {
		if sess.tgt != nil {
			ch.sessions[sess.tgt] = append(ch.sessions[sess.tgt], sess)
		}
	}

	for name, n := range s.targets {
		if !ch.kept[n] && ch.want[name] == nil {
			ch.drop = append(ch.drop, ch.sessions[n]...)
			delete(s.targets, name)
		}
	}
	return ch
}

// makeUnits makes or keeps the logical units by volume, so that all targets share them, and
// returns what is to be told of those whose access has changed.
func (ch *change) makeUnits() (told map[*logicalUnit]scsi.ASC) {
	s := ch.s
	ch.units, told = make(map[string]*logicalUnit, len(s.lus)+1), map[*logicalUnit]scsi.ASC{}
	for n := range ch.kept {
		for _, e := range n.list {
			ch.units[e.lu.volume] = e.lu
		}
		ch.entries += len(n.list)
	}

	seen, uncached := map[string]bool{}, ch.uncached()
	for _, t := range ch.want {
		for _, lun := range t.LUNs {
			if seen[lun.Volume] {
				continue
			}
			seen[lun.Volume], lun.NoCache = true, uncached[lun.Volume]
			l := &lun
			u := ch.units[l.Volume] // also of a target that stays as it is
			if u == nil {
				u = s.lus[l.Volume]
			}
			if u != nil && (ch.units[l.Volume] != nil || u.same(l)) {
				if code := u.access(l); code != 0 {
					told[u] = code
				}
				if l.NoCache && u.mode.forbidCache() {
					ch.recached = append(ch.recached, u)
				}
				ch.units[l.Volume] = u
				continue
			}
			ch.units[l.Volume] = s.newUnit(*l)
		}
	}
	return told
}

// uncached returns the volumes that have NoCache in any of their LUNs, which share one logical unit.
func (ch *change) uncached() map[string]bool {
	volumes := map[string]bool{}
	add := func(t *Target) {
		for i := range t.LUNs {
			if t.LUNs[i].NoCache {
				volumes[t.LUNs[i].Volume] = true
			}
		}
	}
	for n := range ch.kept {
		add(n.conf.Load())
	}
	for _, t := range ch.want {
		add(t)
	}
	return volumes
}

// newUnit makes a logical unit. Without reservations of its own it has those that the volume had
// here before.
func (s *Server) newUnit(l LUN) *logicalUnit {
	if l.Reservations == nil {
		if s.local[l.Volume] == nil {
			s.local[l.Volume] = NewLocal()
		}
		l.Reservations = s.local[l.Volume]
	}
	u := newLogicalUnit(&l, &s.wg)
	// A write that hangs in the disk must not land after a newer one of the next unit (SAFETY §4.4).
	if old := s.lus[l.Volume]; old != nil {
		u.ranges = old.ranges
	} else if d := s.draining[l.Volume]; d != nil {
		u.ranges = d.ranges
	}
	return u
}

// recheck ends the sessions of other targets whose initiators may not log in any more: that does
// not depend on their target alone.
func (ch *change) recheck() {
	for n, ss := range ch.sessions {
		if !ch.kept[n] {
			continue
		}
		t := n.conf.Load()
		for _, sess := range ss {
			if !sess.allowed(&t.ACL) || !ch.s.stays(sess, t) {
				ch.drop = append(ch.drop, sess)
			}
		}
	}
}

// setTarget gives a target its configuration and LUN map.
func (ch *change) setTarget(name string, t *Target) {
	s := ch.s
	n := s.targets[name]
	if n == nil {
		n = &servedTarget{iqn: name, removed: map[scsi.LUN]uint64{}}
		n.luns.Store(&map[scsi.LUN]*entry{})
		s.targets[name] = n
	}

	luns, changed, reset := ch.mapLUNs(n, t)
	if oc := n.conf.Load(); oc != nil && oc.TPGT != t.TPGT {
		reset = true
	}
	n.conf.Store(t)
	n.luns.Store(&luns)
	n.list = slices.Collect(maps.Values(luns))

	if reset {
		ch.drop = append(ch.drop, ch.sessions[n]...)
		return
	}
	for _, sess := range ch.sessions[n] {
		switch {
		case !sess.allowed(&t.ACL) || !s.stays(sess, t):
			ch.drop = append(ch.drop, sess)
		case changed:
			for _, u := range n.units() {
				sess.attend(u, scsi.ASCReportedLunsChanged)
			}
			ch.announce = append(ch.announce, sess)
		}
	}
}

// mapLUNs makes the LUN map of a target. changed: numbers came or went; reset: one means
// something else than before, so that no session may go on.
func (ch *change) mapLUNs(n *servedTarget, t *Target) (luns map[scsi.LUN]*entry, changed, reset bool) {
	s, old := ch.s, *n.luns.Load()
	luns = make(map[scsi.LUN]*entry, len(t.LUNs))
	for i := range t.LUNs {
		l := &t.LUNs[i]
		u, o := ch.units[l.Volume], old[l.Number]
		if o != nil && o.gen == l.Generation && o.lu == u && o.readOnly == l.ReadOnly {
			luns[l.Number] = o
			continue
		}
		luns[l.Number] = &entry{num: l.Number, gen: l.Generation, lu: u, readOnly: l.ReadOnly,
			stats: s.statsOf(n.iqn, l.Number, l.Volume)}
		if o != nil {
			reset = true
			continue
		}
		changed = true
		if at, ok := n.removed[l.Number]; ok {
			for _, sess := range ch.sessions[n] {
				if sess.seq <= at {
					ch.drop = append(ch.drop, sess)
				}
			}
		}
	}
	ch.entries += len(luns)

	for num, o := range old {
		if luns[num] != nil {
			continue
		}
		changed = true
		n.removed[num] = s.seq
		for _, sess := range ch.sessions[n] {
			ch.removals = append(ch.removals, removal{sess, o.lu})
		}
	}
	return luns, changed, reset
}

// replaceUnits takes the new logical units in the place of the old ones, and tells their
// sessions what has changed.
func (ch *change) replaceUnits(told map[*logicalUnit]scsi.ASC) {
	s := ch.s
	for v, u := range s.lus {
		if ch.units[v] == u {
			continue
		}
		// Everything that runs on the old unit ends before Apply returns.
		ch.gone = append(ch.gone, u)
		for _, sess := range s.sessions {
			ch.removals = append(ch.removals, removal{sess, u})
		}
	}
	s.lus = ch.units
	if len(s.stats) != ch.entries { // each entry has its own
		s.dropStats()
	}

	for _, u := range s.lus {
		if size := u.dev.Info().Size; u.size.Swap(size) != size {
			ch.tell(u, scsi.ASCCapacityChanged)
		}
		if code := told[u]; code != 0 {
			ch.tell(u, code)
		}
	}
}

func (ch *change) tell(u *logicalUnit, code scsi.ASC) {
	for n, ss := range ch.sessions {
		if !n.has(u) {
			continue
		}
		for _, sess := range ss {
			sess.attend(u, code)
		}
	}
}

// setCut shuts initiators out that were fenced, and lets in again who is not listed any more.
func (ch *change) setCut(cut map[string]uint64) {
	s, listed := ch.s, map[string]bool{}
	for name, epoch := range cut {
		name = iscsi.NormalizeName(name)
		listed[name] = true
		if s.cut[name] < epoch {
			s.cut[name] = epoch
		}
	}
	for name := range s.cut {
		if !listed[name] {
			delete(s.cut, name)
		}
	}

	for _, sess := range s.sessions {
		if _, ok := s.cut[sess.name]; ok {
			ch.fenced = append(ch.fenced, sess)
		}
	}
}

// setPortals begins to accept at the portals that were opened.
func (ch *change) setPortals(want []netip.AddrPort, opened map[netip.AddrPort]*listener) {
	s := ch.s
	for a, l := range s.listeners {
		if !slices.Contains(want, a) {
			delete(s.listeners, a)
			ch.closing = append(ch.closing, l)
		}
	}
	for a, l := range opened {
		s.listeners[a] = l
		s.wg.Add(1)
		go s.accept(l)
	}
}

// carryOut does what follows, and returns a channel that is closed when no command that ends is in
// a backend.
func (ch *change) carryOut() <-chan struct{} {
	s := ch.s
	for _, l := range ch.closing {
		_ = l.l.Close()
		<-l.done
	}
	for _, sess := range ch.announce { // also where no unit is left to carry an attention
		sess.announce(scsi.Check(scsi.UnitAttention, scsi.ASCReportedLunsChanged))
	}

	var all sync.WaitGroup
	for _, u := range ch.gone {
		done := s.beginDrain(u, &all)
		go func() {
			defer done()
			_ = u.stopSanitize(context.Background(), func(string) bool { return true })
		}()
	}
	for _, u := range ch.recached {
		all.Go(func() { s.announceCache(u) })
	}
	for _, r := range ch.removals {
		unanswered := false
		r.sess.abort(func(t *task) bool {
			unanswered = unanswered || t.lu == r.u && t.state != stateDone
			return t.lu == r.u
		}, s.beginDrain(r.u, &all))
		// An aborted command gets no response. Only the loss of the session makes the initiator
		// send it on another path before its timeout.
		if unanswered && len(*r.sess.tgt.luns.Load()) == 0 {
			r.sess.end(errReconfigured)
		}
	}
	for _, sess := range ch.drop {
		sess.end(errReconfigured)
		for _, u := range sess.busyUnits() {
			sess.abort(func(t *task) bool { return t.lu == u }, s.beginDrain(u, &all))
		}
		all.Go(func() { <-sess.drained })
	}

	// Whoever was fenced is not waited for: what a stuck disk holds is CutInitiator's
	// to wait for, and the other volumes go on.
	for _, sess := range ch.fenced {
		sess.end(errCut)
	}
	drained := make(chan struct{})
	s.wg.Go(func() {
		all.Wait()
		close(drained)
	})
	return drained
}
