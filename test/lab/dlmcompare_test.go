package lab

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/dlm"
	"github.com/blockhouse-san/blockhouse/dlm/core"
	"github.com/blockhouse-san/blockhouse/dlm/dlmtest"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/internal/lockprog"
)

// difference is a known and accepted difference between the kernel's lock manager and ours.
type difference struct {
	why string // includes the relevant place in the Linux 6.1 source
	// The function as rewrites our outcome so that it equals the kernel's where this difference applies.
	as func(s lockprog.Step, remote bool, ours *lockprog.Outcome)
}

var differences = []difference{
	{
		"a down-conversion on a node other than the master completes immediately, and never reports an " +
			"invalid value block " +
			"(fs/dlm/lock.c, send_convert: \"down conversions go without a reply from the master\")",
		func(s lockprog.Step, remote bool, ours *lockprog.Outcome) {
			for i := range ours.Events {
				e := &ours.Events[i]
				if s.Op == lockprog.Convert && e.Lock == s.Lock && e.Status == core.Granted && remote {
					e.Marks &^= core.ValNotValid
				}
			}
		},
	},
	{
		"a cancel or unlock of a waiting lock does not report an earlier demotion " +
			"(fs/dlm/lock.c, validate_unlock_args: lkb->lkb_sbflags = 0)",
		func(s lockprog.Step, _ bool, ours *lockprog.Outcome) {
			for i := range ours.Events {
				if e := &ours.Events[i]; e.Lock == s.Lock && (e.Status == core.Cancelled || e.Status == core.Unlocked) {
					e.Marks &^= core.Demoted
				}
			}
		},
	},
	{
		"a second cancel fails, as if the first were still in progress " +
			"(fs/dlm/lock.c, validate_unlock_args: if (lkb->lkb_exflags & DLM_LKF_CANCEL))",
		func(s lockprog.Step, _ bool, ours *lockprog.Outcome) {
			if s.Op == lockprog.Cancel && ours.Refused == nil && len(ours.Events) == 0 {
				ours.Refused = core.ErrInvalid
			}
		},
	},
}

// TestLocksAsKernel checks that the same lock programs produce the same grants, refusals, value
// blocks and callbacks with the kernel's lock manager and with ours.
func TestLocksAsKernel(t *testing.T) {
	t.Parallel()
	programs := testproc.Count(t, 3)
	k := newKernelLocks(t, DefaultLifetime+time.Duration(programs)*time.Minute)
	steps, met, began := 0, make([]int, len(differences)), time.Now()
	first := testproc.Number(t, "SIM_FROM", testproc.Seed(t, 0))
	for seed := range programs {
		program, err := lockprog.New(uint64(first+seed), 120)
		if err != nil {
			t.Fatal(err)
		}
		steps += k.compare(program, met)
	}
	for i, d := range differences {
		t.Logf("%d times: %s", met[i], d.why)
	}
	t.Logf("PROOF %d programs with %d steps in %v", programs, steps, time.Since(began))

	turns := 10 * programs
	t.Run("kernel in turns", func(t *testing.T) {
		inTurns(t, turns, [2]valueLock{k.lock(1, "turns", core.NL, 0), k.lock(2, "turns", core.NL, 0)})
	})
	t.Run("ours in turns", func(t *testing.T) {
		c := dlmtest.New(t, 2)
		inTurns(t, turns, [2]valueLock{ourLock(t, c, 1), ourLock(t, c, 2)})
	})
}

// compare runs a program on the kernels up to the first unexplained difference, and returns the
// number of matching steps.
func (k *kernelLocks) compare(program *lockprog.Program, met []int) int {
	k.t.Helper()
	run := k.begin()
	defer run.end()
	p := lockprog.NewPlayer(run)
	for i, s := range program.Steps {
		kernel, err := p.Do(s)
		if err != nil {
			k.t.Fatalf("program %d, step %d: %v\n%s", program.Seed, i, err, k.log())
		}
		ours := program.Ours[i]
		if !ours.Equal(kernel) && s.Flags&core.ConvDeadlk != 0 {
			// A conversion that would deadlock has given up its mode and is waiting, which can also
			// unblock new locks. The kernel grants those only at the next event on the resource
			// (fs/dlm/lock.c, do_convert: grant_pending_convert).
			late, err := run.nudge(p.Resource(s), lockprog.Node(s.Process))
			if err != nil {
				k.t.Fatalf("program %d, after step %d: %v\n%s", program.Seed, i, err, k.log())
			}
			p.Hear(&kernel, late)
		}
		if !ours.Equal(kernel) && !explained(s, p.Remote(s), ours, kernel, met) {
			var before strings.Builder
			for j := range i {
				fmt.Fprintf(&before, "%d %v: %v\n", j, program.Steps[j], program.Ours[j])
			}
			k.t.Errorf("SIM_FROM=%d BLOCKHOUSE_PROVE=1, step %d: %v\nkernel: %v\nours:   %v\nafter\n%s",
				program.Seed, i, s, kernel, ours, &before)
			return i
		}
	}
	return len(program.Steps)
}

// explained reports whether the outcomes are equal except for known differences.
func explained(s lockprog.Step, remote bool, ours, kernel lockprog.Outcome, met []int) bool {
	for set := 1; set < 1<<len(differences); set++ {
		as := ours.Clone()
		for i, d := range differences {
			if set&(1<<i) != 0 {
				d.as(s, remote, &as)
			}
		}
		if as.Equal(kernel) {
			for i := range differences {
				met[i] += set >> i & 1
			}
			return true
		}
	}
	return false
}

// valueLock is a lock that is always held in at least NL mode.
type valueLock interface {
	// to converts the lock to mode. If write is not nil, it is stored in the value block. Otherwise
	// to returns the value that was read.
	to(mode core.Mode, write []byte) ([]byte, error)
}

func (l *kernelLock) to(mode core.Mode, write []byte) ([]byte, error) {
	l.begin(mode, core.ValBlk, write)
	e, err := l.converted()
	if err == nil && e.Marks != 0 {
		err = errors.New(e.String())
	}
	return e.Value, err
}

// programLock is a valueLock of a client of our lock manager.
type programLock struct {
	*dlm.Lock
	t *testing.T
}

func ourLock(t *testing.T, c *dlmtest.Cluster, node int) programLock {
	t.Helper()
	k, err := dlm.Open(t.Context(), c.Socket(node))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { k.Close() })
	s, err := k.Space(t.Context(), kernelSpace)
	if err != nil {
		t.Fatal(err)
	}
	l, err := s.Lock(t.Context(), "turns", dlm.NL, dlm.WithValue())
	if err != nil {
		t.Fatal(err)
	}
	return programLock{l, t}
}

func (l programLock) to(mode core.Mode, write []byte) ([]byte, error) {
	if write != nil {
		if err := l.Write(write); err != nil {
			return nil, err
		}
	}
	if err := l.Convert(l.t.Context(), mode); err != nil {
		return nil, err
	}
	value, valid := l.Value()
	if !valid {
		return nil, errors.New("the value block is not valid")
	}
	return value, nil
}

// inTurns makes two processes take turns incrementing a counter in the value block, as
// alternate-lvb does. Neither may see the counter decrease or skip a value.
func inTurns(t *testing.T, times int, locks [2]valueLock) {
	var all sync.WaitGroup
	for me, l := range locks {
		all.Go(func() {
			if err := count(t, l, me, times); err != nil {
				t.Errorf("process %d: %v", me, err)
			}
		})
	}
	all.Wait()
}

func count(t *testing.T, l valueLock, me, times int) error {
	for last := 0; last < times && !t.Failed(); {
		value, err := l.to(core.PR, nil)
		if err != nil {
			return err
		}
		n, _ := strconv.Atoi(strings.TrimRight(string(value), "\x00")) // 0 before the first write
		if n != last && n != last+1 {
			return fmt.Errorf("the count is %d after %d", n, last)
		}
		last = n
		if n%2 != me || n >= times {
			if _, err := l.to(core.NL, nil); err != nil {
				return err
			}
			continue
		}
		last++
		if _, err = l.to(core.EX, nil); err == nil {
			_, err = l.to(core.NL, slices.Grow([]byte(strconv.Itoa(last)), lockprog.ValueLen))
		}
		if err != nil {
			return err
		}
	}
	return nil
}
