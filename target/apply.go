package target

import (
	"context"
	"errors"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/blockhouse-san/blockhouse/iscsi"
	"github.com/blockhouse-san/blockhouse/scsi"
)

// change is the plan of one Apply: the desired configuration, and its consequences for sessions and
// logical units. Steps that may wait for a disk run after Server.mu is released.
type change struct {
	s        *Server
	want     map[string]*Target     // new or changed targets, by normalized name
	kept     map[*servedTarget]bool // unchanged targets
	sessions map[*servedTarget][]*session
	units    map[string]*logicalUnit // by volume
	entries  int                     // of all LUN maps

	drop, fenced, announce []*session
	removals               []removal
	gone                   []*logicalUnit // no longer referenced by any LUN
	closing                []*listener
	recached               []*logicalUnit // whose write cache was turned off
}

// removal is a logical unit that was removed from a session. Its commands are dismissed.
type removal struct {
	sess *session
	u    *logicalUnit
}

// removalGrace is how long the commands of a removed unit may stay in its backend before their
// session is reset. Only the loss of the session makes the initiator send them on another path before
// its timeout.
const removalGrace = time.Second

// execute dismisses the commands, and calls done when they have left the backend.
func (r removal) execute(done func()) {
	left := make(chan struct{})
	g := &group{done: func() {
		close(left)
		done()
	}}
	n := r.sess.dismissInto(g, func(t *task) bool { return t.lu == r.u })
	if g.release(); n == 0 {
		return
	}
	r.sess.srv.wg.Go(func() {
		timer := time.NewTimer(removalGrace)
		defer timer.Stop()
		select {
		case <-left:
		case <-timer.C:
			r.sess.end(errReconfigured)
		}
	})
}

var errReconfigured = errors.New("the target's configuration changed")

// Apply makes the server serve c. If a portal cannot be opened, nothing is changed, unless the
// portal is optional, in which case everything else is applied. A removed portal accepts no new
// connections, but its existing connections stay open. When Apply returns, LUNs that were removed
// or remapped have no commands left in the backend, so their devices may be closed.
func (s *Server) Apply(c Config) error {
	drained, err := s.Reconfigure(c)
	if err == nil {
		<-drained
	}
	return err
}

// Reconfigure is like Apply but does not wait for backends. The server serves c when it returns,
// and closes drained when the commands that c aborted have left their backends. Until then,
// Draining lists their volumes, and later configurations can be applied.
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
	ch.setAddresses(c.Addresses)
	ch.replaceUnits(told)

	s.discovery, s.unopened = c.Discovery, unopened
	s.floating, s.refuse = slices.Clone(c.Floating), slices.Clone(c.Refuse)
	ch.setCut(c.Cut)
	ch.setPortals(s.wanted(&c), opened)
	s.mu.Unlock()

	return ch.execute(), nil
}

// unchanged returns, for each target of c, the served target if its configuration is the same, or
// else nil. The caller holds Server.mu, as it does for all functions below except execute.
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

// changeTo splits the targets of c into changed and unchanged ones, and drops the targets that are
// not in c.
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
		t := c.Targets[i].clone() // the caller may modify its copy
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

// makeUnits creates or reuses one logical unit per volume, shared by all targets. It returns the
// unit attention to raise for each unit whose access state has changed.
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
			u := ch.units[l.Volume] // may also belong to an unchanged target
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
			next := s.newUnit(*l)
			if u != nil && u.placeholder {
				next.size.Store(u.size.Load()) // so that a different capacity is announced
				told[next] = scsi.ASCAsymmetricAccessChanged
				if l.Serving.PowerLost {
					told[next] = scsi.ASCPowerOn
				}
			}
			ch.units[l.Volume] = next
		}
	}
	return told
}

// uncached returns the volumes that have NoCache in any of their LUNs, which share one logical
// unit.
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

// newUnit creates a logical unit. If l has no Reservations, the unit inherits the reservations that
// the volume previously had on this server.
func (s *Server) newUnit(l LUN) *logicalUnit {
	if l.Reservations == nil {
		if s.local[l.Volume] == nil {
			s.local[l.Volume] = NewLocal()
		}
		l.Reservations = s.local[l.Volume]
	}
	u := newLogicalUnit(&l, &s.wg)
	// A write that hangs in the disk must not land after a newer one of the next unit (SAFETY
	// §4.4).
	if old := s.lus[l.Volume]; old != nil {
		u.ranges = old.ranges
	} else if d := s.draining[l.Volume]; d != nil {
		u.ranges = d.ranges
	}
	return u
}

// recheck drops the sessions of unchanged targets whose initiators may no longer log in. That
// permission does not depend on the target's configuration alone.
func (ch *change) recheck() {
	for n, ss := range ch.sessions {
		if !ch.kept[n] {
			continue
		}
		t := n.conf.Load()
		for _, sess := range ss {
			if !sess.allowed(&t.ACL) || !ch.s.staysAuthorized(sess, t) {
				ch.drop = append(ch.drop, sess)
			}
		}
	}
}

// setTarget installs a target's configuration and LUN map.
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
		case !sess.allowed(&t.ACL) || !s.staysAuthorized(sess, t):
			ch.drop = append(ch.drop, sess)
		case changed:
			for _, u := range n.units() {
				sess.queueAttention(u, scsi.ASCReportedLunsChanged)
			}
			ch.announce = append(ch.announce, sess)
		}
	}
}

// mapLUNs builds the LUN map of a target. changed reports that LUNs were added or removed. reset
// reports that a LUN was remapped, so all sessions must be reset.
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
			reset = reset || !luns[l.Number].opens(o)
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

// replaceUnits replaces the old logical units with the new ones, and queues unit attentions for the
// changes.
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
			ch.queueAttentions(u, scsi.ASCCapacityChanged)
		}
		if code := told[u]; code != 0 {
			ch.queueAttentions(u, code)
		}
	}
}

func (ch *change) queueAttentions(u *logicalUnit, code scsi.ASC) {
	for n, ss := range ch.sessions {
		if !n.has(u) {
			continue
		}
		for _, sess := range ss {
			sess.queueAttention(u, code)
		}
	}
}

// setCut denies access to fenced initiators, and readmits those that are no longer listed.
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

// setPortals starts accepting connections on the newly opened portals.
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

// execute executes the plan. It returns a channel that is closed when no aborted command is left
// in a backend.
func (ch *change) execute() <-chan struct{} {
	s := ch.s
	for _, l := range ch.closing {
		_ = l.l.Close()
		<-l.done
	}
	for _, sess := range ch.announce { // even if no unit is left to report a unit attention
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
	// End the sessions first, so that they get no response that makes them repeat a command.
	for _, sess := range ch.drop {
		sess.end(errReconfigured)
		for _, u := range sess.busyUnits() {
			sess.abort(func(t *task) bool { return t.lu == u }, s.beginDrain(u, &all))
		}
		all.Go(func() { <-sess.drained })
	}
	// Do not wait for fenced sessions. CutInitiator waits for their I/O in a stuck disk, and the
	// other volumes continue.
	for _, sess := range ch.fenced {
		sess.end(errCut)
	}
	for _, r := range ch.removals {
		r.execute(s.beginDrain(r.u, &all))
	}
	drained := make(chan struct{})
	s.wg.Go(func() {
		all.Wait()
		close(drained)
	})
	return drained
}
