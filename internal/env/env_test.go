package env

import (
	"context"
	"os"
	"path/filepath"
	"testing"
	"time"
)

func TestRealClockIsBoottime(t *testing.T) {
	a := Real{}.Now()
	if err := (Real{}).Sleep(t.Context(), 2*time.Millisecond); err != nil {
		t.Fatal(err)
	}
	if d := (Real{}).Now().Sub(a); d < 2*time.Millisecond {
		t.Fatalf("slept 2ms, clock moved %v", d)
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if (Real{}).Sleep(ctx, time.Hour) == nil {
		t.Fatal("sleep outlived its context")
	}
}

func TestRest(t *testing.T) {
	c := Real{}
	for _, x := range []struct{ took, least time.Duration }{{3 * time.Millisecond, 12 * time.Millisecond},
		{time.Second, 50 * time.Millisecond}} {
		now := c.Now()
		Throttle(t.Context(), c, now.Add(-x.took))
		if d := c.Now().Sub(now); d < x.least {
			t.Errorf("a rest of %v after a turn of %v", d, x.took)
		}
	}
	m := NewManual(5) // a sleep on this clock would never return
	Throttle(t.Context(), m, m.Now().Add(-time.Millisecond))
}

func TestManualClockWakesAtItsTime(t *testing.T) {
	m := NewManual(5)
	done := make(chan Boot)
	go func() {
		_ = m.Sleep(t.Context(), 10)
		done <- m.Now()
	}()
	for {
		select {
		case at := <-done:
			if at < 15 {
				t.Fatalf("woke at %d", at)
			}
			return
		default:
			m.Step(1)
		}
	}
}

func TestBootID(t *testing.T) {
	id, err := BootID()
	if err != nil || len(id) != 36 {
		t.Fatalf("%q %v", id, err)
	}
	if _, err := bootID("/proc/self/comm"); err == nil {
		t.Fatal("accepted something that is no uuid")
	}
}

func TestVirtual(t *testing.T) {
	for text, want := range map[string]bool{
		"processor\t: 0\nflags\t\t: fpu vme hypervisor lahf_lm\n": true,
		"processor\t: 0\nflags\t\t: fpu vme lahf_lm\n":            false,
		"processor\t: 0\nFeatures\t: fp asimd\n":                  true, // no flags line
	} {
		path := filepath.Join(t.TempDir(), "cpuinfo")
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if virtual(path) != want {
			t.Errorf("%q: want %v", text, want)
		}
	}
}
