package core

import (
	"fmt"
	"slices"
	"strings"
	"testing"
)

var flagNames = map[string]Flags{
	"noqueue": NoQueue, "value": ValBlk, "quecvt": QueCvt, "ivvalue": IvValBlk, "convdeadlk": ConvDeadlk,
	"persistent": Persistent, "nodlckwt": NoDlckWt, "expedite": Expedite, "noqueuebast": NoQueueBast, "headque": HeadQue,
	"noorder": NoOrder, "orphan": Orphan, "altpr": AltPR, "altcw": AltCW, "force": ForceUnlock, "cancel": CancelOp,
}

// alone returns a running lockspace with a single node.
func alone(c Config) *Space {
	s := New(c)
	if err := s.Start(1, []Member{{ID: c.Node}}); err != nil {
		panic(err)
	}
	return s
}

func modeOf(t testing.TB, s string) Mode {
	t.Helper()
	i := slices.Index(modeNames[:], s)
	if i < 0 {
		t.Fatalf("no mode %q", s)
	}
	return Mode(i - 1)
}

// play runs a script on the resource "r" of a single node. Each line is a step, followed by "->"
// and the expected callbacks:
//
//	a lock PR value -> a=PR("x")   client a requests a new lock, and gets it with the value x
//	b lock EX       -> a?EX        b waits, and a is notified that it blocks a request for EX
//	a unlock        -> a!unlocked b=EX
//
// The other steps are convert, cancel, exit, purge and sweep. The flag value:x writes x. Marks
// follow a mode as +demoted, +alt or +doubtful.
func play(t *testing.T, script string) {
	t.Helper()
	s := alone(Config{Node: 1})
	locks := map[string]LockID{}
	for line := range strings.Lines(script) {
		step, want, _ := strings.Cut(strings.TrimSpace(line), "->")
		f := strings.Fields(step)
		if len(f) == 0 {
			continue
		}
		q := Request{Name: []byte("r"), Client: uint32(f[0][0]), Notify: true}
		args := f[min(2, len(f)):]
		if f[1] == "lock" || f[1] == "convert" {
			q.Mode, args = modeOf(t, args[0]), args[1:]
		}
		for _, a := range args {
			a, v, given := strings.Cut(a, ":")
			if flagNames[a] == 0 {
				t.Fatalf("no flag %q", a)
			}
			q.Flags |= flagNames[a]
			if given {
				q.Value = []byte(v)
			}
		}

		var err error
		switch f[1] {
		case "lock":
			var id LockID
			if id, err = s.Lock(q); err == nil {
				locks[f[0]] = id
			}
		case "convert":
			err = s.Convert(locks[f[0]], q)
		case "unlock":
			err = s.Unlock(locks[f[0]], q.Flags, q.Value)
		case "cancel":
			err = s.Unlock(locks[f[0]], CancelOp, nil)
		case "exit":
			s.Exit(q.Client)
		case "purge":
			s.Purge(q.Client)
		case "sweep":
			s.Sweep()
		default:
			t.Fatalf("no step %q", f[1])
		}

		got := told(s)
		if err != nil {
			got = append(got, "error:"+map[error]string{
				ErrInvalid: "invalid", ErrBusy: "busy", ErrNotFound: "notfound", ErrOtherMode: "othermode"}[err])
		}
		if want := strings.Fields(want); !slices.Equal(got, want) {
			t.Fatalf("%s\n got %v\nwant %v", step, got, want)
		}
		if err := s.Check(); err != nil {
			t.Fatalf("%s: %v", step, err)
		}
	}
}

// told returns the Calls since its last call, in the notation of play.
func told(s *Space) (out []string) {
	for _, c := range s.Calls() {
		who := string(rune(c.Client))
		switch c.Status {
		case 0:
			out = append(out, who+"?"+c.Mode.String())
			continue
		case Granted:
			who += "=" + c.Mode.String()
		default:
			who += "!" + strings.ReplaceAll(c.Status.String(), " ", "")
			if c.Mode != None {
				who += ":" + c.Mode.String()
			}
		}
		for i, name := range []string{"+demoted", "+doubtful", "+alt"} {
			if c.Marks&(1<<i) != 0 {
				who += name
			}
		}
		if v := strings.TrimRight(string(c.Value), "\x00"); v != "" {
			who += fmt.Sprintf("(%q)", v)
		}
		out = append(out, who)
	}
	s.Clear()
	return out
}
