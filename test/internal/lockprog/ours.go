package lockprog

import (
	"bytes"
	"fmt"

	"github.com/blockhouse-san/blockhouse/dlm/core"
	"github.com/blockhouse-san/blockhouse/dlm/wire"
)

// Ours runs dlm/core on two nodes that exchange messages through dlm/wire.
type Ours struct {
	nodes   [2]*core.Space
	clients [Processes]uint32 // current client ID of each process
	last    uint32
	locks   map[int]core.LockID
	post    []parcel // undelivered messages, in order
	events  []Event
}

// parcel is a message in transit.
type parcel struct {
	from, to uint32
	bytes    []byte
}

// NewOurs starts a lockspace.
func NewOurs() (*Ours, error) {
	o := &Ours{locks: map[int]core.LockID{}}
	for i := range o.nodes {
		o.nodes[i] = core.New(core.Config{Node: uint32(i + 1), ValueLen: ValueLen})
	}
	for i := range o.clients {
		o.replace(i)
	}
	for _, s := range o.nodes {
		if err := s.Start(1, []core.Member{{ID: 1}, {ID: 2}}); err != nil {
			return nil, err
		}
	}
	return o, o.settle()
}

func (o *Ours) replace(process int) {
	o.last++
	o.clients[process] = o.last
}

// Do implements Manager.
func (o *Ours) Do(s Step) ([]Event, error) {
	n := o.nodes[Node(s.Process)-1]
	q := core.Request{
		Name: []byte(s.Name), Mode: s.Mode, Flags: s.Flags, Value: s.Value,
		Client: o.clients[s.Process], Cookie: uint64(s.Lock), Notify: true,
	}
	var err error
	switch s.Op {
	case Lock, Adopt:
		o.locks[s.Lock], err = n.Lock(q)
	case Convert:
		err = n.Convert(o.locks[s.Lock], q)
	case Unlock, Cancel:
		err = n.Unlock(o.locks[s.Lock], s.Flags, s.Value)
	case Exit:
		n.Exit(q.Client)
		o.replace(s.Process)
	case Purge:
		n.Purge(0)
	}
	if bad := o.settle(); bad != nil {
		return nil, bad
	}
	events := o.events
	o.events = nil
	return events, err
}

// settle delivers all pending messages.
func (o *Ours) settle() error {
	o.collect()
	for len(o.post) > 0 {
		p := o.post[0]
		o.post = o.post[1:]
		var m core.Message
		if _, err := wire.Decode(p.bytes, &m); err != nil {
			return err
		}
		m.From, m.To = p.from, p.to
		if err := o.nodes[p.to-1].Receive(m); err != nil {
			return err
		}
		o.collect()
	}
	for i, s := range o.nodes {
		if err := s.Check(); err != nil {
			return fmt.Errorf("node %d: %w", i+1, err)
		}
	}
	return nil
}

// collect gathers the nodes' outgoing messages and events.
func (o *Ours) collect() {
	for i, s := range o.nodes {
		for _, m := range s.Messages() {
			o.post = append(o.post, parcel{uint32(i + 1), m.To, wire.Append(nil, &m)})
		}
		for _, c := range s.Calls() {
			e := Event{Lock: int(c.Cookie), Status: c.Status, Marks: c.Marks, Value: bytes.Clone(c.Value)}
			if c.Status == 0 {
				e.Wanted = c.Mode
			}
			o.events = append(o.events, e)
		}
		s.Clear()
	}
}
