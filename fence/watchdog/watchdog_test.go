package watchdog

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"
)

// Open rejects anything that is not a watchdog. test/lab covers a real watchdog that resets a real
// kernel.
func TestOpenRefuses(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		path    string
		timeout time.Duration
		want    error
	}{
		{file, time.Second, ErrDevice},
		{file + "-missing", time.Second, os.ErrNotExist},
		{"/dev/null", time.Second, ErrDevice}, // a character device without the watchdog ioctls
		{"/dev/null", 1500 * time.Millisecond, ErrTimeout},
		{"/dev/null", 0, ErrTimeout},
	} {
		if d, err := Open(c.path, c.timeout); !errors.Is(err, c.want) || d != nil {
			t.Errorf("open %s with %v: %v, want %v", c.path, c.timeout, err, c.want)
		}
	}
}

func TestDriversThatDoNotReset(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name    string
		options uint32
		ok      bool
	}{
		{"softdog", 0x8180, true},
		{"any close stops it", 0x8080, false},
		{"it only raises an alarm", 0x8580, false},
	} {
		if err := checkOptions(c.options); (err == nil) != c.ok {
			t.Errorf("%s: %v", c.name, err)
		}
	}
}

func TestNoWayOutInSysfs(t *testing.T) {
	t.Parallel()
	sys := t.TempDir()
	put := func(path, text string) {
		path = filepath.Join(sys, path)
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	put("class/watchdog/watchdog0/identity", "iTCO_wdt\n")
	put("class/watchdog/watchdog0/nowayout", "1\n")
	put("class/watchdog/watchdog1/identity", "Software Watchdog\n")
	put("class/watchdog/watchdog1/nowayout", "0\n")
	put("module/ipmi_watchdog/parameters/nowayout", "Y\n")
	for name, want := range map[string]bool{"iTCO_wdt": true, "Software Watchdog": false, "IPMI": true, "other": false} {
		if got := noWayOut(sys, name); got != want {
			t.Errorf("%s: %v, want %v", name, got, want)
		}
	}
}

// A machine that fails to power off is reset.
func TestPowerOffFallsBackToReset(t *testing.T) {
	t.Parallel()
	synctest.Test(t, offEndsWithAReset)
}

func offEndsWithAReset(t *testing.T) {
	d := &Dog{timeout: time.Second, trigger: filepath.Join(t.TempDir(), "sysrq")}
	pressed := func() string {
		b, _ := os.ReadFile(d.trigger) // the file may not exist before the first key
		return string(b)
	}
	if err := os.WriteFile(d.trigger, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	done := make(chan error)
	go func() { done <- d.End(Off) }()
	synctest.Wait()
	if key := pressed(); key != "o" {
		t.Errorf("the first key is %q, want o", key)
	}
	if err := <-done; err != nil || pressed() != "b" {
		t.Errorf("the last key is %q, want b: %v", pressed(), err)
	}
}
