package storage

import (
	"errors"
	"fmt"
	"sync"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/target"
)

// eventLog buffers this worker's recent events until the control process fetches them. Events are
// numbered, so that a restarted control process neither misses a buffered event nor reports one
// twice.
type eventLog struct {
	mu   sync.Mutex
	last uint64 // number of the newest
	ring []api.Event
}

// keepEvents is the maximum number of buffered events.
const keepEvents = 512

func (l *eventLog) add(e api.Event) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.last++
	l.ring = append(l.ring, e)
	if len(l.ring) > keepEvents {
		l.ring = append(l.ring[:0:0], l.ring[len(l.ring)-keepEvents/2:]...)
	}
}

func (l *eventLog) seq() uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.last
}

// after returns the buffered events numbered above n, and the number of the newest event.
func (l *eventLog) after(n uint64) ([]api.Event, uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if n >= l.last {
		return nil, l.last
	}
	k := min(uint64(len(l.ring)), l.last-n)
	return append([]api.Event(nil), l.ring[uint64(len(l.ring))-k:]...), l.last
}

// event records an event. It blocks only on a mutex.
func (p *process) event(kind, text string, data map[string]any) {
	p.events.add(api.Event{Time: p.clock.Wall(), Kind: kind, Text: text, Data: data})
	if p.link != nil {
		p.link.Changed()
	}
}

// onEvent receives an event from the target.
func (w *worker) onEvent(e target.Event) {
	w.mu.Lock()
	want := w.mu.want
	w.mu.Unlock()
	data := map[string]any{}
	set := func(k, v string) {
		if v != "" {
			data[k] = v
		}
	}
	vol := e.Volume
	if want != nil {
		set("node", want.node)
		if v := want.storage.Volumes[e.Volume]; v != nil {
			vol = v.Name
		}
	}
	set("target", e.Target)
	set("initiator", e.Initiator)
	set("user", e.User)
	set("cause", e.Cause)
	set("volume", vol)
	addr := ""
	if e.Remote.Port() != 0 {
		addr = e.Remote.String()
	} else if e.Remote.Addr().IsValid() {
		addr = e.Remote.Addr().String()
	}
	set("address", addr)
	if e.TSIH != 0 {
		data["tsih"], data["isid"] = e.TSIH, e.ISID.String()
	}
	if isEmptyDiscovery(e) {
		data["empty_discovery"] = true
	}
	if e.Suppressed > 0 {
		data["suppressed"] = e.Suppressed
	}
	w.events.add(api.Event{Time: e.Time, Kind: string(e.Kind), Text: eventText(e, vol, addr), Data: data})
	w.link.Changed()
}

// isEmptyDiscovery reports whether an event is about a discovery session that has found no target.
func isEmptyDiscovery(e target.Event) bool { return e.Kind == target.EventRefused && e.TSIH != 0 }

func eventText(e target.Event, vol, addr string) string {
	who, what := e.Initiator, e.Target
	if who == "" {
		who = "an initiator without a name"
	}
	if what == "" {
		what = "a discovery session"
	}
	var s string
	switch {
	case e.Suppressed > 0 && e.Cause == "suppressed":
		src := addr
		if e.Kind == target.EventStoreError {
			src = "volume " + vol
		} else if addr == "" {
			src = "other addresses"
		}
		return fmt.Sprintf("%d more %s events from %s were suppressed", e.Suppressed, e.Kind, src)
	case e.Kind == target.EventLogin:
		s = fmt.Sprintf("%s logged in to %s from %s", who, what, addr)
	case e.Kind == target.EventLogout:
		s = fmt.Sprintf("%s logged out of %s", who, what)
	case e.Kind == target.EventDrop:
		s = fmt.Sprintf("the session of %s with %s was dropped: %s", who, what, e.Cause)
	case e.Kind == target.EventAuthFailure:
		s = fmt.Sprintf("%s at %s failed to authenticate for %s: %s", who, addr, what, e.Cause)
	case isEmptyDiscovery(e):
		s = fmt.Sprintf("%s at %s was refused: %s", who, addr, e.Cause)
	case e.Kind == target.EventRefused:
		s = fmt.Sprintf("the login of %s from %s to %s failed: %s", who, addr, what, e.Cause)
	case e.Kind == target.EventStoreError:
		s = fmt.Sprintf("the backing store of volume %s (%s/%d) failed a command from %s: %s", vol, e.Target, e.LUN, who, e.Cause)
	default:
		s = fmt.Sprintf("%s: %s", e.Kind, e.Cause)
	}
	if e.Suppressed > 0 {
		s += fmt.Sprintf(" (%d earlier events were suppressed)", e.Suppressed)
	}
	return s
}

// handleEventQuery handles ipc.TEvents.
func (p *process) handleEventQuery(q ipc.EventsAfter) ipc.Events {
	n := q.After
	if q.Worker != p.incarnation {
		n = 0 // the caller's numbers belong to another process
	}
	es, last := p.events.after(n)
	return ipc.Events{Worker: p.incarnation, Last: last, Events: es}
}

// emitTargetEvent emits one event when the target cannot apply the desired configuration, and one when
// it recovers. A retry that fails with the same error is not reported.
func (w *worker) emitTargetEvent(want *desired, err error) {
	now := ""
	if err != nil {
		now = err.Error()
	}
	if now == w.lastTargetError {
		return
	}
	was := w.lastTargetError
	w.lastTargetError = now
	data := map[string]any{"node": want.node}
	switch {
	case err == nil:
		w.log.Info("iSCSI target configuration applied after an earlier failure", zap.String("was", was))
		w.event("target.ok", "the iSCSI target on "+want.node+" has applied the cluster's configuration again", data)
	case errors.Is(err, target.ErrPortBusy):
		w.log.Error("cannot open a portal because another process is using its address and port", zap.Error(err))
		data["cause"] = now
		w.event("portal.busy", want.node+": "+now, data)
	default:
		w.log.Error("cannot apply the iSCSI target configuration", zap.Error(err))
		data["cause"] = now
		w.event("target.error", "the iSCSI target on "+want.node+" cannot apply the cluster's configuration: "+now, data)
	}
}

// emitStoreEvent emits an event when a volume's backing store becomes unusable or usable again.
func (w *worker) emitStoreEvent(want *desired, was, now *ipc.VolumeReport) {
	failed := was.State == "error"
	if failed == (now.State == "error") {
		return
	}
	name := now.UUID
	if v := want.storage.Volumes[now.UUID]; v != nil {
		name = v.Name
	}
	data := map[string]any{"node": want.node, "volume": name}
	if failed {
		w.event("volume.store-ok", "the backing store of volume "+name+" on "+want.node+" can be used again", data)
		return
	}
	data["cause"] = now.Error
	w.event("volume.store-failed", "the backing store of volume "+name+" on "+want.node+" cannot be used: "+now.Error, data)
}
