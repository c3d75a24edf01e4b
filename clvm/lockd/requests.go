package lockd

import (
	"cmp"
	"context"
	"errors"
	"strings"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/dlm"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

// request describes one type of request of the lvmlockd protocol.
type request struct {
	op int // operation number in the response
	do func(se *session, ctx context.Context, m message) response
	// plain is set instead of do for a request whose response has no op_result.
	plain func(se *session) []field
}

// protocol is the version of lvmlockd's protocol.
const protocol = 1

// dlmManager is the code for the lock manager "dlm" in a response.
const dlmManager = result(2)

var requests map[string]request

func init() { // avoids an initialization cycle with the handlers
	nothing := func(*session, context.Context, message) response { return response{} }
	refuse := func(r result) func(*session, context.Context, message) response {
		return func(*session, context.Context, message) response { return response{result: r} }
	}
	requests = map[string]request{
		"hello": {op: 1, plain: func(*session) []field { return hello(done) }},
		"quit":  {op: 2, plain: func(*session) []field { return hello(inUse) }}, // only clusterd stops the server

		"init_vg": {op: 3, do: (*session).initGroup},
		"init_lv": {op: 3, do: nothing},
		"free_vg": {op: 4, do: (*session).freeGroup},
		"free_lv": {op: 4, do: (*session).freeVolume},

		"start_vg":   {op: 5, do: (*session).startGroup},
		"stop_vg":    {op: 6, do: (*session).stopGroup},
		"start_wait": {op: 12, do: (*session).awaitStarts},
		"stop_all":   {op: 13, do: (*session).stopAll},

		"lock_gl":   {op: 7, do: retryOnce((*session).lockGlobal)},
		"lock_vg":   {op: 7, do: retryOnce((*session).lockGroup)},
		"lock_lv":   {op: 7, do: retryOnce((*session).lockVolume)},
		"vg_update": {op: 8, do: (*session).update},

		"refresh_lv": {op: 24, do: (*session).refreshVolume},

		"rename_vg_before": {op: 16, do: (*session).freeGroup},
		"rename_vg_final":  {op: 17, do: nothing},
		"busy_vg":          {op: 22, do: (*session).busyGroup},

		"vg_status":      {op: 25, do: (*session).status},
		"running_lm":     {op: 18, do: refuse(dlmManager)},
		"query_lock_vg":  {op: 23, do: (*session).query},
		"query_lock_lv":  {op: 23, do: (*session).query},
		"find_free_lock": {op: 19, do: nothing},
		"locks":          {op: 14, do: (*session).list}, // Blockhouse extension; see List
		"info":           {op: 14, do: (*session).info},
		"dump":           {op: 15, do: (*session).noLog},

		// These requests apply only to sanlock.
		"enable_gl": {op: 10, do: refuse(invalid)}, "disable_gl": {op: 11, do: refuse(invalid)},
		"kill_vg": {op: 20, do: refuse(cannot)}, "drop_vg": {op: 21, do: refuse(cannot)},
	}
}

// noLog handles "lvmlockctl --dump". The dump is empty, because this server writes to clusterd's
// log.
func (*session) noLog(context.Context, message) response {
	return response{more: []field{{"result", 0}, {"dump_len", 0}}}
}

// retryOnce wraps a handler so that it is retried once if it failed because the lock manager was
// restarting.
func retryOnce(do func(*session, context.Context, message) response) func(*session, context.Context, message) response {
	return func(se *session, ctx context.Context, m message) response {
		a := do(se, ctx, m)
		if a.result == starting && ctx.Err() == nil {
			a = do(se, ctx, m)
		}
		return a
	}
}

// ourName lets Blockhouse's own commands distinguish this server from the real lvmlockd.
const ourName = "clusterd"

func hello(r result) []field {
	return []field{{"result", int(r)}, {"protocol", "lvmlockd"}, {"version", protocol}, {"server", ourName}}
}

// modes maps LVM2's lock modes to those of package dlm. Modes that are not listed cannot be
// requested.
var modes = map[string]dlm.Mode{"un": dlm.None, "sh": dlm.PR, "ex": dlm.EX}

func modeName(m dlm.Mode) string {
	switch m {
	case dlm.PR:
		return "sh"
	case dlm.EX:
		return "ex"
	}
	return "un"
}

// argsVersion is the first part of the lock_args in a group's metadata. The last part is the
// cluster's name.
const argsVersion = "1.0.0"

func (s *Server) args() string { return argsVersion + ":" + s.o.Cluster }

// ours reports whether a group with these lock arguments belongs to this cluster.
func (s *Server) ours(args string) bool { return ours(args, s.o.Cluster) }

func ours(args, cluster string) bool {
	version, _, _ := strings.Cut(args, ".")
	return version == "1" && args[strings.LastIndexByte(args, ':')+1:] == cluster
}

func (se *session) initGroup(ctx context.Context, m message) response {
	name := m.text("vg_name")
	if name == "" {
		return response{result: invalid}
	}
	if _, err := se.s.group(name); err == nil {
		return response{result: exists}
	}
	if may := se.s.o.MayShare; may != nil && se.name != "vgcreate" { // vgchange --locktype converts an existing group
		if err := may(ctx, name); err != nil {
			se.blocked = err.Error()
			se.s.o.Log.Warn("refusing to make a volume group shared", zap.String("group", name), zap.Error(err))
			return response{result: inUse}
		}
	}
	return response{more: []field{{"vg_lock_args", se.s.args()}, {"lv_lock_args", "none"}}}
}

func (se *session) startGroup(ctx context.Context, m message) response {
	of := Started{Name: m.text("vg_name"), UUID: m.text("vg_uuid"), Args: m.text("vg_lock_args")}
	if of.Name == "" {
		return response{result: invalid}
	}
	if of.Args != "" && !se.s.ours(of.Args) {
		se.s.o.Log.Warn("volume group belongs to another cluster", zap.String("group", of.Name),
			zap.String("lock args", of.Args), zap.String("this cluster", se.s.o.Cluster))
		return response{result: badArgs}
	}
	err := se.s.start(of)
	if err == nil && m.has("wait") {
		var g *group
		if g, err = se.s.group(of.Name); err == nil {
			_, err = g.wait(ctx)
		}
	}
	return response{result: resultOf(err)}
}

// status reports whether a group is started on this host.
func (se *session) status(_ context.Context, m message) response {
	if _, err := se.s.group(m.text("vg_name")); err != nil {
		return response{result: notFound}
	}
	return response{}
}

// awaitStarts returns when every started group has joined its lockspace.
func (se *session) awaitStarts(ctx context.Context, _ message) response {
	for _, g := range se.s.all() {
		if _, err := g.wait(ctx); err != nil && !errors.Is(err, notStarted) {
			return response{result: resultOf(err)}
		}
	}
	return response{}
}

// leave stops a group on this host and releases the locks that commands hold in it.
func (se *session) leave(g *group) {
	for at, h := range se.held {
		if h.g == g {
			if err := se.unlock(g, at.resource); err != nil {
				se.s.o.Log.Warn("cannot release a lock of a stopped volume group", zap.String("group", g.Name),
					zap.Error(err))
			}
		}
	}
	se.s.stop(g)
}

func (se *session) stopGroup(_ context.Context, m message) response {
	g, err := se.s.group(m.text("vg_name"))
	switch {
	case err != nil:
		return response{result: resultOf(err)}
	case g.active() && !m.has("force"):
		return response{result: inUse}
	}
	se.leave(g)
	return response{}
}

// stopAll stops every group that has no active volumes. The result is the number of groups that
// remain started.
func (se *session) stopAll(_ context.Context, m message) response {
	left := 0
	for _, g := range se.s.all() {
		if g.active() && !m.has("force") {
			left++
			continue
		}
		se.leave(g)
	}
	return response{result: result(left)}
}

// busyGroup reports whether other hosts have started a group, or any host serves one of its volumes
// as a LUN.
func (se *session) busyGroup(ctx context.Context, m message) response {
	_, r := se.checkSoleUser(ctx, m)
	return response{result: r}
}

func (se *session) checkSoleUser(ctx context.Context, m message) (*group, result) {
	g, err := se.s.group(m.text("vg_name"))
	if err != nil {
		return nil, resultOf(err)
	}
	j, err := g.currentConn()
	if err != nil {
		return nil, resultOf(err)
	}
	others, err := g.otherHosts(ctx, j)
	if err != nil {
		return nil, resultOf(err)
	}
	served, err := g.servedVolumes(ctx, j)
	switch {
	case err != nil:
		return nil, resultOf(err)
	case served != "":
		se.s.o.Log.Warn("volume group has logical volumes that back LUNs", zap.String("group", g.Name),
			zap.String("volumes", served), zap.String("next", "clusteradm lun list"))
		return nil, inUse
	case len(others) > 0:
		se.s.o.Log.Warn("lockspace of the volume group is still started on other hosts", zap.String("group", g.Name),
			zap.Strings("hosts", others),
			zap.String("next", "on those hosts, run "+advice.Shell("vgchange --lockstop %s", g.Name)))
		return nil, inUse
	}
	return g, done
}

// freeGroup handles the removal or renaming of a group.
func (se *session) freeGroup(ctx context.Context, m message) response {
	g, r := se.checkSoleUser(ctx, m)
	if r != done {
		return response{result: r}
	}
	// Clear the value block, because another group may reuse the name and restart its sequence
	// numbers.
	if h := se.held[resourceKey{g.space, GroupLock}]; h != nil && h.lock.Mode() == dlm.EX {
		h.changed = 0
		_ = h.lock.Write(nil) // the lock is held in EX mode
	}
	se.leave(g)
	return response{}
}

// freeVolume handles the removal of a volume. The volume's lock has already been released.
func (se *session) freeVolume(_ context.Context, m message) response {
	_, err := se.s.group(m.text("vg_name"))
	return response{result: resultOf(err)}
}

func (se *session) lockGlobal(ctx context.Context, m message) response {
	g := se.s.global()
	mode, known := modes[m["mode"]]
	if known && mode != dlm.None {
		return response{result: resultOf(se.lock(ctx, g, mode))}
	}
	if !known {
		return response{result: invalid}
	}
	return response{result: resultOf(se.unlock(g, GlobalLock))}
}

func (se *session) lockGroup(ctx context.Context, m message) response {
	find := func() (*group, error) { return se.s.group(m.text("vg_name")) }
	if m.has("borrow") {
		find = func() (*group, error) { return se.borrow(m) }
	}
	g, err := find()
	mode, known := modes[m["mode"]]
	switch {
	case err != nil:
	case !known:
		err = invalid
	case mode == dlm.None:
		err = se.unlock(g, GroupLock)
	default:
		if err = se.lock(ctx, g, mode); err == nil && m.has("alone") {
			err = se.checkNotStarted(ctx, g)
		}
	}
	a := response{result: resultOf(err)}
	if h := se.held[resourceKey{Space(m.text("vg_name")), GroupLock}]; h != nil && m.has("borrow") {
		a.more = []field{{"seqno", int(Version(h.lock))}}
	}
	return a
}

// update records the new sequence number of the group's metadata.
func (se *session) update(_ context.Context, m message) response {
	g, err := se.s.group(m.text("vg_name"))
	if err != nil {
		return response{result: resultOf(err)}
	}
	h := se.held[resourceKey{g.space, GroupLock}]
	switch {
	case h == nil:
		return response{result: notFound}
	case h.lock.Mode() != dlm.EX:
		return response{result: invalid}
	case m.has("next_version"):
		h.changed = cmp.Or(h.changed, Version(h.lock)) + 1
	default:
		h.changed = uint32(m.number("version"))
	}
	h.uses = nil // volumes may be on other disks now
	return response{}
}

// query reports the mode in which this host holds a lock.
func (se *session) query(_ context.Context, m message) response {
	g, err := se.s.group(m.text("vg_name"))
	if err != nil {
		return response{result: resultOf(err)}
	}
	mode := dlm.None
	uuid := m.text("lv_uuid")
	if l := g.volume(uuid); l != nil {
		mode = l.Mode()
	}
	if h := se.held[resourceKey{g.space, cmp.Or(uuid, GroupLock)}]; h != nil {
		mode = h.lock.Mode()
	}
	return response{more: []field{{"mode", modeName(mode)}}}
}
