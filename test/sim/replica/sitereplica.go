package replica

import (
	"fmt"
	"slices"
	"time"

	dev "github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// openReplica runs a core.Member on the files of a host, as block/replica does. I/O takes effect when it is
// submitted, and completes later.
type openReplica struct {
	*core.Member
	w     *worker
	peers []*openReplica // peers lists the replicas to which a stream is open
	wake  env.Boot
	ops   map[uint64]func() // ops holds what follows the success of each operation of the client
}

func (s *site) boot() env.Boot { return env.Boot(time.Hour).Add(s.now) }

// later delivers an event to the replica unless that is closed first.
func (r *openReplica) later(d time.Duration, f func(now env.Boot)) {
	s := r.w.s
	s.after(d, func() {
		if r.w.replica == r {
			f(s.boot())
			r.pump()
		}
	})
}

func (r *openReplica) pump() {
	s, ready := r.w.s, r.Ready()
	if ready.Reset && r.Role() == core.Serving {
		rec := s.record()
		s.check("no replica begins to serve an unproven volume", !rec.Unproven() || r.State().Epoch != rec.Config.Epoch,
			"%s serves %s", r.w.name, describe(&rec.Config))
	}
	for _, node := range ready.Drop {
		if p := r.peer(node); p != nil {
			r.hangUp(p)
			s.after(10*time.Millisecond, r.dial)
		}
	}
	for _, a := range ready.Answers {
		if a.Err == nil && r.Valid(r.State().Lease, s.boot()) {
			r.ops[a.ID]()
		}
		delete(r.ops, a.ID)
	}
	for _, m := range ready.Sends {
		r.send(m.To, m.Msg)
	}
	for _, a := range ready.Actions {
		result := r.perform(a)
		r.later(s.latency, func(now env.Boot) { r.Done(a.ID, result, now) })
	}
	r.request(&ready)
	if at := ready.Wake; at != 0 && (at < r.wake || r.wake <= s.boot()) {
		r.wake = max(at, s.boot().Add(time.Millisecond))
		r.later(r.wake.Sub(s.boot()), r.Tick)
	}
}

// request forwards what the replica needs from the cluster state.
func (r *openReplica) request(ready *core.Ready) {
	s, node := r.w.s, r.w.name
	for _, k := range ready.CAS {
		r.later(s.between(time.Millisecond, 10*time.Millisecond), func(now env.Boot) {
			outcome := core.Committed
			if s.commit(storage.VolumeCAS{Request: k.Request, Epoch: k.Epoch, Config: k.Config, By: node}) != nil {
				outcome = core.Refused
			}
			r.Answered(k.Request, outcome, now)
		})
	}
	if a := ready.Ages; a != nil {
		r.later(s.between(time.Millisecond, 300*time.Millisecond), func(env.Boot) {
			s.mustCommit(storage.VolumeAges{Node: node, Volumes: []storage.CopiesAges{{UUID: s.volume, Epoch: a.Epoch, Ages: a.Of}}})
		})
	}
	if ready.Refresh {
		r.w.wake()
	}
}

func (r *openReplica) peer(node string) *openReplica {
	if i := slices.IndexFunc(r.peers, func(p *openReplica) bool { return p.w.name == node }); i >= 0 {
		return r.peers[i]
	}
	return nil
}

func (r *openReplica) send(to string, m core.Message) {
	p := r.peer(to)
	if p == nil {
		return
	}
	m.Data = slices.Clone(m.Data)
	from := r.w.name
	p.later(r.w.s.latency, func(now env.Boot) { p.Receive(from, &m, now) })
}

// dial opens the missing streams to the other open replicas.
func (r *openReplica) dial() {
	if r.w.replica != r {
		return
	}
	for _, h := range r.w.s.running() {
		if p := h.worker.replica; p != nil && p != r && !slices.Contains(r.peers, p) {
			r.connect(p)
			p.connect(r)
		}
	}
}

func (r *openReplica) connect(p *openReplica) {
	r.peers = append(r.peers, p)
	node := p.w.name
	r.later(r.w.s.latency, func(now env.Boot) { r.Connected(node, p.w.incarnation, now) })
}

// hangUp closes the stream to p.
func (r *openReplica) hangUp(p *openReplica) {
	for _, ends := range [][2]*openReplica{{r, p}, {p, r}} {
		own, node := ends[0], ends[1].w.name
		own.peers = slices.DeleteFunc(own.peers, func(x *openReplica) bool { return x == ends[1] })
		own.later(r.w.s.latency, func(now env.Boot) { own.Disconnected(node, now) })
	}
}

func (r *openReplica) perform(a core.Action) (res core.Result) {
	f := r.w.files
	first, end := a.Off/block, (a.Off+a.Len)/block
	switch {
	case a.Persist != nil:
		r.persist(a.Persist)
	case a.Kind == core.Write || a.Kind == core.Zero || a.Kind == core.Unmap:
		r.write(a)
	case a.Kind == core.Read:
		res.Data = make([]byte, 0, 8*(end-first))
		for b := first; b < end; b++ {
			res.Data = append(res.Data, encode(f.disk.now[b])...)
		}
		copy(a.Data, res.Data)
	case a.Kind == core.Sum:
		for b := first; b < end; b++ {
			res.Sums = append(res.Sums, uint32(f.disk.now[b]))
		}
	case a.Kind == core.Flush:
		clear(f.disk.since)
	case a.Kind == core.Holes:
		res.Holes = f.disk.holes(a.Off, a.Len)
	}
	return res
}

func (r *openReplica) persist(p *core.Persist) {
	f := r.w.files
	if p.Config != nil {
		f.node, f.complete = r.w.name, f.complete && p.Config.InSync(r.w.name)
	}
	f.meta.write(p)
}

func (r *openReplica) write(a core.Action) {
	s, d := r.w.s, r.w.files.disk
	for i := range a.Len / block {
		b, v := a.Off/block+i, uint64(0)
		if a.Kind == core.Write {
			v = decode(a.Data, i)
		}
		was := d.now[b]
		d.write(b, v, s.now)
		if a.Flags&uint8(dev.FUA) != 0 {
			delete(d.since, b)
		}
		if was != 0 && was != v {
			s.checkCopies("a resync of " + r.w.name)
		}
	}
}

func describe(c *core.Config) string {
	return fmt.Sprintf("epoch %d, primary %s (%s), in sync %v, others %v, lineage %s", c.Epoch, c.Primary, c.Incarnation, c.ISR,
		c.Others, c.Lineage)
}
