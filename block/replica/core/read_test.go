package core

import (
	"errors"
	"testing"
	"time"
)

// damaged is a pair whose primary cannot read [0, SumSize) until that range is rewritten.
type damaged struct {
	*pair
	repaired *Action          // the repairing write
	hold     func(any) bool   // selects primary Actions that hang and Messages to it that are lost
	answers  map[uint64]error // by Op
}

func newDamaged(t testing.TB) *damaged {
	return &damaged{pair: newPair(t), hold: func(any) bool { return false }, answers: map[uint64]error{}}
}

func (d *damaged) settle() (held []Action) {
	for busy := true; busy; {
		busy = false
		for i, m := range d.m {
			r := m.Ready()
			for _, a := range r.Answers {
				d.answers[a.ID] = a.Err
			}
			for k := range r.Sends {
				if msg := &r.Sends[k].Msg; i == 0 || !d.hold(msg) {
					d.m[1-i].Receive([]string{"a", "b"}[i], msg, d.now)
					busy = true
				}
			}
			for _, a := range r.Actions {
				if i == 0 && d.hold(&a) {
					held = append(held, a)
					continue
				}
				m.Done(a.ID, d.act(i, &a), d.now)
				busy = true
			}
		}
	}
	return held
}

func (d *damaged) act(i int, a *Action) (r Result) {
	switch {
	case a.Persist != nil:
	case i == 0 && a.Kind == Write:
		d.repaired = a
	case i == 0 && (a.Kind == Read || a.Kind == Sum) && d.repaired == nil:
		r.Err = ErrMedium
	case a.Kind == Sum:
		r.Sums = make([]uint32, (a.Len+SumSize-1)/SumSize)
	case a.Kind == Read && a.Data == nil:
		r.Data = make([]byte, a.Len)
	}
	return r
}

// A repair made by a read must be durable before it counts. Otherwise a power loss would bring the
// damage back in a range that no log marks for comparison.
func TestRepairedDataIsDurable(t *testing.T) {
	d := newDamaged(t)
	d.m[0].Submit(Op{ID: 1, Kind: Read, Off: 512, Len: 512, Data: make([]byte, 512)}, d.now)
	d.settle()
	if err, ok := d.answers[1]; !ok || err != nil {
		t.Fatalf("a read of a damaged block that the other replica has: answered %v, error %v", ok, err)
	}
	if w := d.repaired; w == nil {
		t.Fatal("the block was not repaired")
	} else if w.Off != 0 || w.Len != SumSize || w.Flags&FUA == 0 {
		t.Fatalf("the block was repaired by a write of [%d,+%d) with flags %d, want a durable one of all of it", w.Off,
			w.Len, w.Flags)
	}
}

// A power loss during a repair may bring the damage back in an undetectable form. The block's
// extent must therefore enter the activity log first, so that the replicas are compared there.
func TestRepairedExtentsAreLogged(t *testing.T) {
	for _, kind := range []Kind{Read, Verify} {
		d := newDamaged(t)
		logging := false
		d.hold = func(x any) bool {
			a, ok := x.(*Action)
			held := ok && a.Persist != nil && len(a.Persist.Add) > 0
			logging = logging || held
			return held
		}

		d.m[0].Submit(Op{ID: 1, Kind: kind, Len: SumSize, Data: make([]byte, SumSize)}, d.now)
		held := d.settle()
		if !logging || d.repaired != nil {
			t.Fatalf("kind %d: the extent is on its way into the activity log: %v; the block was written already: %v",
				kind, logging, d.repaired != nil)
		}

		d.hold = func(any) bool { return false }
		for _, a := range held {
			d.m[0].Done(a.ID, Result{}, d.now)
		}
		d.settle()
		if err, ok := d.answers[1]; !ok || err != nil || d.repaired == nil {
			t.Errorf("kind %d: with the extent in the log: answered %v, error %v, repaired %v", kind, ok, err, d.repaired != nil)
		}
	}
}

// A read is answered when the term ends, whichever stage it has reached.
func TestReadsEndWithTheTerm(t *testing.T) {
	for what, hold := range map[string]func(any) bool{
		"the other replica does not answer": func(x any) bool { m, ok := x.(*Message); return ok && m.Type == MsgTell },
		"the data are being written":        func(x any) bool { a, ok := x.(*Action); return ok && a.Kind == Write },
		"it is read": func(x any) bool {
			a, ok := x.(*Action)
			return ok && (a.Kind == Read || a.Kind == Sum)
		},
	} {
		for _, kind := range []Kind{Read, Verify} {
			d := newDamaged(t)
			d.hold = hold
			d.m[0].Submit(Op{ID: 1, Kind: kind, Len: SumSize, Data: make([]byte, SumSize)}, d.now)
			d.m[0].Submit(Op{ID: 2, Kind: kind, Len: SumSize, Data: make([]byte, SumSize)}, d.now)
			held := d.settle()
			d.now = d.now.Add(time.Minute) // the lease has expired
			d.m[0].Tick(d.now)
			for _, a := range held {
				d.m[0].Done(a.ID, Result{Err: ErrMedium}, d.now)
			}
			d.settle()
			for id := uint64(1); id <= 2; id++ {
				if err, ok := d.answers[id]; !ok || !errors.Is(err, ErrNotServing) {
					t.Errorf("%s, kind %d: operation %d: answered %v, error %v", what, kind, id, ok, err)
				}
			}
		}
	}
}
