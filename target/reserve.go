package target

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/blockhouse-san/blockhouse/scsi"
	"github.com/blockhouse-san/blockhouse/target/pr"
)

func init() {
	for _, sa := range []int{scsi.SAReadKeys, scsi.SAReadReservation, scsi.SAReportCapabilities, scsi.SAReadFullStatus} {
		handle(scsi.OpPersistentReserveIn, sa, handler{run: runReserveIn, slow: true, unlocked: true})
	}
	for _, sa := range []int{scsi.SARegister, scsi.SAReserve, scsi.SARelease, scsi.SAClear, scsi.SAPreempt,
		scsi.SAPreemptAndAbort,
		scsi.SARegisterAndIgnoreKey, scsi.SARegisterAndMove} {
		handle(scsi.OpPersistentReserve, sa, handler{check: checkReserveOut, run: runReserveOut, slow: true})
	}
	for _, op := range []scsi.Opcode{scsi.OpReserve6, scsi.OpReserve10, scsi.OpRelease6, scsi.OpRelease10} {
		handle(op, scsi.NoSA, handler{check: checkReserve, run: runReserve, slow: true})
	}
}

// modeKeeper is implemented by the Reservations of a cluster. Their Snapshot must return the same
// pointer until the state changes, because every command checks it.
type modeKeeper interface {
	// KeepsModes reports whether pr.KindModes is accepted. Selected mode page values are then the
	// same on every node and survive restarts of all nodes. Once true, it stays true.
	KeepsModes() bool
}

// persister is implemented by Reservations whose registrations survive a power loss. Only those
// accept APTPL.
type persister interface{ Persistent() bool }

func persistent(r Reservations) bool {
	p, ok := r.(persister)
	return ok && p.Persistent()
}

func runReserveIn(x *exec) error {
	if err := x.refreshReservations(); err != nil {
		return err
	}
	s := x.lu.res.Snapshot()
	switch x.cdb.Cmd.SA {
	case scsi.SAReadKeys:
		x.reply(scsi.PRReadKeys(s.Generation, s.Keys()))
	case scsi.SAReadReservation:
		x.reply(scsi.PRReadReservation(s.Generation, s.HolderKey(), s.Type))
	case scsi.SAReportCapabilities:
		p := persistent(x.lu.res)
		x.reply((&scsi.PRCapabilities{SpecifyInitiator: true, AllTargetPorts: true, PersistThroughPower: p,
			PersistNowActive: p && s.APTPL, TypeMask: scsi.PRTypeMask}).Bytes())
	case scsi.SAReadFullStatus:
		x.reply(scsi.PRReadFullStatus(s.Generation, s.FullStatus()))
	}
	return nil
}

// refreshReservations waits until the unit's Snapshot has every change that has completed on any
// server.
func (x *exec) refreshReservations() error {
	r, ok := x.lu.res.(Replicated)
	if !ok {
		return nil
	}
	ctx, cancel := context.WithCancel(x.ctx)
	defer cancel()
	x.s.mu.Lock()
	x.onAbort = cancel
	if x.aborted { // a fence must not wait for the primary
		cancel()
	}
	x.s.mu.Unlock()
	if err := r.Refresh(ctx); err != nil {
		return fmt.Errorf("%w: %w", ErrNotReady, err)
	}
	return nil
}

func checkReserveOut(t *task) *scsi.Sense {
	switch t.cdb.Cmd.SA {
	case scsi.SAReserve, scsi.SARelease, scsi.SAPreempt, scsi.SAPreemptAndAbort:
		if t.cdb.Get(scsi.FScope) != 0 { // LU_SCOPE
			return scsi.InvalidField(&t.cdb, scsi.FScope)
		}
	}
	switch t.cdb.Cmd.SA {
	case scsi.SAReserve, scsi.SARelease:
		if !scsi.PRType(t.cdb.Get(scsi.FType)).Valid() {
			return scsi.InvalidField(&t.cdb, scsi.FType)
		}
	}
	if t.cdb.Get(scsi.FParamLen) < 24 {
		return scsi.Check(scsi.IllegalRequest, scsi.ASCParamListLength)
	}
	return nil
}

func runReserveOut(x *exec) error {
	b, err := x.params()
	if err != nil {
		return err
	}
	sa := x.cdb.Cmd.SA
	p, bad := scsi.ParsePROut(sa, b)
	if bad != nil {
		return bad
	}
	if p.APTPL && !persistent(x.lu.res) {
		return scsi.InvalidParam(20, 0)
	}
	return x.reserve(pr.Request{Kind: pr.KindOut, Nexus: x.s.nexus, SA: sa, Type: scsi.PRType(x.cdb.Get(scsi.FType)),
		Param: p})
}

// reserve runs a request and acts on its result before the status is sent.
func (x *exec) reserve(q pr.Request) error {
	r, err := x.lu.res.Apply(x.ctx, q)
	switch {
	case err == nil:
	case errors.Is(err, ErrNotReady), errors.Is(err, ErrStandby), errors.Is(err, ErrUnavailable):
		return err // no effect; the sense data reports that
	default:
		// The outcome is unknown, so the initiator must retry.
		return fmt.Errorf("%w: %s: %w", ErrReset, x.cdb.Cmd, err)
	}
	if err := x.s.srv.enforce(x.ctx, x.lu.volume, r); err != nil {
		return fmt.Errorf("%w: %s: %w", ErrReset, x.cdb.Cmd, err)
	}
	switch r.Status {
	case scsi.StatusGood:
		return nil
	case scsi.StatusReservationConflict:
		return errConflict
	}
	if r.Sense == nil {
		return errors.New("reservation request failed without sense data")
	}
	return r.Sense
}

// Enforce applies the effects of a reservation change that Reservations.Conflicts does not cover.
// It queues the unit attentions and aborts the victims' tasks. It returns nil once the backend
// holds none of those tasks and no previously admitted command that would now conflict (SAFETY §4).
// The only possible error is that of ctx. Enforce is for Reservations whose changes do not all come
// from this server.
func (s *Server) Enforce(ctx context.Context, volume string, r pr.Result) error {
	return s.enforce(ctx, volume, r)
}

func (s *Server) enforce(ctx context.Context, volume string, r pr.Result) error {
	s.mu.Lock()
	u := s.lus[volume]
	s.mu.Unlock()
	if u != nil {
		s.notify(u, r.Notify)
		s.notifyModeChanges(u)
	}
	done := make(chan struct{})
	g := &group{done: func() { close(done) }}
	for _, x := range s.list() {
		if x.tgt == nil {
			continue
		}
		// Match by volume, because a unit that Apply has just replaced may still have commands.
		if slices.ContainsFunc(r.Abort, func(v pr.Victim) bool { return v.Is(x.nexus) }) {
			x.dismissInto(g, func(t *task) bool {
				return t.lu != nil && t.lu.volume == volume && !t.isReservationCommand()
			})
		}
		x.drainInto(g, func(t *task) bool { return t.conflictsInBackend(volume, u) })
	}
	g.release()
	select {
	case <-done:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("volume %s: commands that conflict with the reservation have not completed: %w",
			volume, ctx.Err())
	}
}

// conflictsInBackend reports whether a task that would now conflict is in the volume's backend, or
// may reach it without another check. Its session's mu is held.
func (t *task) conflictsInBackend(volume string, u *logicalUnit) bool {
	if t.state != stateRun || t.lu == nil {
		return false
	}
	switch {
	case t.isReservationCommand():
		return false
	case t.cdb.Cmd.Op == scsi.OpSanitize:
		return false // outlives every reservation (SBC-3 4.11)
	case t.lu.volume == volume:
		return t.lu.res.Conflicts(t.s.nexus, t.cdb.Conflict())
	case t.cdb.Cmd.Op == scsi.OpExtendedCopy && u != nil: // from any unit to any other
		return u.res.Conflicts(t.s.nexus, scsi.ConflictWrite) || u.res.Conflicts(t.s.nexus, scsi.ConflictRead)
	}
	return false
}

// isReservationCommand reports whether the command is one that Reservations carries out. Such
// a command may be waiting for the enforcer, so the enforcer must not wait for it.
func (t *task) isReservationCommand() bool {
	cmd := t.cdb.Cmd
	return cmd.Effect == scsi.EffectReserve || cmd.Op == scsi.OpModeSelect6 || cmd.Op == scsi.OpModeSelect10 ||
		cmd.Op == scsi.OpPersistentReserveIn
}

func checkReserve(t *task) *scsi.Sense {
	for _, f := range []scsi.FieldID{scsi.FThirdParty, scsi.FLongID, scsi.FParamLen} {
		if t.cdb.Get(f) != 0 {
			return scsi.InvalidField(&t.cdb, f)
		}
	}
	return nil
}

func runReserve(x *exec) error {
	k := pr.KindReserve
	if x.cdb.Cmd.Op == scsi.OpRelease6 || x.cdb.Cmd.Op == scsi.OpRelease10 {
		k = pr.KindRelease
	}
	return x.reserve(pr.Request{Kind: k, Nexus: x.s.nexus})
}
