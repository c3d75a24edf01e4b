package lockd

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/dlm"
)

// session is the connection of one command.
type session struct {
	s    *Server
	peer process
	name string // command name
	held map[resourceKey]*heldLock

	activated []activation
	borrowed  map[*group]bool
	blocked   string // human-readable reason why the current request was refused
}

// resourceKey identifies a lockable resource.
type resourceKey struct {
	space, resource string
}

// heldLock is a lock that is released when its command exits.
type heldLock struct {
	g       *group
	lock    *dlm.Lock
	owner   string
	pid     int    // PID of the command
	name    string // name of the command
	changed uint32 // sequence number of the metadata written under this lock
	// uses is the connection under which Options.Uses allowed the command to write to the group's
	// volumes. It is reset when the metadata changes, because the volumes may have moved.
	uses *lockspaceConn
}

// response is the response to a request.
type response struct {
	result
	flags string
	more  []field
	text  []byte // the complete encoded response
	undo  func() // called if the response cannot be delivered
	then  func() // called after the response was delivered
}

func (s *Server) serve(c net.Conn) {
	defer c.Close()
	ctx, cancel := context.WithCancel(s.ctx)
	defer cancel()
	defer context.AfterFunc(ctx, func() { _ = c.Close() })()
	se := &session{s: s, peer: peer(c), held: map[resourceKey]*heldLock{}, borrowed: map[*group]bool{}}
	defer se.releaseAll()

	requests := make(chan message)
	s.wg.Go(func() { // reading concurrently detects a disconnect while a request is waiting
		defer cancel()
		r := bufio.NewReader(c)
		for {
			m, err := read(r)
			if err != nil {
				if !errors.Is(err, io.EOF) && ctx.Err() == nil {
					s.o.Log.Warn("cannot read a request from an LVM2 command", zap.Int("pid", se.peer.pid), zap.Error(err))
				}
				return
			}
			select {
			case requests <- m:
			case <-ctx.Done():
				return
			}
		}
	})

	for {
		select {
		case m := <-requests:
			a := se.handle(ctx, m)
			if err := a.send(ctx, c); err != nil {
				return
			}
		case <-ctx.Done():
			return
		}
	}
}

// send sends the response, and undoes the request if the response cannot be delivered. ctx is
// ignored after the write, because a command that received the response continues and may already
// have finished successfully.
func (a *response) send(ctx context.Context, w io.Writer) error {
	err := ctx.Err()
	if err == nil {
		_, err = w.Write(a.text)
	}
	switch {
	case err != nil && a.undo != nil:
		a.undo()
	case err == nil && a.then != nil:
		a.then()
	}
	return err
}

// handle executes a request and returns the response.
func (se *session) handle(ctx context.Context, m message) (a response) {
	name := m["request"]
	se.blocked = ""
	r, known := requests[name]
	if cmd := m.text("cmd"); cmd != "" {
		se.name = cmd
	}

	kind := m.text("vg_lock_type")
	switch {
	case !known:
		se.s.o.Log.Warn("unknown request from an LVM2 command", zap.String("request", name),
			zap.String("command", se.commandName()))
		a.result = cannot
	case r.plain != nil:
		a.text = encode(append([]field{{"response", "OK"}}, r.plain(se)...)...)
		return a
	case kind != "" && kind != "dlm":
		a.result = unsupported
	default:
		a = r.do(se, ctx, m)
	}

	if a.result == notStarted && len(se.s.all()) == 0 {
		a.flags += "NO_LOCKSPACES,"
	}
	if a.flags == "" {
		a.flags = "none"
	}
	se.s.o.Log.Debug("handled LVM2 request", zap.String("command", se.commandName()), zap.String("request", name),
		zap.String("mode", m["mode"]),
		zap.String("group", m["vg_name"]), zap.String("volume", m["lv_name"]), zap.Int("result", int(a.result)))
	if se.blocked != "" { // LVM2 ignores this field
		a.more = append(a.more, field{"holder", se.blocked})
	}
	a.text = encode(append([]field{
		{"response", "OK"}, {"op", r.op}, {"lock_type", "dlm"}, {"op_result", int(a.result)}, {"lm_result", 0},
		{"result_flags", a.flags},
	}, a.more...)...)
	return a
}

// commandName returns the command's name and PID for messages.
func (se *session) commandName() string { return fmt.Sprintf("%s[%d]", se.name, se.peer.pid) }

// patience is how long a command waits for a lock that another command holds. LVM2 then retries
// three times.
const patience = 5 * time.Second

// lock takes a group's lock or the global lock.
func (se *session) lock(ctx context.Context, g *group, mode dlm.Mode) error {
	j, err := g.waitWithTimeout(ctx)
	if err != nil {
		return err
	}
	if g.Name != "" && mode == dlm.EX {
		if err := se.reportDiskUse(ctx, g, j, false); err != nil {
			return err
		}
	}
	at, resource := resourceKey{g.space, g.resource()}, g.resource()
	if h := se.held[at]; h != nil {
		switch {
		case h.lock.Mode() == mode:
			return already
		case h.lock.Mode() == dlm.EX:
			h.writeVersion()
		}
		return h.lock.Convert(ctx, mode, dlm.NoQueue())
	}

	short, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	h := se.newHeldLock(g)
	opts := []dlm.Option{dlm.WithValue(), dlm.Persistent(h.owner), dlm.Note(se.commandName())}
	h.lock, err = j.space.Lock(short, resource, mode, opts...)
	if err != nil && ctx.Err() == nil && short.Err() != nil {
		// The lock may be free, and the lockspace may only be paused until a dead host is fenced.
		// Wait for that without a timeout, but do not queue behind another holder.
		h.lock, err = j.space.Lock(ctx, resource, mode, append(opts, dlm.NoQueue())...)
	}
	if err != nil {
		switch {
		case errors.Is(err, dlm.ErrLost): // the lock may have been granted just before the loss
			g.releaseLater(h.owner)
		case errors.Is(err, dlm.ErrWouldWait):
			se.recordRefusal(g, j, resource, "")
		}
		return err
	}
	se.held[at] = h
	g.hold(h)
	if mode != dlm.EX && se.refreshes(g) {
		if err := se.reportDiskUse(ctx, g, j, true); err != nil {
			return se.delayRefresh(ctx, g, errors.Join(err, se.unlock(g, resource)))
		}
	}
	return nil
}

// delayRefresh handles a refused shared lock. lvm2 would print a warning and refresh the volumes
// without the lock, so a refresh gets no response until the lock can be granted. Other commands,
// such as a deactivation, get the refusal.
func (se *session) delayRefresh(ctx context.Context, g *group, refusal error) error {
	if !hasRefresh(se.peer.arguments()) {
		return refusal
	}
	for refusal != nil {
		select {
		case <-ctx.Done():
			return refusal
		case <-time.After(patience):
		}
		refusal = se.s.o.Uses(ctx, g.Name, true)
	}
	return se.lock(ctx, g, dlm.PR)
}

// refreshes reports whether the command might reload active volumes to apply changes made on
// another host. This needs its own check, because "--refresh" requests no volume lock.
func (se *session) refreshes(g *group) bool {
	return g.Name != "" && (se.name == "lvchange" || se.name == "vgchange") && g.active()
}

// reportDiskUse calls Options.Uses to announce that the command is about to write to a group's
// disks, under locks from the connection j.
func (se *session) reportDiskUse(ctx context.Context, g *group, j *lockspaceConn, data bool) error {
	h := se.held[resourceKey{g.space, GroupLock}]
	if se.s.o.Uses == nil || h != nil && h.uses == j {
		return nil
	}
	err := se.s.o.Uses(ctx, g.Name, data)
	if err == nil && h != nil && data {
		h.uses = j
	}
	if err != nil {
		se.blocked = err.Error()
		se.s.o.Log.Warn("lock request refused", zap.String("group", g.Name), zap.String("command", se.commandName()),
			zap.Error(err))
		return cannot
	}
	return nil
}

// newHeldLock returns the record for a lock that this command is about to acquire.
func (se *session) newHeldLock(g *group) *heldLock {
	return &heldLock{g: g, owner: se.peer.owner(se.s.nextSerial()), pid: se.peer.pid, name: se.name}
}

// recordRefusal records and logs the holders of a lock that was refused.
func (se *session) recordRefusal(g *group, j *lockspaceConn, resource, volume string) {
	se.blocked = g.describeHolders(j, resource)
	se.s.o.Log.Warn("lock request refused: the lock is already held", zap.String("group", g.Name),
		zap.String("volume", volume), zap.String("command", se.commandName()), zap.String("holder", se.blocked))
}

// writeVersion writes the version changed under an exclusive lock to the lock value block.
func (h *heldLock) writeVersion() {
	switch {
	case h.lock.Mode() != dlm.EX:
	case h.lock.Resource() == GlobalLock:
		_ = h.lock.Write(Block(Version(h.lock) + 1)) // the lock is held in EX mode
	case h.changed != 0:
		_ = h.lock.Write(Block(h.changed))
	}
}

// unlock releases a lock of the command.
func (se *session) unlock(g *group, resource string) error {
	at := resourceKey{g.space, resource}
	h := se.held[at]
	if h == nil {
		return notFound
	}
	delete(se.held, at)
	g.forget(h)
	h.writeVersion()
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	err := h.lock.Unlock(ctx)
	if errors.Is(err, dlm.ErrLost) {
		g.releaseLater(h.owner)
		return nil
	}
	return err
}

// releaseAll releases everything that a command still holds. If the session ends because the server
// is stopping, the command continues under its locks. The next server releases them (see reap), so
// their groups must stay recorded as started.
func (se *session) releaseAll() {
	if se.s.ctx.Err() != nil && len(se.held) > 0 {
		return
	}
	for _, g := range se.s.all() {
		g.removeVolumeUser(se)
	}
	for _, a := range se.activated {
		if se.s.o.Inactive == nil || se.s.ctx.Err() != nil {
			break
		}
		if err := a.undoFailed(); err != nil {
			se.s.o.Log.Warn("cannot release the lock of a failed activation", zap.String("volume", a.name), zap.Error(err))
		}
	}
	for at, h := range se.held {
		if err := se.unlock(h.g, at.resource); err != nil {
			se.s.o.Log.Warn("cannot release the lock of an LVM2 command that has exited",
				zap.String("command", se.commandName()), zap.Error(err))
		}
	}
	for g := range se.borrowed {
		se.s.releaseTemporary(g)
	}
}

// releaseLater schedules the release of an owner's lock for when the lock manager is available
// again.
func (g *group) releaseLater(owner string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.free[owner] = true
}
