package core

import (
	"encoding/binary"
	"fmt"
	"slices"
	"testing"

	"pgregory.net/rapid"
)

// holder is a client's view of a lock, derived only from Calls.
type holder struct {
	res     int
	held    Mode
	pending bool // an operation has not completed yet
	gone    bool
	flags   Flags  // of the last operation
	value   uint64 // contents of its value block
	has     bool   // it has a value block
}

// sure returns the mode that a client can rely on.
func (k *holder) sure() Mode {
	if k.pending && k.held != None && k.flags&ConvDeadlk != 0 {
		return NL
	}
	return k.held
}

// world is the combined knowledge of all clients.
type world struct {
	*rapid.T
	s       *Space
	names   []string
	locks   map[LockID]*holder
	order   []LockID
	tokens  []uint64 // latest token of each resource
	written []uint64 // value block of each resource
	exists  []bool   // whether each value block has been written
}

// TestRandom runs random client operations and checks the results from the clients' perspective. No
// conflicting locks are held, each operation completes once, tokens increase, value blocks never
// revert, and nothing is leaked.
func TestRandom(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		w := &world{
			T: t, s: alone(Config{Node: 1, ValueLen: 8}), names: []string{"a", "a much longer name", "\x00"},
			locks: map[LockID]*holder{}, tokens: make([]uint64, 3), written: make([]uint64, 3), exists: make([]bool, 3),
		}
		for range rapid.IntRange(1, 80).Draw(t, "steps") {
			w.step()
		}

		for _, id := range w.order {
			if k := w.locks[id]; !k.gone {
				_ = w.s.Unlock(id, ForceUnlock, nil)
				k.pending = true
				w.hear("the end")
			}
		}
		w.s.Sweep()
		w.s.Sweep()
		if locks, resources := w.s.Len(); locks+resources > 0 {
			t.Fatalf("%d locks and %d resources stay behind", locks, resources)
		}
	})
}

func (w *world) step() {
	flag := rapid.SampledFrom([]Flags{
		0, 0, 0, NoQueue, NoQueue | NoQueueBast, QueCvt, ConvDeadlk, NoDlckWt, HeadQue, NoOrder, AltPR, AltCW, Expedite,
	})
	f := flag.Draw(w.T, "flag")
	f |= flag.Draw(w.T, "another flag")
	if rapid.Bool().Draw(w.T, "with value") {
		f |= ValBlk
	}
	mode := rapid.SampledFrom(allModes).Draw(w.T, "mode")
	op := rapid.IntRange(0, 12).Draw(w.T, "op")

	if len(w.order) == 0 || op < 4 {
		res := rapid.IntRange(0, len(w.names)-1).Draw(w.T, "resource")
		id, err := w.s.Lock(Request{Name: []byte(w.names[res]), Mode: mode, Flags: f, Notify: true})
		if err == nil {
			w.locks[id] = &holder{res: res, held: None, pending: true, flags: f}
			w.order = append(w.order, id)
			w.hear(fmt.Sprintf("lock %v %#x", mode, f))
		}
		return
	}

	id := rapid.SampledFrom(w.order).Draw(w.T, "lock")
	k := w.locks[id]
	next := w.written[k.res] + 1
	var value []byte
	if f&ValBlk != 0 && k.held >= PW {
		value = binary.LittleEndian.AppendUint64(nil, next)
	}
	switch {
	case op < 9:
		err := w.s.Convert(id, Request{Mode: mode, Flags: f, Value: value, Notify: true})
		if (err == nil) != (!k.gone && !k.pending && legal(k.held, mode, f|ConvertOp)) {
			w.Fatalf("%+v to %v with %#x: %v", *k, mode, f, err)
		}
		if err != nil {
			return
		}
		k.pending, k.flags = true, f
		if value != nil && valueMoves[k.held+1][mode] == writes {
			k.value, k.has = next, true
		}

	case op < 11:
		err := w.s.Unlock(id, f&ValBlk, value)
		if (err == nil) == k.gone {
			w.Fatalf("unlock %+v: %v", *k, err)
		}
		if value != nil {
			k.value, k.has = next, true
		}
		k.flags |= f & ValBlk
		k.pending = !k.gone

	default:
		if err := w.s.Unlock(id, CancelOp, nil); (err == nil) == k.gone {
			w.Fatalf("cancel %+v: %v", *k, err)
		}
	}
	w.hear(fmt.Sprintf("step %d to %v with %#x", op, mode, f))
}

// hear validates the callbacks that a step produced.
func (w *world) hear(what string) {
	for _, c := range w.s.Calls() {
		k := w.locks[c.Lock]
		switch {
		case k == nil || k.gone:
			w.Fatalf("%s: %+v is about a lock that has ended", what, c)
		case c.Status == 0:
			// With NoDlckWt, a converting lock may be notified although its granted mode is
			// compatible.
			if k.held.Compatible(c.Mode) && k.flags&NoDlckWt == 0 {
				w.Fatalf("%s: a holder of %v hears that it is in the way of %v", what, k.held, c.Mode)
			}
			continue
		case !k.pending:
			w.Fatalf("%s: a second outcome: %+v", what, c)
		}
		k.pending = false
		if c.Marks&Demoted != 0 {
			k.held = NL
		}

		switch c.Status {
		case Granted:
			w.granted(what, k, c)
		case Unlocked:
			if k.held >= PW && k.flags&ValBlk != 0 && k.has {
				w.written[k.res], w.exists[k.res] = k.value, true
			}
			k.held, k.gone = None, true
		default:
			k.gone = k.held == None
		}
	}
	w.s.Clear()

	for res := range w.exists { // a value block is discarded with the last lock
		w.exists[res] = w.exists[res] && slices.ContainsFunc(w.order,
			func(id LockID) bool { return w.locks[id].res == res && !w.locks[id].gone })
	}
	for i, a := range w.order {
		for _, b := range w.order[:i] {
			if x, y := w.locks[a], w.locks[b]; x.res == y.res && !x.sure().Compatible(y.sure()) {
				w.Fatalf("%s: %v beside %v", what, x.sure(), y.sure())
			}
		}
	}
	if err := w.s.Check(); err != nil {
		w.Fatalf("%s: %v", what, err)
	}
}

func (w *world) granted(what string, k *holder, c Call) {
	if c.Token <= w.tokens[k.res] {
		w.Fatalf("%s: token %d after %d", what, c.Token, w.tokens[k.res])
	}
	w.tokens[k.res] = c.Token

	move := valueMoves[k.held+1][c.Mode]
	k.held = c.Mode
	if k.flags&ValBlk == 0 {
		return
	}
	got := uint64(0) // stays 0 if no value block has been written
	if c.Value != nil {
		got = binary.LittleEndian.Uint64(c.Value)
	}
	switch {
	case move == writes && k.has:
		w.written[k.res], w.exists[k.res] = k.value, true
	case move == reads && w.exists[k.res]:
		k.value, k.has = w.written[k.res], true
	}
	if got != k.value {
		w.Fatalf("%s: the value block has %d, and should have %d", what, got, k.value)
	}
}
