package core

import (
	"strings"
	"testing"
)

var allModes = []Mode{NL, CR, CW, PR, PW, EX}

// table parses a matrix of words, with one row per mode.
func table(s string) (rows [][]string) {
	for line := range strings.Lines(strings.TrimSpace(s)) {
		rows = append(rows, strings.Fields(line))
	}
	return rows
}

func TestCompatible(t *testing.T) {
	want := table(`
		1 1 1 1 1 1
		1 1 1 1 1 0
		1 1 1 0 0 0
		1 1 0 1 0 0
		1 1 0 0 0 0
		1 0 0 0 0 0`)
	for i, a := range allModes {
		for j, b := range allModes {
			if a.Compatible(b) != (want[i][j] == "1") {
				t.Errorf("%v beside %v: %v", a, b, a.Compatible(b))
			}
		}
	}
}

func TestCovers(t *testing.T) {
	want := table(`
		1 0 0 0 0 0
		1 1 0 0 0 0
		1 1 1 0 0 0
		1 1 0 1 0 0
		1 1 1 1 1 0
		1 1 1 1 1 1`)
	for i, a := range allModes {
		for j, b := range allModes {
			if a.Covers(b) != (want[i][j] == "1") {
				t.Errorf("%v covers %v: %v", a, b, a.Covers(b))
			}
		}
	}
}

// TestValueMoves runs each conversion with a value block. R means that the value is read from the
// resource, W that it is written to the resource, and a dot that neither changes.
func TestValueMoves(t *testing.T) {
	want := table(`
		R R R R R R
		R R R R R R
		. R R R R R
		. . R R R R
		. . . R R R
		W W W W W R
		W W W W W W`)
	for i, from := range append([]Mode{None}, allModes...) {
		for j, to := range allModes {
			s := alone(Config{Node: 1})
			name := []byte("r")
			must := func(id LockID, err error) LockID {
				t.Helper()
				if err != nil {
					t.Fatal(err)
				}
				return id
			}
			old := must(s.Lock(Request{Name: name, Mode: EX, Flags: ValBlk}))
			must(0, s.Convert(old, Request{Mode: NL, Flags: ValBlk, Value: []byte("old")}))

			s.Clear()
			if from == None {
				must(s.Lock(Request{Name: name, Mode: to, Flags: ValBlk, Value: []byte("new")}))
			} else {
				id := must(s.Lock(Request{Name: name, Mode: from}))
				s.Clear()
				must(0, s.Convert(id, Request{Mode: to, Flags: ValBlk, Value: []byte("new")}))
			}
			mine := strings.TrimRight(string(s.Calls()[0].Value), "\x00")
			s.Clear()
			r := s.resources.at(s.lookup(name, Hash(name)))
			its := strings.TrimRight(string(s.blocks.bytes(r.value, s.valueLen)), "\x00")

			got := map[string]string{"old old": "R", "new new": "W", " old": "."}[mine+" "+its]
			if got != want[i][j] {
				t.Errorf("%v to %v: %q, the lock has %q and the resource %q", from, to, got, mine, its)
			}
		}
	}
}

// TestQueueable checks which conversions may use QueCvt.
func TestQueueable(t *testing.T) {
	want := table(`
		0 1 1 1 1 1
		0 0 1 1 1 1
		0 0 0 1 1 1
		0 0 1 0 1 1
		0 0 0 0 0 1
		0 0 0 0 0 0`)
	for i, from := range allModes {
		for j, to := range allModes {
			if legal(from, to, ConvertOp|QueCvt) != (want[i][j] == "1") {
				t.Errorf("%v to %v", from, to)
			}
		}
	}
}

func TestLegal(t *testing.T) {
	for _, c := range []struct {
		granted, mode Mode
		flags         Flags
		ok            bool
	}{
		{None, EX, NoQueue | ValBlk | AltPR | HeadQue, true},
		{None, None, 0, false},
		{None, EX + 1, 0, false},
		{None, EX, CancelOp, false},
		{None, EX, ForceUnlock, false},
		{None, EX, lastFlag, false},
		{None, EX, QueCvt, false},
		{None, EX, ConvDeadlk, false},
		{PR, EX, ConvertOp | ConvDeadlk, true},
		{PR, EX, ConvertOp | ConvDeadlk | NoQueue, false},
		{None, NL, Expedite, true},
		{None, CR, Expedite, false},
		{None, NL, Expedite | NoQueue, false},
		{PR, NL, Expedite | ConvertOp, false},
	} {
		if legal(c.granted, c.mode, c.flags) != c.ok {
			t.Errorf("%v to %v with %#x: want %v", c.granted, c.mode, c.flags, c.ok)
		}
	}
}

// TestNumbers checks that the values sent between nodes and clients match the kernel's headers.
func TestNumbers(t *testing.T) {
	for f, n := range map[Flags]Flags{
		NoQueue: 0x1, CancelOp: 0x2, ConvertOp: 0x4, ValBlk: 0x8, QueCvt: 0x10, IvValBlk: 0x20, ConvDeadlk: 0x40,
		Persistent: 0x80, NoDlckWt: 0x100, NoDlckBlk: 0x200, Expedite: 0x400, NoQueueBast: 0x800, HeadQue: 0x1000,
		NoOrder: 0x2000, Orphan: 0x4000, AltPR: 0x8000, AltCW: 0x10000, ForceUnlock: 0x20000,
	} {
		if f != n {
			t.Errorf("%#x should be %#x", f, n)
		}
	}
	if Demoted != 1 || ValNotValid != 2 || AltMode != 4 || NL != 0 || EX != 5 {
		t.Error("marks and modes are the kernel's, too")
	}
}

// The vectors were taken from the kernel's jhash.
func TestHash(t *testing.T) {
	for name, want := range map[string]uint32{
		"a": 0x58d68708, "abc": 0x0e397631, "testlock": 0x0e260558, "       1               1": 0x08d242bc,
		"       2              17": 0xb57fd050, strings.Repeat("0123456789abcdef", 4): 0x92f1464b,
	} {
		if got := Hash([]byte(name)); got != want {
			t.Errorf("%q: %#x, want %#x", name, got, want)
		}
	}
}
