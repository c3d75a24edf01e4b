package lockd

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/blockhouse-san/blockhouse/dlm"
)

// lockVolume takes or releases the lock of a volume. The lock is held either for as long as the
// volume is active on this host ("persistent"), or for a command that changes the volume.
// lockVolume never waits for another host.
func (se *session) lockVolume(ctx context.Context, m message) response {
	g, err := se.s.group(m.text("vg_name"))
	if err != nil {
		return response{result: resultOf(err)}
	}
	j, err := g.waitWithTimeout(ctx)
	if err != nil {
		return response{result: resultOf(err)}
	}
	mode, known := modes[m["mode"]]
	v := volume{se: se, g: g, j: j, uuid: m.text("lv_uuid"), name: m.text("lv_name")}
	if !known || v.uuid == "" {
		return response{result: invalid}
	}
	if mode != dlm.None {
		if err := se.reportDiskUse(ctx, g, j, true); err != nil {
			return response{result: resultOf(err)}
		}
	}
	ready, err := g.work(ctx)
	if err != nil {
		return response{result: resultOf(err)}
	}
	defer ready()
	if mode != dlm.None {
		g.addVolumeUser(se, v.uuid)
	}

	switch {
	case mode == dlm.None && m.has("persistent"):
		return response{result: resultOf(v.deactivate(ctx))}
	case mode == dlm.None:
		return response{result: resultOf(se.unlock(g, v.uuid))}
	case m.has("persistent"):
		return v.activate(ctx, mode)
	}
	return v.change(ctx, mode)
}

// volume is the logical volume that a lock request refers to.
type volume struct {
	se         *session
	g          *group
	j          *lockspaceConn
	uuid, name string
}

func (v *volume) note() string { return cmp.Or(v.name, "volume") + ": " + v.se.commandName() }

// activate takes the volume's lock on behalf of the host.
func (v *volume) activate(ctx context.Context, mode dlm.Mode) response {
	if h := v.se.held[resourceKey{v.g.space, v.uuid}]; h != nil { // the command already holds a non-persistent lock
		if h.lock.Mode() != mode {
			return response{result: exists}
		}
		if err := v.se.unlock(v.g, v.uuid); err != nil {
			return response{result: resultOf(err)}
		}
	}

	l := v.g.volume(v.uuid)
	switch {
	case l != nil && l.Mode() == mode:
		// The command that took the lock may fail as well.
		v.se.activated = append(v.se.activated, activation{*v, l})
		return response{result: already}
	case l != nil:
		return response{result: v.outcome(l.Convert(ctx, mode, dlm.NoQueue()))}
	}
	l, err := v.lockForHost(ctx, mode)
	if err != nil {
		return response{result: v.outcome(err)}
	}
	v.g.setVolume(v.uuid, l)
	v.se.activated = append(v.se.activated, activation{*v, l})
	return response{undo: func() { // the command is gone, so it will not activate the volume
		short, cancel := context.WithTimeout(context.Background(), patience)
		defer cancel()
		_ = v.deactivate(short)
	}}
}

// lockForHost takes a new lock for an activation. Each host on which a volume is active runs its unfinished
// pvmove, and two would overwrite each other's data. Such a volume is therefore activated only while no other
// host has it (SAFETY §5.26).
func (v *volume) lockForHost(ctx context.Context, mode dlm.Mode) (*dlm.Lock, error) {
	first := mode
	if moving := v.se.s.o.Moving; mode == dlm.PR && moving != nil && moving(ctx, v.g.Name, v.name) {
		first = dlm.EX
	}
	l, err := v.j.space.Lock(ctx, v.uuid, first, dlm.Persistent(volumeOwner), dlm.NoQueue(), dlm.Note(v.note()))
	if err == nil && first != mode {
		// A lock that stays exclusive is safe, and the next shared activation on this host converts it.
		_ = l.Convert(ctx, mode, dlm.NoQueue())
	}
	return l, err
}

// activation is the lock that a command has taken to activate a volume.
type activation struct {
	volume
	lock *dlm.Lock
}

// undoFailed releases the lock if the command has exited without activating the volume. lvm2 keeps
// the lock in that case, which would block the volume on every other host.
func (a activation) undoFailed() error {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	ready, err := a.g.work(ctx)
	if err != nil {
		return err
	}
	defer ready()
	if a.g.volume(a.uuid) != a.lock || a.g.hasVolumeUsers(a.uuid) || !a.se.s.o.Inactive(a.uuid) {
		return nil
	}
	return a.deactivate(ctx)
}

// deactivate releases the host's lock on the volume.
func (v *volume) deactivate(ctx context.Context) error {
	l := v.g.volume(v.uuid)
	if l == nil {
		return notFound
	}
	if err := l.Unlock(ctx); err != nil {
		return err
	}
	v.g.setVolume(v.uuid, nil)
	return nil
}

// change takes the volume's lock on behalf of the command. If the host already holds the lock in a
// sufficient mode, no further lock is needed.
func (v *volume) change(ctx context.Context, mode dlm.Mode) response {
	switch l := v.g.volume(v.uuid); {
	case l == nil:
	case l.Mode() == dlm.EX || mode == dlm.PR:
		return response{}
	default:
		return response{result: exists, flags: "SH_EXISTS,"}
	}

	at := resourceKey{v.g.space, v.uuid}
	if h := v.se.held[at]; h != nil {
		if h.lock.Mode() == mode {
			return response{result: already}
		}
		return response{result: v.outcome(h.lock.Convert(ctx, mode, dlm.NoQueue()))}
	}
	h := v.se.newHeldLock(v.g)
	var err error
	h.lock, err = v.j.space.Lock(ctx, v.uuid, mode, dlm.Persistent(h.owner), dlm.NoQueue(), dlm.Note(v.note()))
	switch {
	case errors.Is(err, dlm.ErrWouldWait) && onlyGrows(v.se.name, v.se.peer.arguments()) && v.served(ctx):
		return response{} // the command only adds extents, which the serving node picks up
	case err != nil:
		return response{result: v.outcome(err)}
	}
	v.se.held[at] = h
	v.g.hold(h)
	return response{}
}

// served reports whether the volume is locked only because it is served as a LUN.
func (v *volume) served(ctx context.Context) bool {
	all, err := v.j.space.Holders(ctx, v.uuid)
	return err == nil && len(all) > 0 &&
		!slices.ContainsFunc(all, func(h dlm.Holder) bool { return h.Owner != ServedOwner })
}

// outcome converts err to a result. On a lock conflict, it also records the holders.
func (v *volume) outcome(err error) result {
	if errors.Is(err, dlm.ErrWouldWait) {
		v.se.recordRefusal(v.g, v.j, v.uuid, v.name)
	}
	return resultOf(err)
}
