package multipath

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"net"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/initiator"
	"github.com/blockhouse-san/blockhouse/internal/retry"
	"github.com/blockhouse-san/blockhouse/scsi"
)

// A path is marginal while it has been lost at least flapsMost times within the last flapsIn.
const (
	flapsMost = 4
	flapsIn   = time.Minute
)

// silence is the time after which a Blockhouse target executes no more commands from a connection
// that the initiator has abandoned. The target pings after 1 s and resets the connection after
// another second. A storage worker that was paused resets all its connections before it reads from
// them again.
const silence = 3 * time.Second

// grace is how long to wait for outstanding responses from a port that no longer serves the logical
// unit.
const grace = 100 * time.Millisecond

// path is one route to the logical unit. The fields from leg onward are guarded by Device.mu.
type path struct {
	d     *Device
	index int
	to    Target
	kick  chan struct{} // requests an immediate check
	dials int           // consecutive failed dials

	leg       *pathSession // nil: not logged in
	state     scsi.AccessState
	preferred bool
	tried     bool  // at least one login has succeeded or failed
	err       error // why it is not usable
	inFlight  int   // calls
	bytes     int64 // load of the calls in flight
	speed     float64
	losses    int
	flaps     []time.Time
	// shut records, by portal group tag, when the path's earlier sessions with that portal group
	// were last known to be terminated at the target.
	shut map[uint16]time.Time
	// powerOn is when the target last reported 29/00 to any session of the path. Device.mu guards
	// it.
	powerOn time.Time
}

// pathSession is one session of a path.
type pathSession struct {
	p     *path
	s     *initiator.Session
	dev   *initiator.Device
	group uint16 // target port group, by VPD page 83h
	ours  bool   // the target is a Blockhouse target
	moved chan struct{}

	// guarded by Device.mu
	size    int64
	lostAt  time.Time
	alive   time.Time // send time of the latest command that the target completed
	deposed time.Time // when another port was first seen to have taken over
}

var errNotYet = errors.New("not connected yet")

func (p *path) usableLocked() bool { return p.leg != nil && p.err == nil && active(p.state) }

func (p *path) whyLocked() error {
	switch {
	case p.err != nil:
		return p.err
	case p.leg == nil:
		return errNotYet
	}
	return fmt.Errorf("the target port's ALUA state is %s", p.state)
}

func (p *path) marginalLocked(now time.Time) bool {
	for len(p.flaps) > 0 && now.Sub(p.flaps[0]) > flapsIn {
		p.flaps = p.flaps[1:]
	}
	return len(p.flaps) >= flapsMost
}

// run keeps the path logged in until the device is closed.
func (p *path) run() {
	d := p.d
	backoff := retry.Backoff{First: hurry, Max: d.o.CheckInterval}
	for d.ctx.Err() == nil {
		l, err := p.connect()
		if err != nil {
			d.mu.Lock()
			first := !p.tried || p.err == nil
			p.tried, p.err = true, err
			d.changeLocked()
			d.mu.Unlock()
			if first && d.ctx.Err() == nil {
				d.o.Logger.Warn("path is down", p.fields(zap.Error(err))...)
			}
			if d.waiting.Load() > 0 {
				backoff.Reset()
			}
			p.sleep(backoff.Next())
			continue
		}
		backoff.Reset()
		p.monitor(l)
	}
}

func (p *path) fields(more ...zap.Field) []zap.Field {
	return append([]zap.Field{zap.String("portal", p.to.Portal), zap.String("iqn", p.to.IQN),
		zap.Uint16("lun", uint16(p.to.LUN))}, more...)
}

// sleep waits for t, or until the path is needed if that is sooner.
func (p *path) sleep(t time.Duration) {
	least := time.NewTimer(min(t, hurry))
	defer least.Stop()
	select {
	case <-least.C:
	case <-p.d.ctx.Done():
		return
	}
	if t <= hurry {
		return
	}
	rest := time.NewTimer(t - hurry)
	defer rest.Stop()
	select {
	case <-rest.C:
	case <-p.kick:
	case <-p.d.ctx.Done():
	}
}

// session returns the path's login configuration, which is the same for any portal.
func (p *path) session() initiator.Config {
	c := p.d.o.Session
	c.Path += uint16(p.index)
	dial := c.Dial
	if dial == nil {
		dial = (&net.Dialer{}).DialContext
	}
	// A host that is down does not respond at all. Limit the dial time, because the host may return
	// long before the kernel retransmits the SYN.
	limit := retry.Delay(time.Second, c.LoginTimeout, min(p.dials, 8))
	c.Dial = func(ctx context.Context, network, address string) (net.Conn, error) {
		ctx, cancel := context.WithTimeout(ctx, limit)
		defer cancel()
		conn, err := dial(ctx, network, address)
		if err != nil {
			p.dials++
			return nil, err
		}
		p.dials = 0
		if t, ok := conn.(interface{ SetLinger(seconds int) error }); ok {
			// Discard unsent data on close, so that it is not delivered after the path has been
			// abandoned.
			_ = t.SetLinger(0)
		}
		return conn, nil
	}
	return c
}

// connect logs in and verifies that the path leads to the expected logical unit.
func (p *path) connect() (*pathSession, error) {
	d := p.d
	if !d.o.careless {
		p.reinstate()
	}
	s, err := initiator.Login(d.ctx, p.to.Portal, p.to.IQN, p.session())
	if err != nil {
		return nil, err
	}
	p.recordSessionsEnded(s.TPGT())
	l := &pathSession{p: p, s: s, moved: make(chan struct{}, 1)}
	ctx, cancel := context.WithTimeout(d.ctx, d.o.Session.LoginTimeout)
	defer cancel()
	if err := l.identify(ctx); err != nil {
		s.Cut()
		return nil, err
	}
	i := l.dev.Info()
	d.mu.Lock()
	l.size = i.Size
	if known := d.info.Load(); known == nil || known.Size < i.Size { // it may have grown while no path was up
		d.info.Store(&i)
	}
	p.state, p.err = scsi.AccessTransitioning, nil // makes check query the state
	d.mu.Unlock()
	p.check(l)
	d.mu.Lock()
	p.leg, p.tried = l, true
	state, err := p.state, p.err
	d.changeLocked()
	d.mu.Unlock()
	d.o.Logger.Info("path is up", p.fields(zap.Stringer("state", state), zap.Error(err))...)
	return l, nil
}

// recordSessionsEnded records that no command from an earlier session of this path with the portal
// group can still execute.
func (p *path) recordSessionsEnded(group uint16) {
	p.d.mu.Lock()
	defer p.d.mu.Unlock()
	if p.shut == nil {
		p.shut = map[uint16]time.Time{}
	}
	p.shut[group] = time.Now()
	p.d.changeLocked()
}

// reinstate makes the target terminate this path's lost session. It logs in with this path's ISID
// at the portal of another path in the same portal group, because this path's own portal may stay
// unreachable for a long time.
func (p *path) reinstate() {
	d := p.d
	d.mu.Lock()
	var via []*pathSession
	for _, q := range d.mu.paths {
		if q == p || q.leg == nil || q.to.IQN != p.to.IQN {
			continue
		}
		if lost, ok := p.shut[q.leg.s.TPGT()]; ok && lost.IsZero() {
			via = append(via, q.leg)
		}
	}
	d.mu.Unlock()
	for _, l := range via {
		s, err := initiator.Login(d.ctx, l.p.to.Portal, p.to.IQN, p.session())
		if err != nil {
			continue
		}
		p.recordSessionsEnded(s.TPGT())
		d.o.Logger.Info("lost session terminated through another portal", p.fields(zap.String("via", l.p.to.Portal))...)
		_ = s.Close()
		return
	}
}

// identify opens the logical unit and checks that it is the same as on the other paths.
func (l *pathSession) identify(ctx context.Context) error {
	d := l.p.d
	attend := func(c scsi.ASC) {
		if c == scsi.ASCPowerOn {
			d.mu.Lock()
			l.p.powerOn = time.Now()
			d.mu.Unlock()
		}
		if c == scsi.ASCAsymmetricAccessChanged {
			select {
			case l.moved <- struct{}{}:
			default:
			}
			d.wakePaths()
		}
	}
	var err error
	if l.dev, err = l.s.OpenPath(ctx, l.p.to.LUN, initiator.PathOptions{OnAttention: attend}); err != nil {
		return err
	}
	inq, err := l.dev.Inquiry(ctx)
	if err != nil {
		return err
	}
	l.ours = strings.TrimSpace(inq.Vendor) == vendor
	ds, err := l.dev.Identify(ctx)
	if err != nil {
		return err
	}
	id := Designator(ds)
	if id == "" {
		return errors.New("cannot verify the identity of the logical unit: VPD page 83h has no designator")
	}
	l.group = l.s.TPGT()
	for _, x := range ds {
		if x.Assoc == scsi.AssocPort && x.Type == scsi.DesignatorTPG && len(x.Value) == 4 {
			l.group = uint16(x.Value[2])<<8 | uint16(x.Value[3])
		}
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.mu.id == "" {
		d.mu.id, d.mu.vendor = id, strings.TrimSpace(inq.Vendor)
	}
	if d.mu.id != id {
		return fmt.Errorf("the path leads to a different logical unit: found %s, expected %s", id, d.mu.id)
	}
	return nil
}

// Designator returns the best available identifier of the logical unit that all its ports share.
func Designator(ds []scsi.Designator) string {
	for _, k := range []struct {
		typ  uint8
		name string
	}{{scsi.DesignatorNAA, "naa"}, {scsi.DesignatorEUI64, "eui"}, {scsi.DesignatorUUID, "uuid"},
		{scsi.DesignatorSCSIName, "name"}, {scsi.DesignatorT10, "t10"}} {
		best := ""
		for _, d := range ds {
			if v := hex.EncodeToString(d.Value); d.Assoc == scsi.AssocLU && d.Type == k.typ && len(v) > len(best) {
				best = v
			}
		}
		if best != "" {
			return k.name + "." + best
		}
	}
	return ""
}

// monitor checks the path periodically until its session ends.
func (p *path) monitor(l *pathSession) {
	d := p.d
	last := time.Now()
	for {
		wait := d.o.CheckInterval
		if d.waiting.Load() > 0 {
			wait = hurry
		}
		t := time.NewTimer(wait)
		select {
		case <-t.C:
		case <-p.kick:
			t.Stop()
			// Limit the rate, because many calls may request a check at once.
			if gap := hurry/5 - time.Since(last); gap > 0 {
				time.Sleep(gap)
			}
		case <-l.s.Done():
			t.Stop()
			p.lost(l)
			return
		case <-d.ctx.Done():
			t.Stop()
			d.mu.Lock()
			p.leg = nil
			d.mu.Unlock()
			if err := l.s.Close(); err != nil {
				d.o.Logger.Debug("logout failed", p.fields(zap.Error(err))...)
			}
			return
		}
		p.check(l)
		last = time.Now()
	}
}

func (p *path) lost(l *pathSession) {
	d := p.d
	why := l.s.Err()
	d.mu.Lock()
	now := time.Now()
	p.leg, p.err, l.lostAt = nil, why, now
	p.losses++
	p.flaps = append(p.flaps, now)
	marginal := p.marginalLocked(now)
	p.shut[l.s.TPGT()] = time.Time{} // the lost session may still be alive at the target
	d.changeLocked()
	d.mu.Unlock()
	d.o.Logger.Warn("path was lost", p.fields(zap.Bool("marginal", marginal), zap.Error(why))...)
}

// check tests whether the port serves I/O and, if needed, queries the states of all port groups.
func (p *path) check(l *pathSession) {
	d := p.d
	ctx, cancel := context.WithTimeout(d.ctx, d.o.Session.NopInterval+d.o.Session.NopTimeout)
	defer cancel()
	sent := time.Now()
	ready := l.dev.Ready(ctx)
	d.mu.Lock()
	d.sizeLocked(l, l.dev.Info()) // the only place where an idle device notices a resize
	if ready == nil {
		l.alive = sent
	}
	ask := !active(p.state) || ready != nil || p.err != nil || d.waiting.Load() > 0
	d.mu.Unlock()
	select {
	case <-l.moved:
		ask = true
	default:
	}
	if !ask {
		return
	}
	gs, err := l.dev.PortGroups(ctx)
	if l.s.Err() != nil {
		return // keep handles the lost session
	}
	state, preferred := scsi.AccessOptimized, false // default for a target without port groups
	for _, g := range gs {
		if g.Group == l.group {
			state, preferred = g.State, g.Preferred
		}
	}
	var why error
	switch s, ok := notReady(ready); {
	case ready == nil && err != nil && isFinalError(err, false):
		// The target does not support REPORT TARGET PORT GROUPS.
	case ready == nil:
		why = err
	case ok:
		state = s
	default:
		// TEST UNIT READY failed without giving an access state. Treat the path as unusable even if
		// the port reports that it is active.
		why = ready
	}
	i := l.dev.Info()
	d.mu.Lock()
	changed := p.state != state || p.preferred != preferred || (p.err == nil) != (why == nil)
	p.state, p.preferred, p.err = state, preferred, why
	d.sizeLocked(l, i)
	if active(state) && why == nil && l.ours {
		d.servesLocked(l, gs, sent)
	}
	if changed {
		d.changeLocked()
	}
	d.mu.Unlock()
	if changed {
		d.o.Logger.Info("path state changed", p.fields(zap.Stringer("state", state), zap.Error(why))...)
	}
}

// notReady returns the access state that a NOT READY error indicates, if any.
func notReady(err error) (scsi.AccessState, bool) {
	var s *scsi.Sense
	if !errors.As(err, &s) || s.Key != scsi.NotReady {
		return 0, false
	}
	switch s.Code {
	case scsi.ASCStandby:
		return scsi.AccessStandby, true
	case scsi.ASCUnavailable:
		return scsi.AccessUnavailable, true
	case scsi.ASCTransition:
		return scsi.AccessTransitioning, true
	}
	return 0, false
}

// servesLocked processes the port group states gs, which the port that serves the logical unit
// reported at time sent or later. Commands that were sent to an inactive port and have not executed
// yet never will. If a path to such a port still has commands outstanding after the grace period,
// its session is dropped.
func (d *Device) servesLocked(l *pathSession, gs []scsi.PortGroup, sent time.Time) {
	for _, g := range gs {
		if g.Group == l.group || active(g.State) {
			continue
		}
		if d.mu.deposed == nil {
			d.mu.deposed = map[uint16]time.Time{}
		}
		if d.mu.deposed[g.Group].Before(sent) {
			d.mu.deposed[g.Group] = sent
		}
	}
	for _, p := range d.mu.paths {
		o := p.leg
		if o == nil || o == l || !o.ours {
			continue
		}
		switch at := d.mu.deposed[o.group]; {
		case !at.Equal(sent) || p.inFlight == 0:
			o.deposed = time.Time{}
		case o.deposed.IsZero():
			o.deposed = sent
		case sent.Sub(o.deposed) >= grace:
			o.deposed = time.Time{}
			d.wg.Go(o.s.Cut)
		}
	}
	if d.waiting.Load() > 0 {
		d.changeLocked()
	}
}

// demote takes the path out of use if err shows that its port does not currently serve I/O, and
// reports whether err shows that. The next check may restore the path.
func (l *pathSession) demote(err error) bool {
	d, p := l.p.d, l.p
	s, ok := notReady(err)
	d.mu.Lock()
	if ok && p.leg == l {
		p.state = s
	}
	d.mu.Unlock()
	d.wakePaths()
	return ok
}

// waitSessionGone waits until no command of the lost session l can execute at the target, and then
// returns true. It returns false when the device's context is canceled. If limit is not nil, it
// also returns false when limit fires or shortly after Close is called, because Close waits for the
// caller.
func (d *Device) waitSessionGone(l *pathSession, limit <-chan time.Time) bool {
	<-l.s.Done()
	d.waiting.Add(1)
	defer d.waiting.Add(-1)
	after := d.o.Silence
	if after == 0 && l.ours {
		after = silence
	}
	var closing <-chan struct{}
	if limit != nil {
		closing = d.closing
	}
	var calm <-chan time.Time
	for {
		d.mu.Lock()
		changed := d.mu.changed
		// The path's own goroutine may not have noticed the loss yet.
		at := l.lostAt
		known := !at.IsZero()
		ok := known && (l.p.shut[l.s.TPGT()].After(at) || l.ours && d.mu.deposed[l.group].After(at))
		d.mu.Unlock()
		if ok {
			return true
		}
		if known && calm == nil && after > 0 {
			t := time.NewTimer(after - time.Since(at))
			defer t.Stop()
			calm = t.C
		}
		l.p.wake()
		select {
		case <-changed:
		case <-calm:
			return true
		case <-limit:
			return false
		case <-closing:
			closing, limit = nil, time.After(d.o.drain)
		case <-d.ctx.Done():
			return false
		}
	}
}

func (p *path) wake() {
	select {
	case p.kick <- struct{}{}:
	default:
	}
}
